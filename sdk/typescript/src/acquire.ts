// The wait for a lock.
//
// No two locks share a lease at a time. So one revocation takes back a claim, whether it waits, is held, or
// is still in flight. A repeated request finds the claim of an earlier one, so a waiter keeps its place
// through an outage. A waiter must collect its grant, so the lock soon passes one that has gone.

import type { Connection } from "./connection.js";
import { isRefusal, OutcomeUnknownError, refused, RefusedError, withoutEffect } from "./errors.js";
import { Lease } from "./lease.js";
import { checkOptions } from "./options.js";
import type { Replies } from "./schema.js";
import type { SpareLeases } from "./spares.js";
import { duration, msUntil, Stopwatch } from "./time.js";

const SHARED_PERMITS = 4_096;
/** How long a caller who has set no wait waits for the client's very first answer. */
const FIRST_ANSWER_MS = 60_000;
const WAIT_MAX_MS = 365 * 24 * 3_600_000;

export interface LockOptions {
    /** How long the lock outlives a holder that has died: 1 s to 24 h, by default 10 s. */
    ttlMs?: number | undefined;
    /**
     * How long to wait before the refusal `locked`. By default, for ever, unless no server has ever answered
     * within 60 s. With 0, it only tries.
     */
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

export interface Grant {
    name: string;
    token: number;
    lease: Lease;
    /** Gives up the lease, after the cluster has confirmed the release. */
    returnLease: () => void;
}

interface Wait extends LockOptions {
    connection: Connection;
    name: string;
    deadline: number;
    signal: AbortSignal;
}

/** Waits for a lock, through every temporary error. */
export async function acquire(
    connection: Connection,
    spares: SpareLeases,
    name: string,
    options: LockOptions,
): Promise<Grant> {
    checkOptions(options, ["ttlMs", "waitMs", "permits", "shared", "value", "signal"]);
    if (options.shared && options.permits !== undefined)
        throw new TypeError("set shared or permits, not both");
    const deadline = performance.now() + duration("waitMs", options.waitMs ?? Infinity);
    return connection.untilClosed(options.signal, async (signal) => {
        const wait = { ...options, connection, name, deadline, signal };
        const first = {
            signal,
            deadline: options.waitMs === undefined ? performance.now() + FIRST_ANSWER_MS : deadline,
        };
        const create = () => Lease.create(connection, { ttlMs: options.ttlMs, signal });
        const newLease = () =>
            connection.persist(first, create).catch((error: unknown) => {
                // Without any answer so far, the addresses are probably wrong, and cron jobs would pile up.
                if (!connection.isTemporary(error) || !connection.transport.http.hasAnswered) throw error;
                if (msUntil(deadline) === 0) throw error;
                return connection.persist(wait, create);
            });
        signal.throwIfAborted();
        for (let spare = spares.take(options.ttlMs); ; spare = undefined) {
            const lease = spare ?? (await newLease());
            try {
                let tries = 0;
                const token = await connection.persist(wait, () => {
                    tries++;
                    return claim(wait, lease);
                });
                signal.throwIfAborted();
                // The request of a failed try may still arrive, and only a revocation makes it harmless.
                const returnLease = () =>
                    tries === 1 ? spares.keep(lease, options.ttlMs) : void lease.abandon();
                return { name, token, lease, returnLease };
            } catch (error) {
                await lease.abandon();
                if (error instanceof OutcomeUnknownError) throw withoutEffect(error);
                // The lease may have ended while it was spare, or may be that of an earlier access token.
                if (spare && (isRefusal(error, "lease_ended") || isRefusal(error, "not_owner"))) continue;
                if (!isRefusal(error, "lease_ended")) throw error;
                if (msUntil(deadline) === 0) throw notFree(name);
                // After a pause of this program, it joins the queue again with a new lease.
            }
        }
    });
}

/** Makes the claim of a lease, and waits for its turn. Returns the fencing token. */
async function claim(wait: Wait, lease: Lease): Promise<number> {
    for (;;) {
        const began = new Stopwatch();
        const made = await enqueue(wait, lease);
        lease.noteRenewal(began);
        const token = made.token ?? (await awaitTurn(wait, lease));
        if (token === null) continue;
        // After a pause or an outage, the grant is only good if the lease still lives.
        while (lease.remainingMs < lease.ttlMs / 2) {
            lease.signal.throwIfAborted();
            await lease.renew(wait.signal);
        }
        return token;
    }
}

function enqueue(wait: Wait, lease: Lease): Promise<Replies["locks_acquire"]> {
    const { connection, name, deadline, signal, shared, permits, value } = wait;
    const wait_ms = Math.ceil(Math.min(msUntil(deadline), WAIT_MAX_MS));
    const fields = { name, lease: lease.id, permits: shared ? SHARED_PERMITS : permits, value, wait_ms };
    return connection.command("quorate-locks", wait_ms > 0 ? "enqueue" : "acquire", fields, { signal });
}

/** Returns the fencing token, or `null` if the claim has ended without one. */
async function awaitTurn(wait: Wait, lease: Lease): Promise<number | null> {
    const { connection, name, deadline, signal } = wait;
    const own = { name, lease: lease.id };
    // A lease read saves a round to the followers. A grant can end right after any answer.
    const params = { ...own, read: "lease" };
    for (;;) {
        const poll = { waitMs: Math.min(msUntil(deadline), lease.ttlMs), signal };
        const { state, token } = await connection.pollOnce<Replies["locks_claim"]>(
            "quorate-locks",
            "claim",
            params,
            poll,
        );
        if (token !== null) return token;
        if (state === "offered") {
            const began = new Stopwatch();
            const collected = await connection.urgent<Replies["locks_collect"]>("collect", own, { signal });
            lease.noteRenewal(began);
            return collected.token;
        }
        // A token that may still read does not notice otherwise that its renewals are forbidden.
        lease.signal.throwIfAborted();
        if (msUntil(deadline) === 0) throw notFree(name);
        if (state !== "waiting") return null;
    }
}

function notFree(name: string): RefusedError {
    return refused("locked", `the lock ${JSON.stringify(name)} was not free within waitMs`);
}
