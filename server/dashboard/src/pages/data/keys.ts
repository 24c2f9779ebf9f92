// The requests for counters and registers. Together, they are called keys.

import type { Fields, Int } from "quorate";
import type { Replies } from "quorate/schema";

import { callArgs } from "../../call";
import { command, hasCode, query } from "../../client";
import type { Range } from "../../ui/Listing";

// The full names. The short ones can belong to a user's services.
const KEYS = "quorate-keys";
const KV = "quorate-kv";

/** `key` stands for both others. */
export type Kind = "key" | "counter" | "register";

/** A counter's number, a register's text, or bytes that are not UTF-8. */
export type Value = Int | string | { base64: string };

export interface Key {
    name: string;
    value: Value;
    /** Whether it is a counter that hides a register. */
    shared?: boolean;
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
    if (kind === "key") {
        const page = await query<Replies["kv_list"]>(KV, "list", range, signal);
        const keys = page.keys.map(({ key, value, counter, shared }): Key => {
            return { name: key, value: counter ? BigInt(value as string) : (value ?? ""), shared };
        });
        return { ...page, keys };
    }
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

export function isNumber(value: Value | undefined): value is Int {
    return typeof value === "number" || typeof value === "bigint";
}

export function readExpiry({ name, value }: Key, signal: AbortSignal) {
    return query<Expiry>(KEYS, "ttl", { [isNumber(value) ? "counter" : "register"]: name }, signal);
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
    if (kind === "key") {
        const fields = { key: name, value, ttl_ms: ttlMs, if_absent: expect === undefined, if_value: expect };
        return { args: callArgs(KV, "set", fields, true), run: () => swap(KV, "set", fields) };
    }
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
    return {
        args: callArgs(kind, "compare_and_set", fields),
        run: () => swap(kind, "compare_and_set", fields),
    };
}

async function swap(service: string, name: string, fields: Fields): Promise<boolean> {
    try {
        await command(service, name, fields);
        return true;
    } catch (error) {
        if (hasCode(error, "compare_failed")) return false;
        throw error;
    }
}

export function deleteKey(kind: Kind, name: string) {
    if (kind === "key")
        return { args: ["kv", "del", "--", name], run: () => command(KV, "delete", { key: name }) };
    const [words, flag] = kind === "counter" ? [["delete"], "--counter"] : [["register", "delete"], "--name"];
    const option = name.startsWith("-") ? [`${flag}=${name}`] : [flag, name];
    return { args: ["client", ...words, ...option], run: () => command(kind, "delete", { name }) };
}
