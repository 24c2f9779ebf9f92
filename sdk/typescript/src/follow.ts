// Keeps a copy of the keys with a prefix. It asks for their changes only when its caller is ready for them.

import { type Part, Parts, TOO_FAST } from "./changes.js";
import type { Connection } from "./connection.js";
import { isRefusal, notApplied, type NotAppliedError } from "./errors.js";
import { after, duration, follow, Stopwatch } from "./time.js";
import { valueOf } from "./writes.js";

export interface FollowOptions {
    /** Stops following: the iteration throws the signal's reason. */
    signal?: AbortSignal | undefined;
    /** Fail with the code `unconfirmed` if no quorum confirms the keys for this long. By default, keep waiting. */
    maxSilenceMs?: number | undefined;
}

/** The new values of some keys, by name. `null` means that the key was deleted, or has expired. */
export type KeyChanges = Map<string, string | Uint8Array | null>;

/** Asks for the changes since the last state. It has one caller at a time. */
export class Puller {
    /** The values at the last state. */
    readonly keys = new Map<string, string | Uint8Array>();
    readonly maxSilenceMs: number;
    readonly #connection: Connection;
    readonly #prefix: string;
    readonly #parts: Parts;
    #pending: KeyChanges = new Map();
    /** Runs since the request began that last confirmed `keys`. */
    #confirmed: Stopwatch | undefined;

    constructor(connection: Connection, prefix: string, maxSilenceMs = Infinity) {
        if (duration("maxSilenceMs", maxSilenceMs) === 0)
            throw new RangeError("maxSilenceMs must be more than 0");
        this.maxSilenceMs = maxSilenceMs;
        this.#connection = connection;
        this.#prefix = prefix;
        this.#parts = new Parts(connection, { prefix });
    }

    get ageMs(): number | null {
        return this.#confirmed?.elapsedMs ?? null;
    }

    /** Reads parts until they are one state. Returns its changes, which may be none. */
    async pull(signal: AbortSignal): Promise<KeyChanges> {
        for (;;) {
            const begun = new Stopwatch();
            const part = await this.#parts.poll(this.maxSilenceMs / 4, { signal }).catch((error: unknown) => {
                if (isRefusal(error, TOO_FAST)) {
                    this.#parts.beginAgain();
                    this.#pending = new Map();
                }
                throw error;
            });
            this.#add(part);
            if (part.next !== null) continue;
            this.#confirmed = begun;
            return this.#complete();
        }
    }

    /** Like `pull`, through an outage. */
    pullPatiently(signal: AbortSignal): Promise<KeyChanges> {
        return this.#connection.persist({ deadline: Infinity, signal }, () => this.pull(signal));
    }

    unconfirmed(): NotAppliedError {
        const seconds = ((this.ageMs ?? this.maxSilenceMs) / 1000).toFixed(1);
        const keys = `the keys with the prefix ${JSON.stringify(this.#prefix)}`;
        return notApplied(
            "unconfirmed",
            `no quorum has confirmed ${keys} for ${seconds} s, so they may be outdated`,
        );
    }

    #add({ all, keys }: Part): void {
        if (all) this.#pending = new Map(Array.from(this.keys.keys(), (key) => [key, null]));
        for (const { key, value } of keys) this.#pending.set(key, valueOf(value));
    }

    #complete(): KeyChanges {
        const changes = this.#pending;
        this.#pending = new Map();
        for (const [key, value] of changes) {
            if (isSame(this.keys.get(key), value ?? undefined)) changes.delete(key);
            else if (value === null) this.keys.delete(key);
            else this.keys.set(key, value);
        }
        return changes;
    }
}

/** Iterates over the changes of keys. After an error, you can iterate again, and it continues. */
export class Follow implements AsyncGenerator<KeyChanges, void> {
    readonly #connection: Connection;
    readonly #puller: Puller;
    readonly #signal: AbortSignal | undefined;
    readonly #closed = new AbortController();
    /** Whether the last wait has ended without a confirmation. */
    #wasSilent = false;
    /** The last step. The next one begins after it. */
    #step: Promise<unknown> = Promise.resolve();

    /** @internal */
    constructor(connection: Connection, prefix: string, { signal, maxSilenceMs }: FollowOptions) {
        this.#connection = connection;
        this.#puller = new Puller(connection, prefix, maxSilenceMs);
        this.#signal = signal;
    }

    /** The time since a quorum last confirmed the state that you have; `null` before the first result. */
    get ageMs(): number | null {
        return this.#puller.ageMs;
    }

    [Symbol.asyncIterator](): this {
        return this;
    }

    next(): Promise<IteratorResult<KeyChanges, void>> {
        const step = this.#step.then(() => this.#next());
        this.#step = step.catch(() => {});
        return step;
    }

    /** Ends the iteration, also while it waits. So does closing the client. */
    return(): Promise<IteratorResult<KeyChanges, void>> {
        this.#closed.abort();
        return Promise.resolve({ done: true, value: undefined });
    }

    async throw(error: unknown): Promise<IteratorResult<KeyChanges, void>> {
        await this.return();
        throw error;
    }

    async [Symbol.asyncDispose](): Promise<void> {
        await this.return();
    }

    async #next(): Promise<IteratorResult<KeyChanges, void>> {
        const isFirst = this.ageMs === null;
        try {
            for (;;) {
                const value = await this.#confirm();
                if (isFirst || value.size > 0) return { done: false, value };
            }
        } catch (error) {
            this.#signal?.throwIfAborted();
            if (this.#closed.signal.aborted || this.#connection.closing.aborted) return this.return();
            throw error;
        }
    }

    async #confirm(): Promise<KeyChanges> {
        const { ageMs, maxSilenceMs } = this.#puller;
        // A caller who was busy for the whole limit must still give a healthy cluster the time to answer.
        const leftMs = this.#wasSilent
            ? maxSilenceMs
            : Math.max(maxSilenceMs - (ageMs ?? 0), maxSilenceMs / 2);
        const stop = new AbortController();
        const cancels = [follow(stop, this.#signal, this.#closed.signal, this.#connection.closing)];
        if (leftMs < Infinity) cancels.push(after(leftMs, () => stop.abort(this.#puller.unconfirmed())));
        try {
            stop.signal.throwIfAborted();
            return await this.#puller.pullPatiently(stop.signal);
        } finally {
            this.#wasSilent = stop.signal.aborted;
            cancels.forEach((cancel) => cancel());
        }
    }
}

function isSame(a: string | Uint8Array | undefined, b: string | Uint8Array | undefined): boolean {
    if (typeof a !== "object" || typeof b !== "object") return a === b;
    return a.length === b.length && a.every((byte, at) => byte === b[at]);
}
