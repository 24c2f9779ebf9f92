// Finds misspelt options, which plain JavaScript would ignore in silence.

export const CALL = ["signal", "timeoutMs"] as const;
export const READ = [...CALL, "read", "maxAgeMs"] as const;

const WITHOUT_UNIT = [
    "ttl",
    "wait",
    "timeout",
    "delay",
    "backoff",
    "maxAge",
    "maxSilence",
    "sessionTtl",
    "uniqueFor",
];

/** Throws for an option that is not `known`. Without it, a call could lose its condition or its TTL. */
export function checkOptions<T extends object>(options: T | undefined, known: readonly (keyof T)[]): void {
    if (options === undefined) return;
    if (typeof options !== "object")
        throw new TypeError(`the options of this call must be an object, not a ${typeof options}`);
    for (const name in options) {
        if (known.includes(name) || options[name] === undefined) continue;
        const remedy = WITHOUT_UNIT.includes(name) ? `use ${name}Ms, in milliseconds` : "check its name";
        throw new TypeError(`the option ${JSON.stringify(name)} is unknown to this call; ${remedy}`);
    }
}
