// Keeps the leases of released locks for a moment, so that the next lock and its release take two commands instead
// of four.
//
// Invariant: a spare lease has no claim, and no request that could still make one. Nobody renews it.

import type { Connection } from "./connection.js";
import type { Lease } from "./lease.js";
import { unref } from "./time.js";

/** The spare leases are revoked at this interval. If the program exits before that, they expire. */
const KEEP_MS = 1_000;

export class SpareLeases {
    readonly #connection: Connection;
    /** By the TTL that their locks have asked for. */
    readonly #leases = new Map<number | undefined, Lease[]>();
    /** Set while a revocation is planned. */
    #cancel: (() => void) | undefined;

    constructor(connection: Connection) {
        this.#connection = connection;
    }

    /** Returns a lease that is renewed again, if there is one. The cluster may have ended it. */
    take(ttlMs: number | undefined): Lease | undefined {
        return this.#leases.get(ttlMs)?.pop()?.resumed();
    }

    /** Takes over a lease whose renewals have stopped. */
    keep(lease: Lease, ttlMs: number | undefined): void {
        if (this.#connection.closing.aborted) return void lease.abandon();
        const leases = this.#leases.get(ttlMs) ?? [];
        this.#leases.set(ttlMs, leases);
        leases.push(lease);
        this.#cancel ??= this.#planRevocation();
    }

    #planRevocation(): () => void {
        const timer = setTimeout(() => void this.#revokeAll(), KEEP_MS);
        unref(timer);
        const forget = this.#connection.onClose(() => this.#revokeAll());
        return () => {
            clearTimeout(timer);
            forget();
        };
    }

    async #revokeAll(): Promise<void> {
        const leases = [...this.#leases.values()].flat();
        this.#leases.clear();
        this.#cancel?.();
        this.#cancel = undefined;
        await Promise.all(leases.map((lease) => lease.abandon()));
    }
}
