// A local map of the keys with a prefix, which stays current in the background.

import { TOO_FAST } from "./changes.js";
import type { Connection } from "./connection.js";
import { isRefusal, notApplied } from "./errors.js";
import { type FollowOptions, Puller } from "./follow.js";
import { follow } from "./time.js";

/**
 * Reading it sends no request. A read throws once the mirror has failed or is closed, with the code
 * `unconfirmed` while `ageMs` exceeds `maxSilenceMs`, and with the refusal `too_fast` while the keys change faster
 * than they arrive. Until it is closed, it keeps the program running.
 */
export class Mirror implements AsyncDisposable {
    readonly #puller: Puller;
    /** Its reason is the error of all further reads. */
    readonly #ended = new AbortController();

    /** Aborted while the keys change faster than they arrive. */
    #overrun: AbortSignal | undefined;

    private constructor(puller: Puller) {
        this.#puller = puller;
    }

    /** @internal */
    static async start(connection: Connection, prefix: string, options: FollowOptions): Promise<Mirror> {
        const mirror = new Mirror(new Puller(connection, prefix, options.maxSilenceMs));
        const unfollow = follow(mirror.#ended, options.signal, connection.closing);
        try {
            await mirror.#puller.pull(mirror.#ended.signal);
        } catch (error) {
            unfollow();
            throw error;
        }
        void mirror.#keepCurrent().finally(unfollow);
        return mirror;
    }

    /** The time since a quorum last confirmed the keys. */
    get ageMs(): number {
        return this.#puller.ageMs ?? Infinity;
    }

    /** Returns the value of a key, by its whole name, or `undefined` if it does not exist. */
    get(key: string): string | Uint8Array | undefined {
        return this.#keys().get(key);
    }

    /** Returns a copy of all keys, as one state. */
    snapshot(): Map<string, string | Uint8Array> {
        return new Map(this.#keys());
    }

    /** Stops the updates. So does closing the client. */
    close(): void {
        this.#ended.abort(notApplied("closed", "the mirror is closed; create a new one"));
    }

    [Symbol.asyncDispose](): Promise<void> {
        return Promise.resolve(this.close());
    }

    #keys(): ReadonlyMap<string, string | Uint8Array> {
        this.#ended.signal.throwIfAborted();
        this.#overrun?.throwIfAborted();
        if (this.ageMs > this.#puller.maxSilenceMs) throw this.#puller.unconfirmed();
        return this.#puller.keys;
    }

    async #keepCurrent(): Promise<void> {
        const { signal } = this.#ended;
        while (!signal.aborted) {
            try {
                await this.#puller.pullPatiently(signal);
                this.#overrun = undefined;
            } catch (error) {
                if (isRefusal(error, TOO_FAST)) this.#overrun = AbortSignal.abort(error);
                else this.#ended.abort(error);
            }
        }
    }
}
