/// <reference lib="esnext.disposable" preserve="true" />

// A lock that is held, and how the client notices its loss.

import type { Grant } from "./acquire.js";
import type { CallOptions, Connection } from "./connection.js";
import { ignoreFailure, isRefusal, QuorateError, refused } from "./errors.js";
import type { Lease } from "./lease.js";
import { CALL, checkOptions } from "./options.js";
import type { Replies } from "./schema.js";
import { countDown, onAbort, sleep } from "./time.js";

/** How long a lock is held before the client begins to watch for a forced release. */
const WATCH_DELAY_MS = 1_000;
const GRANT_ENDED = "the cluster has ended its grant";

/**
 * A lock that this client holds. A lock alone excludes nobody, because its holder can be paused until
 * it has passed on. So write through `client`, or let the resource check `token`.
 */
export class HeldLock<Client> {
    readonly name: string;
    /** The fencing token. It is larger than those of all earlier grants. */
    readonly token: number;
    /** A client whose commands are refused with `fenced` once the lock is lost or released. */
    readonly client: Client;
    readonly #connection: Connection;
    readonly #lease: Lease;
    readonly #returnLease: () => void;
    /** The lease's lapses before the grant. One more loses the lock. */
    readonly #lapses: number;
    readonly #lost = new AbortController();
    /** Aborts when the lock is lost or released. */
    readonly #over = new AbortController();
    #released: Promise<void> | undefined;
    #isReleaseCalled = false;
    /** Why the lock was lost, unless the program has closed the client itself. */
    #loss: string | undefined;

    /** @internal */
    constructor(connection: Connection, { name, token, lease, returnLease }: Grant, client: Client) {
        this.name = name;
        this.token = token;
        this.client = client;
        this.#connection = connection;
        this.#lease = lease;
        this.#returnLease = returnLease;
        this.#lapses = lease.lapses;
        onAbort(lease.signal, () => this.#lose("its lease has ended", lease.signal.reason));
        void countDown(() => this.remainingMs, this.#over.signal).then(() => this.#checkTimer());
        void this.#watchGrant();
    }

    /** Aborts when the lock is lost. That needs no answer from the cluster. A release does not abort it. */
    get signal(): AbortSignal {
        // The program may have been too busy to run its timers.
        this.#checkTimer();
        return this.#lost.signal;
    }

    /** The permanent error that has ended the hold, if one has. */
    get error(): QuorateError | undefined {
        const cause = (this.signal.reason as Error | undefined)?.cause;
        return cause instanceof QuorateError && cause.isLasting ? cause : undefined;
    }

    /** How long the lock stays held without a renewal. Once this is 0, it stays 0. */
    get remainingMs(): number {
        return this.#over.signal.aborted || this.#lease.lapses !== this.#lapses ? 0 : this.#lease.remainingMs;
    }

    /**
     * Passes the lock on. If the cluster does not answer, the client keeps trying in the background. Throws the
     * refusal `lock_lost` if the lock was lost before.
     */
    async release(options?: CallOptions): Promise<void> {
        this.#checkTimer();
        checkOptions(options, CALL);
        const isFirst = !this.#isReleaseCalled;
        this.#isReleaseCalled = true;
        await (this.#released ??= this.#release(options));
        if (!isFirst || this.#loss === undefined) return;
        const cause = `the lock ${JSON.stringify(this.name)} was lost (${this.#loss})`;
        const detail = `${cause}, so another holder may have run meanwhile; check the work that it protected`;
        throw refused("lock_lost", detail);
    }

    /** Like `release`, but fails only if the lock was lost. */
    async [Symbol.asyncDispose](): Promise<void> {
        await this.release().catch((error: unknown) => {
            if (isRefusal(error, "lock_lost")) throw error;
            ignoreFailure(error);
        });
    }

    async #release(options?: CallOptions): Promise<void> {
        this.#over.abort();
        this.#lease.stop();
        let wasHeld = false;
        try {
            wasHeld = await this.#connection.end("release", { name: this.name, token: this.token }, options);
            if (!wasHeld) this.#loss = GRANT_ENDED;
        } finally {
            if (wasHeld) this.#returnLease();
            else void this.#lease.abandon();
        }
    }

    #checkTimer(): void {
        if (this.remainingMs === 0) this.#lose("its lease could not be renewed in time", this.#lease.failure);
    }

    #lose(why: string, cause?: unknown): void {
        if (this.#over.signal.aborted) return;
        this.#over.abort();
        // The cluster may still keep the lock, as after an outage.
        this.#released = this.#lease.abandon();
        const detail = cause instanceof QuorateError && cause.isLasting ? cause.message : why;
        if (!this.#connection.closing.aborted) this.#loss = detail;
        this.#lost.abort(new Error(`the lock ${JSON.stringify(this.name)} is lost: ${detail}`, { cause }));
    }

    async #watchGrant(): Promise<void> {
        const { signal } = this.#over;
        // A forced release is rare, so it is not worth a request each second for each lock.
        const poll = { waitMs: this.#lease.ttlMs, sliceMs: Infinity, signal };
        for (;;) {
            await sleep(WATCH_DELAY_MS, signal);
            if (signal.aborted) return;
            const answer = await this.#connection
                .pollOnce<Replies["locks_held"]>("quorate-locks", "held", { token: this.token }, poll)
                .catch((error: unknown) => this.#checkAccess(error));
            if (answer?.held === false) this.#lose(GRANT_ENDED);
        }
    }

    /** Other failures of the watch say nothing about the grant. Only a renewal shows if that is forbidden. */
    #checkAccess(error: unknown): undefined {
        const isShutOut = error instanceof QuorateError && error.isLasting && error.code !== "forbidden";
        if (isShutOut && !this.#connection.isTemporary(error))
            this.#lose("the cluster refuses this client", error);
    }
}
