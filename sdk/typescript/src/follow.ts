// Follows the keys with a prefix: a list, and then a watch from its revision.
//
// One watch without a service brings the events of counters and registers in their order. After any gap,
// the follower lists again, and compares the result with its copy.

import { pages, type Service } from "./bulk.js";
import type { Connection } from "./connection.js";
import { QuorateError } from "./errors.js";
import { counterValue, registerValue, type Value } from "./keys.js";
import { sleep } from "./time.js";
import { watch, type WatchEvent } from "./watch.js";

const RETRY_PAUSE_MS = 200;

export interface FollowOptions {
    /** Stops following: the iteration throws the signal's reason. */
    signal?: AbortSignal | undefined;
}

/** The new values of some keys, by name. `null` means that the key was deleted, or has expired. */
export type KeyChanges = Map<string, string | Uint8Array | null>;

/** The value of a key that exists, as of a revision. */
interface Found {
    kind: Service;
    value: string | Uint8Array;
    revision: number;
}

type Keys = Map<string, Found>;
type News = [name: string, found: Found | undefined];

interface Message {
    service: string;
    topic: string;
    value?: Value;
    deleted?: boolean;
    text?: string | null;
    length?: number | null;
}

export async function* followKeys(
    connection: Connection,
    prefix: string,
    { signal }: FollowOptions,
): AsyncGenerator<KeyChanges, void> {
    const keys: Keys = new Map();
    let hasBegun = false;
    for (;;) {
        try {
            const { from, listed } = await list(connection, prefix, signal);
            const names = new Set([...keys.keys(), ...listed.keys()]);
            const differences = store(
                keys,
                Array.from(names, (name): News => [name, listed.get(name)]),
            );
            const isFirst = !hasBegun;
            hasBegun = true;
            if (isFirst || differences.size > 0) yield differences;
            for await (const event of watch<Message>(connection, null, { prefix, from, signal })) {
                const changes = store(keys, await interpret(connection, keys, event, signal));
                if (changes.size > 0) yield changes;
            }
            return;
        } catch (error) {
            signal?.throwIfAborted();
            if (!hasBegun || !mayPass(connection, error)) throw error;
            await sleep(RETRY_PAUSE_MS, signal);
        }
    }
}

function mayPass(connection: Connection, error: unknown): boolean {
    // A page that has too many watches gets this error from the client itself.
    if (error instanceof QuorateError && error.code === "overloaded" && error.status === 0) return false;
    return (error instanceof QuorateError && error.code === "compacted") || connection.isTemporary(error);
}

/** Also returns the revision of the first page. A counter hides the register with the same name. */
async function list(connection: Connection, prefix: string, signal: AbortSignal | undefined) {
    const listed: Keys = new Map();
    let from: number | undefined;
    for await (const { counters, revision } of pages(connection, "counter", { prefix, signal })) {
        from ??= revision;
        for (const { name, value } of counters) listed.set(name, found("counter", value, revision));
    }
    for await (const { registers, binary = [], revision } of pages(connection, "register", {
        prefix,
        signal,
    }))
        for (const { name, value } of [
            ...registers.map(({ name, text }) => ({ name, value: text })),
            ...binary,
        ])
            if (!listed.has(name)) listed.set(name, found("register", value, revision));
    return { from, listed };
}

/** Returns the new state of the event's key, or nothing if the event does not matter. */
async function interpret(
    connection: Connection,
    keys: Keys,
    { data: { service: kind, topic: name, ...data }, position }: WatchEvent<Message>,
    signal: AbortSignal | undefined,
): Promise<News[]> {
    if (kind !== "counter" && kind !== "register") return [];
    const revision = Number.parseInt(position, 10);
    const known = keys.get(name);
    const isOutdated = known?.kind === kind && revision <= known.revision;
    const isHidden = known?.kind === "counter" && kind === "register";
    if (isOutdated || isHidden) return [];
    // The key may only have changed its kind.
    if (data.deleted === true || data.length === null)
        return [[name, await read(connection, kind === "counter" ? "register" : "counter", name, signal)]];
    // Further events of the same revision can follow.
    if (data.text !== null) return [[name, found(kind, data.value ?? data.text, revision - 1)]];
    // The event lacks a long or binary value. If the register is gone by now, another event says so.
    const current = await read(connection, kind, name, signal);
    return current ? [[name, current]] : [];
}

async function read(connection: Connection, kind: Service, name: string, signal: AbortSignal | undefined) {
    const { exists, value, revision } = await connection.query<{
        exists: boolean;
        value: Value;
        revision: number;
    }>("quorate-keys", "get", { [kind]: name }, { signal });
    return exists ? found(kind, value, revision) : undefined;
}

function found(kind: Service, json: Value, revision: number): Found {
    const value = kind === "counter" ? String(counterValue(json)) : (registerValue(json) ?? "");
    return { kind, value, revision };
}

/** Updates the copy, and returns the values that have changed. */
function store(keys: Keys, news: News[]): KeyChanges {
    const changes: KeyChanges = new Map();
    for (const [name, current] of news) {
        if (!isSame(keys.get(name)?.value, current?.value)) changes.set(name, current?.value ?? null);
        if (current) keys.set(name, current);
        else keys.delete(name);
    }
    return changes;
}

function isSame(a: Found["value"] | undefined, b: Found["value"] | undefined): boolean {
    if (typeof a !== "object" || typeof b !== "object") return a === b;
    return a.length === b.length && a.every((byte, at) => byte === b[at]);
}
