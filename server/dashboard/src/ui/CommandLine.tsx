import { useEffect, useState } from "preact/hooks";
import type { Int } from "quorate";

import { client, hasToken } from "../client";
import { shellQuote } from "../format";
import { useStore } from "../state/hooks";
import { overview } from "../state/overview";

/** The command line finds these servers by itself. */
const DEFAULT_SERVERS = /^http:\/\/(127\.0\.0\.1|localhost):800[1-3]$/;
const MAX_SHOWN_CHARS = 600;

export interface Command {
    /** The words after `quorate`, not quoted. Without them, nothing is shown. */
    args?: string[];
    /** Runs the command for each of these, as its last word. */
    ids?: Int[];
}

/** A command for this cluster, quoted for a shell. */
export function CommandLine({ args, ids }: Command) {
    // A poll of the overview may have moved the client to another server.
    useStore(overview);
    const origin = client.value.server;
    if (!args) return null;
    // For a secured cluster, `quorate login` has saved the address.
    const address =
        hasToken() || DEFAULT_SERVERS.test(origin) ? "" : `QUORATE_SERVERS=${shellQuote(origin)} `;
    const line = `${address}quorate ${args.map(shellQuote).join(" ")}`;
    return <Copyable text={ids ? `for id in ${ids.join(" ")}; do ${line} "$id"; done` : line} />;
}

/** A line for the terminal, with a button that copies it. */
export function Copyable({ text }: { text: string }) {
    const [isCopied, setCopied] = useState(false);
    useEffect(() => setCopied(false), [text]);
    // Without HTTPS, a browser has no clipboard for us, so the user must be able to select it all.
    const isClipped = isSecureContext && text.length > MAX_SHOWN_CHARS;
    const copy = () =>
        void navigator.clipboard.writeText(text).then(
            () => setCopied(true),
            () => setCopied(false),
        );
    return (
        <div class="command-line">
            <code>{isClipped ? `${text.slice(0, MAX_SHOWN_CHARS)}…` : text}</code>
            {isSecureContext && (
                <button type="button" class="quiet" onClick={copy}>
                    {isCopied ? "Copied" : "Copy"}
                </button>
            )}
        </div>
    );
}
