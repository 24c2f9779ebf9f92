/// <reference lib="esnext.disposable" preserve="true" />

// Locks: how the client gets one, and how it notices the loss.
//
// Each lock has a lease of its own. So one revocation takes back a claim, whether it waits, is held, or
// is still in flight. A repeated acquire finds the claim of an earlier one, so a waiter keeps its place
// through an outage.

import type { CallOptions, Connection } from "./connection.js";
import { ignoreFailure, isRefusal, refused } from "./errors.js";
import { Lease } from "./lease.js";
import type { Replies } from "./schema.js";
import { checkUnits, countDown, duration, follow, msUntil, onAbort, sleep, Stopwatch } from "./time.js";

const SHARED_PERMITS = 4_096;
const WAIT_MAX_MS = 365 * 24 * 3_600_000;
/** How long a lock is held before the client begins to watch for a forced release. */
const WATCH_DELAY_MS = 1_000;

export interface LockOptions {
    /** How long the lock outlives a holder that has died: 1 s to 24 h, by default 10 s. */
    ttlMs?: number | undefined;
    /** How long to wait before the refusal `locked`. By default, for ever. With 0, it only tries. */
    waitMs?: number | undefined;
    /** For a semaphore: how many may hold the lock together, up to 4,096. All state the same number. */
    permits?: number | undefined;
    /** Instead of `permits`: takes the lock as a reader. */
    shared?: boolean | undefined;
    /** A text of at most 1 KiB that others can read, such as the holder's address. */
    value?: string | undefined;
    /** Ends the wait. It has no effect on a lock that is held. */
    signal?: AbortSignal | undefined;
}

interface Grant {
    name: string;
    token: number;
    lease: Lease;
}

/** Waits for a lock. */
export async function acquire(connection: Connection, name: string, options: LockOptions): Promise<Grant> {
    checkUnits(options);
    if (options.shared && options.permits !== undefined)
        throw new TypeError("set shared or permits, not both");
    const deadline = performance.now() + duration("waitMs", options.waitMs ?? Infinity);
    const stop = new AbortController();
    const patience = { deadline, signal: stop.signal };
    const unfollow = follow(stop, options.signal, connection.closing);
    try {
        for (;;) {
            const create = () => Lease.create(connection, { ttlMs: options.ttlMs, signal: stop.signal });
            const lease = await connection.persist(patience, create);
            try {
                const token = await connection.persist(patience, () =>
                    claim(connection, name, lease, { ...options, ...patience }),
                );
                stop.signal.throwIfAborted();
                return { name, token, lease };
            } catch (error) {
                await lease.abandon();
                // After a pause of this program, it joins the queue again with a new lease.
                if (!isRefusal(error, "lease_ended") || msUntil(deadline) === 0) throw error;
            }
        }
    } finally {
        unfollow();
    }
}

/** Makes the claim of a lease, and waits for its turn. Returns the fencing token. */
async function claim(
    connection: Connection,
    name: string,
    lease: Lease,
    { deadline, signal, shared, permits, value }: LockOptions & { deadline: number; signal: AbortSignal },
): Promise<number> {
    const fields = { name, lease: lease.id, permits: shared ? SHARED_PERMITS : permits, value };
    for (;;) {
        const [began, wait_ms] = [new Stopwatch(), Math.ceil(Math.min(msUntil(deadline), WAIT_MAX_MS))];
        type Made = Replies["locks_acquire"];
        let { token } = await connection.command<Made>(
            "quorate-locks",
            "acquire",
            { ...fields, wait_ms },
            { signal },
        );
        lease.noteRenewal(began);
        for (let state = "waiting"; token === null && state === "waiting";) {
            // A lease read saves a round to the followers. A grant can end right after any answer.
            const params = { name, lease: lease.id, read: "lease" };
            const waitMs = Math.min(msUntil(deadline), lease.ttlMs);
            ({ state, token } = await connection.longPoll<Replies["locks_claim"]>(
                "claim",
                params,
                waitMs,
                signal,
            ));
            if (token === null && msUntil(deadline) === 0)
                throw refused("locked", `the lock ${JSON.stringify(name)} was not free within waitMs`);
        }
        if (token === null) continue;
        // After a pause or an outage, the grant is only good if the lease still lives.
        while (lease.remainingMs < lease.ttlMs / 2) {
            lease.signal.throwIfAborted();
            await lease.renew(signal);
        }
        return token;
    }
}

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
    /** The lease's lapses before the grant. One more loses the lock. */
    readonly #lapses: number;
    readonly #lost = new AbortController();
    /** Aborts when the lock is lost or released. */
    readonly #over = new AbortController();
    #released: Promise<void> | undefined;

    /** @internal */
    constructor(connection: Connection, { name, token, lease }: Grant, client: Client) {
        this.name = name;
        this.token = token;
        this.client = client;
        this.#connection = connection;
        this.#lease = lease;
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

    /** How long the lock stays held without a renewal. Once this is 0, it stays 0. */
    get remainingMs(): number {
        return this.#over.signal.aborted || this.#lease.lapses !== this.#lapses ? 0 : this.#lease.remainingMs;
    }

    /** Passes the lock on. If this fails, the client keeps trying in the background. */
    release(options?: CallOptions): Promise<void> {
        this.#checkTimer();
        return (this.#released ??= this.#release(options));
    }

    /** Like `release`, but does not fail. */
    async [Symbol.asyncDispose](): Promise<void> {
        await this.release().catch(ignoreFailure);
    }

    async #release(options?: CallOptions): Promise<void> {
        this.#over.abort();
        this.#lease.stop();
        try {
            await this.#connection.urgent("release", { name: this.name, token: this.token }, options);
        } finally {
            void this.#lease.abandon();
        }
    }

    #checkTimer(): void {
        if (this.remainingMs === 0) this.#lose("its lease could not be renewed in time");
    }

    #lose(why: string, cause?: unknown): void {
        if (this.#over.signal.aborted) return;
        this.#over.abort();
        // The cluster may still keep the lock, as after an outage.
        this.#released = this.#lease.abandon();
        this.#lost.abort(new Error(`the lock ${JSON.stringify(this.name)} is lost: ${why}`, { cause }));
    }

    async #watchGrant(): Promise<void> {
        const { signal } = this.#over;
        for (;;) {
            await sleep(WATCH_DELAY_MS, signal);
            if (signal.aborted) return;
            const answer = await this.#connection
                .longPoll<Replies["locks_held"]>("held", { token: this.token }, this.#lease.ttlMs, signal)
                // A failure says nothing about the grant. If it lasts, the timer ends.
                .catch(() => undefined);
            if (answer?.held === false) this.#lose("the cluster has ended its grant");
        }
    }
}
