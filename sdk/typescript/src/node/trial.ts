// Finds the clusters of `quorate dev up`. Each of their processes describes its cluster in a variable.

import { existsSync, readdirSync, readFileSync, statSync } from "node:fs";

const VARIABLE = "_QUORATE_TRIAL=";

export interface Trial {
    /** The file in which the user who has started it saves a login. */
    login: string;
    /** Its file ca.pem, if it is secured. */
    ca: string | null;
    /** The shell command that leads clients to it. */
    select: string;
    /** The shell command that stops it. */
    stop: string;
}

/** Returns the cluster of each such process whose user saves logins in the file `login`. */
export function trialsBeside(login: string): Trial[] {
    const pids = existsSync("/proc") ? readdirSync("/proc").filter((name) => /^\d+$/.test(name)) : [];
    return pids.flatMap((pid) => {
        try {
            return trialOf(`/proc/${pid}`, login) ?? [];
        } catch {
            // The process has exited, or its user has no login.
            return [];
        }
    });
}

function trialOf(directory: string, login: string): Trial | undefined {
    if (statSync(directory).uid !== process.geteuid?.()) return undefined;
    const variables = readFileSync(`${directory}/environ`, "utf8").split("\0");
    const variable = variables.find((text) => text.startsWith(VARIABLE));
    if (variable === undefined) return undefined;
    const trial = JSON.parse(variable.slice(VARIABLE.length)) as Trial;
    // In a container, the same path is another file.
    const theirs = statSync(`${directory}/root${trial.login}`);
    const ours = statSync(login);
    return theirs.dev === ours.dev && theirs.ino === ours.ino ? trial : undefined;
}
