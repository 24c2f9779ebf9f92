import { useEffect } from "preact/hooks";

import { hasCode } from "../client";
import { Copyable } from "../ui/CommandLine";
import { Note } from "../ui/Note";

/** What empty peers ask before they restore a cluster. */
export interface Question {
    /** Why they do not restore it by themselves. */
    cause: string;
    /** Which state would return, in sentences. */
    outcome: string;
    /** `QUORATE_REPLACES=ID:EPOCH` */
    setting: string;
    /** For systemd or Helm. */
    command?: string;
}

/** Finds the question in the error of a server that has no data. Such a server has no other API. */
export function questionIn(error: unknown): Question | undefined {
    if (!hasCode(error, "not_ready")) return undefined;
    const text = error.message;
    const parts =
        /peers; (.*?)\. (Its? (?:backups end|has no backup).*) If it is lost.*?(QUORATE_REPLACES=\w+:\d+)/.exec(
            text,
        );
    if (!parts) return undefined;
    const command = /for example: `(.*?)`/.exec(text)?.[1];
    const [, cause = "", sentences = "", setting = ""] = parts;
    const outcome = sentences.replace(/(\d+) min ago/, (_, minutes) => `${age(Number(minutes))} ago`);
    return { cause, outcome, setting, command };
}

export function Waiting({ question }: { question: Question }) {
    const { cause, outcome, setting, command } = question;
    // A starting server makes the browser reload every 2 s, which would undo a selection of the command.
    useEffect(() => window.stop(), [question]);
    return (
        <main class="lone wide">
            <div class="card">
                <h1>The peers wait for your decision</h1>
                <p>All peers are empty, and have not restored the cluster: {cause}.</p>
                <Note tone="warn">{outcome} All later writes are lost.</Note>
                <p>
                    If the cluster is really lost, restart all peers with <code>{setting}</code>.
                </p>
                {command && (
                    <>
                        <p>
                            {command.startsWith("helm ")
                                ? "Run this with the names of your release and its chart, and then delete all its pods:"
                                : "With systemd, run this on each machine:"}
                        </p>
                        <Copyable text={command} />
                    </>
                )}
                <p class="muted">If only the disks are missing, mount them instead, and restart the peers.</p>
            </div>
        </main>
    );
}

function age(minutes: number): string {
    const hours = Math.floor(minutes / 60);
    if (hours >= 48) return `${Math.floor(hours / 24)} days ${hours % 24} h`;
    if (hours > 0) return `${hours} h ${minutes % 60} min`;
    return minutes > 0 ? `${minutes} min` : "less than a minute";
}
