/// <reference lib="esnext.disposable" preserve="true" />

// Leases: the renewals, and the client's own timer.
//
// The timer counts from before the first attempt of the last command that renewed the lease, because
// the cluster may have applied any of its attempts. So it ends before the lease does.

import { type CallOptions, type Connection, pauseAfter } from "./connection.js";
import { OutcomeUnknownError, refused, withoutEffect } from "./errors.js";
import { CALL, checkOptions } from "./options.js";
import type { Replies } from "./schema.js";
import { after, countDown, sleep, Stopwatch, unref, within } from "./time.js";

/** The timer runs for this part of the TTL, in case the primary's clock is faster. */
const TRUSTED_PART = 0.99;
const RENEWAL_MAX_MS = 5_000;
/** The time limit of one try to give up a lease, and the pause before the next one. */
const ABANDON_MS = 1_000;

export interface LeaseOptions extends CallOptions {
    /** How long the lease outlives a program that has died: 1 s to 24 h, by default 10 s. */
    ttlMs?: number | undefined;
}

/** A lease that the client renews, also through an outage. Keys can belong to it. */
export class Lease {
    readonly id: number;
    readonly ttlMs: number;
    /** @internal How often a renewal has succeeded only after the timer had ended. */
    lapses = 0;
    /** @internal Why the last renewal has failed, if it has. */
    failure: unknown;
    readonly #connection: Connection;
    readonly #ended = new AbortController();
    /** Aborts when the renewals end, for whatever reason. */
    readonly #stopped = new AbortController();
    readonly #forget: () => void;
    #sinceRenewal: Stopwatch;
    /** Whether the lease has ended early, and no revocation has thrown yet. */
    #hasUnreportedLoss = false;

    /** @internal */
    static async create(connection: Connection, options: LeaseOptions): Promise<Lease> {
        connection.closing.throwIfAborted();
        options.signal?.throwIfAborted();
        // The command outlasts its caller for a moment, because only its reply names the lease to revoke.
        const stop = new AbortController();
        const granting = Lease.#grant(connection, { ...options, signal: stop.signal });
        let undone: Promise<void> | undefined;
        const undo = async () => {
            const cancel = after(ABANDON_MS, () => stop.abort());
            await granting.finally(cancel).then(
                (lease) => lease.abandon(),
                () => {},
            );
            forget();
        };
        const forget = connection.onClose(() => (undone ??= undo()));
        return connection.untilClosed(options.signal, async (signal) => {
            try {
                await within(granting, { deadline: Infinity, signal });
                signal.throwIfAborted();
                forget();
                return granting;
            } catch (error) {
                undone ??= undo();
                throw error;
            }
        });
    }

    static async #grant(connection: Connection, options: LeaseOptions): Promise<Lease> {
        const [began, fields] = [new Stopwatch(), { ttl_ms: options.ttlMs }];
        type Created = Replies["locks_create_lease"];
        try {
            const created = await connection.command<Created>(
                "quorate-locks",
                "create_lease",
                fields,
                options,
            );
            return new Lease(connection, created.lease, created.ttl_ms, began);
        } catch (error) {
            // A lease that nobody knows has no effect, and expires.
            throw error instanceof OutcomeUnknownError ? withoutEffect(error) : error;
        }
    }

    private constructor(connection: Connection, id: number, ttlMs: number, began: Stopwatch) {
        this.#connection = connection;
        this.id = id;
        this.ttlMs = ttlMs;
        this.#sinceRenewal = began;
        this.#forget = connection.onClose(() => {
            this.#ended.abort(connection.closing.reason);
            return this.#revoke();
        });
        void this.#keep();
    }

    /** Aborts when the client learns that the lease has ended. One that is cut off does not learn that. */
    get signal(): AbortSignal {
        return this.#ended.signal;
    }

    /** How long the lease certainly lives. In an outage, this reaches 0, and may rise again. */
    get remainingMs(): number {
        if (this.#stopped.signal.aborted) return 0;
        return Math.max(0, TRUSTED_PART * this.ttlMs - this.#sinceRenewal.elapsedMs);
    }

    /**
     * Ends the lease, with its keys. If the cluster does not answer, the lease expires by itself. Throws the
     * refusal `lease_ended` if it had ended before.
     */
    async revoke(options?: CallOptions): Promise<void> {
        checkOptions(options, CALL);
        await this.#finish(() => this.#revoke(options));
    }

    /** Like `revoke`, but fails only if the lease had ended before. */
    [Symbol.asyncDispose](): Promise<void> {
        return this.#finish(() => this.abandon(this.#connection.timeoutMs));
    }

    /** @internal Tries to revoke the lease. An outage ends no lease, so it goes on while the program runs. */
    async abandon(timeoutMs = ABANDON_MS): Promise<void> {
        try {
            await this.#revoke({ timeoutMs });
        } catch (error) {
            if (this.#connection.isTemporary(error)) unref(setTimeout(() => void this.abandon(), ABANDON_MS));
        }
    }

    async #revoke(options?: CallOptions): Promise<void> {
        const wasRenewed = !this.#stopped.signal.aborted;
        this.stop();
        const wasLive = await this.#connection.end("revoke_lease", { lease: this.id }, options);
        if (wasRenewed && !wasLive) this.#hasUnreportedLoss = true;
    }

    async #finish(revoke: () => Promise<void>): Promise<void> {
        await revoke();
        if (!this.#hasUnreportedLoss) return;
        this.#hasUnreportedLoss = false;
        throw refused(
            "lease_ended",
            `lease ${this.id} has ended early, and its keys with it; create a new lease`,
        );
    }

    /** @internal Ends the renewals. */
    stop(): void {
        this.#stopped.abort();
        this.#forget();
    }

    /** @internal Returns a handle that renews this lease again, after `stop`. */
    resumed(): Lease {
        return new Lease(this.#connection, this.id, this.ttlMs, this.#sinceRenewal);
    }

    /** @internal Records a command that has renewed the lease. `began` was started before it was sent. */
    noteRenewal(began: Stopwatch): void {
        if (this.remainingMs === 0) this.lapses++;
        this.failure = undefined;
        if (began.elapsedMs < this.#sinceRenewal.elapsedMs) this.#sinceRenewal = began;
    }

    /** @internal The short time limit leaves time for another server, if one hangs. */
    async renew(signal: AbortSignal): Promise<void> {
        const [began, timeoutMs] = [new Stopwatch(), Math.min(this.ttlMs / 3, RENEWAL_MAX_MS)];
        await this.#connection.urgent("renew_lease", { lease: this.id }, { signal, timeoutMs });
        this.noteRenewal(began);
    }

    async #keep(): Promise<void> {
        const { signal } = this.#stopped;
        while (!signal.aborted) {
            await countDown(() => this.ttlMs / 3 - this.#sinceRenewal.elapsedMs, signal);
            try {
                await this.renew(signal);
            } catch (error) {
                if (signal.aborted) return;
                this.failure = error;
                if (!this.#connection.isTemporary(error)) {
                    this.stop();
                    this.#hasUnreportedLoss = true;
                    this.#ended.abort(error);
                }
                await sleep(pauseAfter(error), signal);
            }
        }
    }
}
