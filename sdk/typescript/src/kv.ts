// Keys, of which counters and registers are typed views.

import type { KeyListOptions } from "./bulk.js";
import { Parts } from "./changes.js";
import type { Caller, CallOptions, Connection, ReadOptions } from "./connection.js";
import { type Entry, entryOf, type KeyRow, revisionOf } from "./entry.js";
import { isRefusal, RefusedError } from "./errors.js";
import { Follow, type FollowOptions } from "./follow.js";
import { Mirror } from "./mirror.js";
import { CALL, checkOptions, READ } from "./options.js";
import type { components, Replies } from "./schema.js";
import { duration, msUntil } from "./time.js";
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

export interface KeyWaitOptions {
    /** The `modRevision` that you have read, or 0 if the key was absent. */
    after: number;
    /** How long to wait. By default, there is no limit. */
    timeoutMs?: number | undefined;
    signal?: AbortSignal | undefined;
}

/** The result of `kv.wait`: the key's new entry, or that it was deleted or has expired. */
export type Waited = (Entry & { deleted: false }) | { key: string; deleted: true };

/** The number of keys that `deletePrefix` deletes in one step, if it has to name them. */
const DELETES = 400;

type Deleted = Pick<Replies["kv_delete_prefix"], "deleted" | "next">;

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
        checkOptions(options, READ);
        const { value } = await this.#connection.getValue<Replies["kv_get_Query"]>(KV, params, options);
        return value instanceof Uint8Array ? value : valueOf(value);
    }

    /** Returns the values of up to 10,000 keys, in their order, from one state. They may have 8 MiB in all. */
    async getMany(keys: Iterable<string>, options?: ReadOptions): Promise<(string | Uint8Array | null)[]> {
        checkOptions(options, READ);
        if (typeof keys === "string") throw new TypeError("expected a list of keys, not one string");
        const fields = { keys: Array.from(keys, (key) => checkName("key", key)) };
        type Answer = components["schemas"]["KeyValues"];
        const { values } = await this.#connection.queryWithBody<Answer>(KV, "get_many", fields, options);
        return values.map(valueOf);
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

    /**
     * Deletes all keys with this prefix, which must not be empty. Returns how many existed. It takes several
     * steps, so a key that is created meanwhile may stay. After an error, call it again.
     */
    async deletePrefix(prefix: string, options: CallOptions = {}): Promise<number> {
        checkOptions(options, CALL);
        if (checkName("prefix", prefix) === "")
            throw new RangeError("an empty prefix would delete all keys; give at least one character");
        let deleted = 0;
        let after: string | undefined;
        let listsKeys = false;
        for (;;) {
            try {
                const step: Deleted = listsKeys
                    ? await this.#deleteListed(prefix, after, options)
                    : await this.#client.call(KV, "delete_prefix", { prefix, after }, options);
                deleted += step.deleted;
                if (step.next === null) return deleted;
                after = step.next;
            } catch (error) {
                // Hooks need the names, and so do a narrower token and a cluster in an upgrade.
                if (listsKeys || !(error instanceof RefusedError)) throw error;
                listsKeys = true;
            }
        }
    }

    async #deleteListed(prefix: string, after: string | undefined, options: CallOptions): Promise<Deleted> {
        const params = { prefix, after, limit: DELETES };
        const { keys, next } = await this.#client.query<Replies["kv_list"]>(KV, "list", params, options);
        const existed = await Promise.all(keys.map(({ key }) => this.remove(key, options)));
        return { deleted: existed.filter(Boolean).length, next };
    }

    /** Yields the keys with a prefix, in the order of their names. It first reads them all, as one state. */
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
        checkOptions(options, READ);
        const parts = new Parts(this.#connection, { prefix: checkName("prefix", prefix), after });
        const rows = new Map<string, KeyRow>();
        for (let isWhole = false; !isWhole;) {
            const part = await parts.next(options);
            if (part.all) rows.clear();
            for (const row of part.keys) {
                const value = valueOf(row.value);
                if (value === null) rows.delete(row.key);
                else rows.set(row.key, { key: row.key, value, modRevision: revisionOf(row) });
            }
            isWhole = part.next === null;
        }
        yield* [...rows.values()].sort((one, other) => compareNames(one.key, other.key));
    }

    /**
     * Waits until the value of a key changes, and returns `null` after the timeout. A new TTL alone, or a write
     * of the same value, is no change. It fails if no quorum answers within the client's time limit, so `null`
     * means that nothing has happened.
     */
    async wait(key: string, options: KeyWaitOptions): Promise<Waited | null> {
        checkOptions(options, ["after", ...CALL]);
        const { after, timeoutMs = Infinity } = options;
        if (!Number.isSafeInteger(after) || after < 0) throw new TypeError("after must be a revision, or 0");
        const parts = new Parts(this.#connection, { key: checkName("key", key) }, after);
        const deadline = performance.now() + duration("timeoutMs", timeoutMs);
        return this.#connection.untilClosed(options.signal, async (signal) => {
            do {
                const poll = () => parts.poll(msUntil(deadline), { signal });
                const [row] = (await this.#connection.outlastRotation({ deadline, signal }, poll)).keys;
                if (row === undefined) continue;
                const entry = entryOf(key, row);
                if (entry) return { ...entry, deleted: false };
                if (after > 0) return { key, deleted: true };
            } while (msUntil(deadline) > 0);
            return null;
        });
    }

    /**
     * Yields all keys with this prefix as one map, which may be empty, and then maps with what has changed. After
     * each map, you have the current state, so the keys of a transaction or a pipeline come together. Changes
     * between two steps come as one. It waits through any outage, also at its start, unless you pass `maxSilenceMs`.
     */
    follow(prefix = "", options: FollowOptions = {}): Follow {
        checkOptions(options, ["signal", "maxSilenceMs"]);
        return new Follow(this.#connection, checkName("prefix", prefix), options);
    }

    /**
     * Returns a local map of the keys with this prefix, which stays current in the background. It fails if it
     * cannot read the keys now, but outlasts a later outage.
     */
    async mirror(prefix = "", options: FollowOptions = {}): Promise<Mirror> {
        checkOptions(options, ["signal", "maxSilenceMs"]);
        return Mirror.start(this.#connection, checkName("prefix", prefix), options);
    }
}

/** Orders names by their code points, as the servers do. `<` would put U+FFFD after an emoji. */
function compareNames(one: string, other: string): number {
    let at = 0;
    while (at < one.length && one[at] === other[at]) at++;
    return (one.codePointAt(at) ?? -1) - (other.codePointAt(at) ?? -1);
}

function falseOnConflict(error: unknown): false {
    if (isRefusal(error, "compare_failed")) return false;
    throw error;
}
