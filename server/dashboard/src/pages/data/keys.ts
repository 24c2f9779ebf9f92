// The requests for counters and registers. Together, they are called keys.

import type { Int } from "quorate";

import { callArgs } from "../../call";
import { command, hasCode, query } from "../../client";
import type { Range } from "../../ui/Listing";

/** The full name. The short one can belong to a user's service. */
const KEYS = "quorate-keys";

export type Kind = "counter" | "register";

/** A counter's number, a register's text, or bytes that are not UTF-8. */
export type Value = Int | string | { base64: string };

export interface Key {
    name: string;
    value: Value;
}

export interface Expiry {
    ttl_ms?: number;
    lease?: Int;
}

interface Answer {
    counters?: Key[];
    registers?: { name: string; text: string }[];
    binary?: Key[];
    next: string | null;
}

export async function listKeys(kind: Kind, range: Range, signal?: AbortSignal) {
    const {
        counters = [],
        registers = [],
        binary = [],
        ...rest
    } = await query<Answer>(kind, "list", range, signal);
    const keys: Key[] = [
        ...counters,
        ...registers.map(({ name, text }) => ({ name, value: text })),
        ...binary,
    ];
    return { ...rest, keys: keys.sort((a, b) => (a.name < b.name ? -1 : 1)) };
}

/** Unlike the query `get`, a list tells 0 from absent, and returns binary values. */
export async function readValue(kind: Kind, name: string): Promise<Value | undefined> {
    const { keys } = await listKeys(kind, { prefix: name, limit: 1 });
    return keys.find((key) => key.name === name)?.value;
}

export function readExpiry(kind: Kind, name: string, signal: AbortSignal) {
    return query<Expiry>(KEYS, "ttl", { [kind]: name }, signal);
}

/** A compare-and-set. */
export interface Change {
    kind: Kind;
    name: string;
    /** `undefined`: the key must be absent. */
    expect: Value | undefined;
    value: Value;
    ttlMs: number | undefined;
}

/** Returns the change as a command line, and a function that makes it and says if `expect` held. */
export function compareAndSet({ kind, name, expect, value, ttlMs }: Change) {
    // The command `compare_and_set` knows neither TTLs nor binary values.
    if (ttlMs !== undefined || typeof expect === "object" || typeof value === "object") {
        const key = { [kind]: name };
        const fields = {
            if: [expect === undefined ? { absent: key } : { equal: { ...key, value: expect } }],
            then: [{ set: { ...key, value, ttl_ms: ttlMs } }],
        };
        const run = async () =>
            (await command<{ succeeded: boolean }>(KEYS, "transaction", fields)).succeeded;
        return { args: callArgs(KEYS, "transaction", fields), run };
    }
    const fields =
        kind === "counter"
            ? { name, expect: expect ?? 0, value }
            : { name, expect: expect ?? null, text: value };
    const run = async () => {
        try {
            await command(kind, "compare_and_set", fields);
            return true;
        } catch (error) {
            if (hasCode(error, "compare_failed")) return false;
            throw error;
        }
    };
    return { args: callArgs(kind, "compare_and_set", fields), run };
}

export function deleteKey(kind: Kind, name: string) {
    const [words, flag] = kind === "counter" ? [["delete"], "--counter"] : [["register", "delete"], "--name"];
    const option = name.startsWith("-") ? [`${flag}=${name}`] : [flag, name];
    return { args: ["client", ...words, ...option], run: () => command(kind, "delete", { name }) };
}
