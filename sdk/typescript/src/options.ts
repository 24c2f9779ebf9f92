// Finds misspelt options, which plain JavaScript would ignore in silence.

import { platform } from "./platform.js";
import { WITHOUT_UNIT } from "./time.js";

/** A program that passes its data as options could have any number of names. */
const WARNINGS_MAX = 100;

export const CALL = ["signal", "timeoutMs"] as const;
export const READ = [...CALL, "read", "maxAgeMs"] as const;

const reported = new Set<string>();

/** Warns of the options that are not `known`, once for each name. */
export function checkOptions<T extends object>(options: T | undefined, known: readonly (keyof T)[]): void {
    if (typeof options !== "object") return;
    for (const name in options) {
        if (known.includes(name) || options[name] === undefined) continue;
        if (reported.has(name) || reported.size >= WARNINGS_MAX) continue;
        reported.add(name);
        const remedy = WITHOUT_UNIT.includes(name) ? `use ${name}Ms, in milliseconds` : "check its name";
        platform.warn(`the option ${JSON.stringify(name)} is unknown to this call; ${remedy}`);
    }
}
