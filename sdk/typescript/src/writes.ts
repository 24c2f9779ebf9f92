// Builds the commands that both the handles and a pipeline send.

import { type Fields, type Int, type Json, toJson } from "./json.js";
import { platform } from "./platform.js";

/** The full name, because a user's service may have the short one. */
export const KV = "quorate-kv";

export type Write = [service: string, command: string, fields: Fields];

export interface Expiry {
    /** The key expires after this time. */
    ttlMs?: number | undefined;
    /** Instead of `ttlMs`: the key lives as long as the lease with this id. */
    lease?: number | undefined;
}

/** A number is the same as its digits. */
export type KeyValue = string | Uint8Array | Int;

/** Pass at most one condition. */
export interface KeyOptions extends Expiry {
    /** Instead of `ttlMs` or `lease`: the key keeps its TTL or its lease. */
    keepTtl?: boolean | undefined;
    /** The key must not exist. */
    ifAbsent?: boolean | undefined;
    /** The key must have this value, or not exist for `null`. `undefined` is a `TypeError`. */
    ifValue?: KeyValue | null;
    /** The key must have this `modRevision`, or not exist for 0. `null` or `undefined` is a `TypeError`. */
    ifRevision?: number | null;
}

/** Pass at most one condition. `null` or `undefined` is a `TypeError`. */
export interface DeleteConditions {
    /** The key must have this value. */
    ifValue?: KeyValue;
    /** The key must have this `modRevision`, or not exist for 0. */
    ifRevision?: number | null;
}

export interface Bounds {
    /** A smaller result is refused with `out_of_bounds`. */
    min?: Int | undefined;
    /** A larger result is refused with `out_of_bounds`. */
    max?: Int | undefined;
}

export interface JobOptions {
    /** Jobs with the same key run in order, one at a time. */
    key?: string | undefined;
    /** From 0 to 9. Jobs with a higher one run first. */
    priority?: number | undefined;
    delayMs?: number | undefined;
    /** The number of failed attempts after which the job is a dead letter. */
    attempts?: number | undefined;
    /** The pause after the first failed attempt. It doubles with each further one. */
    backoffMs?: number | undefined;
    /** The longest pause, up to 30 days; by default 5 minutes. It also shortens each pause at random, by up to half. */
    maxBackoffMs?: number | undefined;
    /** While the queue remembers this key, a repeat adds no job, and returns the id of the first. */
    unique?: string | undefined;
    /** How long it remembers `unique`. By default, for 24 h, and at least until the job has ended. */
    uniqueForMs?: number | undefined;
    /** Instead of `uniqueForMs`: it forgets `unique` as soon as the job has ended. */
    uniqueWhilePending?: boolean | undefined;
    /** The job never starts twice. Where another job would run again, it becomes a dead letter. */
    atMostOnce?: boolean | undefined;
}

/** The result of `enqueue`. */
export interface Submitted {
    id: number;
    /** False if an earlier job already had the unique key. `id` is then that job's. */
    created: boolean;
}

/** Returns `fields`. Throws if they have a number that is no integer, or that may have been rounded. */
export function exact<T extends object>(fields: T): Fields {
    for (const [name, value] of Object.entries(fields) as [string, Json][]) {
        if (typeof value === "object" && value !== null) exact(value);
        if (typeof value === "number" && !Number.isSafeInteger(value))
            throw new RangeError(`${name} is ${value}; expected an integer, and a bigint beyond 2^53`);
    }
    return fields as Fields;
}

/** Without a name, the cluster would use `default`. */
export function checkName(kind: string, name: string): string {
    if (typeof name !== "string") throw new TypeError(`the name of a ${kind} must be a string`);
    return name;
}

/** A write of a counter, and the options that are left. */
export function counterWrite<O extends Expiry & Bounds>(
    name: string,
    command: string,
    fields: Fields,
    options: O,
) {
    const { min, max, ttlMs: ttl_ms, lease, ...rest } = options;
    const write: Write =
        (min ?? max ?? ttl_ms ?? lease) === undefined
            ? ["counter", command, exact({ name, ...fields })]
            : ["quorate-keys", command, exact({ counter: name, ...fields, min, max, ttl_ms, lease })];
    return [write, rest] as const;
}

/** Like `counterWrite`, to set a register. */
export function registerWrite<O extends Expiry>(name: string, text: string, options: O) {
    const { ttlMs: ttl_ms, lease, ...rest } = options;
    const write: Write =
        (ttl_ms ?? lease) === undefined
            ? ["register", "set", exact({ name, text })]
            : ["quorate-keys", "set", exact({ register: name, value: text, ttl_ms, lease })];
    return [write, rest] as const;
}

/** Like `counterWrite`, to set a key. */
export function keyWrite<O extends KeyOptions>(key: string, value: KeyValue, options: O) {
    const { ttlMs: ttl_ms, lease, keepTtl, ifAbsent, ifValue, ifRevision, ...rest } = options;
    const fields = {
        ...{ key: checkName("key", key), value: jsonOf(value), ttl_ms, lease },
        keep_ttl: keepTtl || undefined,
        if_absent: ifAbsent || ifValue === null || undefined,
        if_value: "ifValue" in options && ifValue !== null ? expectedValue(ifValue) : undefined,
        if_revision: "ifRevision" in options ? expectedRevision(ifRevision) : undefined,
    };
    const write: Write = [KV, "set", exact(fields)];
    return [write, rest] as const;
}

/** Like `counterWrite`, to delete a key. */
export function keyDelete<O extends DeleteConditions>(key: string, options: O) {
    const { ifValue, ifRevision, ...rest } = options;
    const fields = {
        key: checkName("key", key),
        if_value: "ifValue" in options ? expectedValue(ifValue) : undefined,
        if_revision: "ifRevision" in options ? expectedRevision(ifRevision) : undefined,
    };
    const write: Write = [KV, "delete", exact(fields)];
    return [write, rest] as const;
}

/** `entry?.value` is `undefined` for an absent key, and passing that on must not remove the condition. */
function expectedValue(value: KeyValue | null | undefined): Json {
    if (value === undefined || value === null)
        throw new TypeError(`ifValue is ${value}; pass a value, or leave the option out`);
    return jsonOf(value);
}

/** The options admit the type of `modRevision`, but `null` must not remove the condition. */
function expectedRevision(revision: number | null | undefined): number {
    if (revision === undefined || revision === null)
        throw new TypeError(
            `ifRevision is ${revision}; pass 0 for an absent key. Keys have revisions from cluster version 7`,
        );
    if (typeof revision !== "number")
        throw new TypeError(`ifRevision must be a number, not a ${typeof revision}`);
    if (revision < 0) throw new RangeError(`ifRevision must not be negative, but is ${revision}`);
    return revision;
}

function jsonOf(value: KeyValue): Json {
    if (value instanceof Uint8Array) return { base64: platform.toBase64(value) };
    if (typeof value === "string" || typeof value === "bigint" || Number.isSafeInteger(value))
        return String(value);
    throw new TypeError("a value must be a string, a Uint8Array, an integer, or a bigint beyond 2^53");
}

/** Reads a value in a reply. One that is not UTF-8 comes as bytes. */
export function valueOf(
    value: string | Int | { base64: string } | null | undefined,
): string | Uint8Array | null {
    if (value === undefined || value === null) return null;
    if (typeof value !== "object") return String(value);
    return platform.fromBase64(value.base64);
}

/** Like `counterWrite`. It chooses the simplest command that has the options. */
export function jobWrite<O extends JobOptions>(queue: string, value: unknown, options: O) {
    const { key, priority, attempts, delayMs: delay_ms, backoffMs: backoff_ms, ...others } = options;
    const {
        maxBackoffMs: max_backoff_ms,
        unique,
        uniqueForMs: unique_for_ms,
        uniqueWhilePending,
        atMostOnce,
        ...rest
    } = others;
    if (unique === undefined && (unique_for_ms !== undefined || uniqueWhilePending))
        throw new TypeError("uniqueForMs and uniqueWhilePending need unique");
    if (atMostOnce && (attempts ?? 1) !== 1) throw new TypeError("a job with atMostOnce has one attempt");
    const fields = {
        ...{
            queue,
            payload: payloadOf(value),
            key,
            priority,
            attempts,
            delay_ms,
            backoff_ms,
            max_backoff_ms,
        },
        ...{ unique, unique_for_ms, unique_while_pending: uniqueWhilePending || undefined },
    };
    const write: Write =
        max_backoff_ms !== undefined || uniqueWhilePending || atMostOnce
            ? ["quorate-queues", atMostOnce ? "enqueue_once" : "enqueue", fields]
            : [unique === undefined ? "jobs" : "quorate-queues", "submit", fields];
    return [write, rest] as const;
}

export function submitted({ id, created = true }: { id: number; created?: boolean }): Submitted {
    return { id, created };
}

/** A string stays as it is, and any other value becomes JSON. */
function payloadOf(value: unknown): string {
    if (typeof value === "string") return value;
    if (["undefined", "function", "symbol"].includes(typeof value) || value instanceof Promise)
        throw new TypeError("a payload must be a string, or a value for JSON");
    return toJson(value);
}
