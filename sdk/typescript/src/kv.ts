// Keys, of which counters and registers are typed views.

import { type KeyListOptions, PAGE_MAX } from "./bulk.js";
import type { Caller, CallOptions, Connection, ReadOptions } from "./connection.js";
import { type Entry, entryOf, type KeyRow, revisionOf } from "./entry.js";
import { isRefusal } from "./errors.js";
import { FOLLOW_PAUSE_MS, type FollowOptions, isSame, type KeyChanges, mayPass } from "./follow.js";
import { checkOptions } from "./options.js";
import type { Replies } from "./schema.js";
import { sleep } from "./time.js";
import { watch } from "./watch.js";
import {
    checkName,
    type DeleteConditions,
    keyDelete,
    type KeyOptions,
    type KeyValue,
    keyWrite,
    KV,
    valueOf,
} from "./writes.js";

export interface SetOptions extends CallOptions, KeyOptions {}

export interface DeleteOptions extends CallOptions, DeleteConditions {}

/** An event of a watch of the service. */
interface Part extends Pick<Replies["kv_list"], "keys"> {
    part: number;
    more: boolean;
    all: boolean;
}

/**
 * The keys, as `quorate kv` and Redis clients see them.
 *
 * A whole number is stored as a counter, which `client.counter` can add to, and any other value as a register.
 * A value is read as a string, which has the digits of a number, or as bytes if it is not UTF-8.
 */
export class Kv {
    readonly #client: Caller;
    readonly #connection: Connection;

    /** @internal */
    constructor(client: Caller, connection: Connection) {
        this.#client = client;
        this.#connection = connection;
    }

    /** Returns `null` if the key does not exist. */
    async get(key: string, options?: ReadOptions): Promise<string | Uint8Array | null> {
        const params = { key: checkName("key", key) };
        return valueOf((await this.#client.query<Replies["kv_get_Query"]>(KV, "get", params, options)).value);
    }

    /** Returns the value with its revision and its TTL, or `null` if the key does not exist. */
    async entry(key: string, options?: ReadOptions): Promise<Entry | null> {
        const params = { key: checkName("key", key) };
        return entryOf(key, await this.#client.query<Replies["kv_get_Query"]>(KV, "get", params, options));
    }

    /** Replaces the value and the expiry. Returns false if a condition does not hold. */
    async set(key: string, value: KeyValue, options: SetOptions = {}): Promise<boolean> {
        return this.put(key, value, options).then(() => true, falseOnConflict);
    }

    /**
     * Like `set`, but returns the key's new `modRevision`, which is `null` before cluster version 7.
     *
     * It is refused with `compare_failed` if a condition does not hold. The error's `current` then has the
     * key's `mod_revision` and its `value`, as in the HTTP API. Above 1 KiB, it has the `length` instead.
     */
    async put(key: string, value: KeyValue, options: SetOptions = {}): Promise<number | null> {
        const [write, call] = keyWrite(key, value, options);
        return revisionOf(await this.#client.call<Replies["kv_delete"]>(...write, call));
    }

    /** Returns false if the key did not exist, or if a condition does not hold. */
    async delete(key: string, options: DeleteOptions = {}): Promise<boolean> {
        return this.remove(key, options).catch(falseOnConflict);
    }

    /** Like `delete`, but refused as `put` is if a condition does not hold. Returns whether the key existed. */
    async remove(key: string, options: DeleteOptions = {}): Promise<boolean> {
        const [write, call] = keyDelete(key, options);
        return (await this.#client.call<Replies["kv_delete"]>(...write, call)).changed;
    }

    /** Yields the keys with a prefix, in the order of their names. It reads page after page, so it is no snapshot. */
    async *list(
        prefix = "",
        options: Omit<KeyListOptions, "prefix"> = {},
    ): AsyncGenerator<[key: string, value: string | Uint8Array], void> {
        for await (const { key, value } of this.rows(prefix, options)) yield [key, value];
    }

    /** Like `list`, but yields objects that also have the `modRevision`. */
    async *rows(
        prefix = "",
        { after, ...options }: Omit<KeyListOptions, "prefix"> = {},
    ): AsyncGenerator<KeyRow, void> {
        checkName("prefix", prefix);
        do {
            const params = { prefix, after, limit: PAGE_MAX };
            const page = await this.#client.query<Replies["kv_list"]>(KV, "list", params, options);
            for (const row of page.keys)
                yield { key: row.key, value: valueOf(row.value) ?? "", modRevision: revisionOf(row) };
            after = page.next ?? undefined;
        } while (after !== undefined);
    }

    /**
     * Yields all keys with this prefix as one map, which may be empty, and then maps with what has changed. After
     * each map, you have the state at one revision, so the keys of a transaction or a pipeline come together.
     * Changes in quick succession may come as one. It waits through any outage, also at its start.
     */
    async *follow(prefix = "", options: FollowOptions = {}): AsyncGenerator<KeyChanges, void> {
        checkOptions(options, ["signal"]);
        const keys = new Map<string, string | Uint8Array>();
        let parts: KeyChanges = new Map();
        let isFirst = true;
        for await (const part of this.#parts(checkName("prefix", prefix), options.signal)) {
            if (part.part === 0)
                parts = new Map(Array.from(part.all ? keys.keys() : [], (key) => [key, null]));
            for (const { key, value } of part.keys) parts.set(key, valueOf(value));
            if (part.more) continue;
            for (const [key, value] of parts) {
                if (isSame(keys.get(key), value ?? undefined)) parts.delete(key);
                else if (value === null) keys.delete(key);
                else keys.set(key, value);
            }
            if (isFirst || parts.size > 0) yield parts;
            isFirst = false;
        }
    }

    async *#parts(prefix: string, signal: AbortSignal | undefined): AsyncGenerator<Part, void> {
        // A watch outlasts an outage only once it has connected.
        for (let from: number | string = 0; ; await sleep(FOLLOW_PAUSE_MS, signal)) {
            try {
                for await (const event of watch<Part>(this.#connection, KV, { prefix, from, signal })) {
                    from = event.position;
                    yield event.data;
                }
                return;
            } catch (error) {
                signal?.throwIfAborted();
                if (!mayPass(this.#connection, error)) throw error;
            }
        }
    }
}

function falseOnConflict(error: unknown): false {
    if (isRefusal(error, "compare_failed")) return false;
    throw error;
}
