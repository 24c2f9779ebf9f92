// Keeps a worker's lease while its handlers block the event loop.
//
// Each handler may block for less than the lease, but the times of concurrent handlers add up. So the worker
// copies each heartbeat to a thread, which repeats it if the next one is overdue. A repeat does no harm: it
// says nothing about the jobs that the worker has received since.
//
// A browser has no such thread, and no thread can call the program's own `fetch`. There, a worker that has
// missed its lease takes a longer one.

import type { Heartbeat, StandInChannel } from "./briefs.js";
import type { Connection } from "./connection.js";
import { platform } from "./platform.js";
import { Stopwatch } from "./time.js";

/** A handler that blocks for ever must not keep the worker's jobs for ever. */
const LIMIT_MAX_MS = 300_000;

interface Settings {
    connection: Connection;
    fences: readonly number[];
    concurrency: number;
    leaseMs: number;
    jobTimeoutMs: number;
}

export class StandIn {
    readonly #settings: Settings;
    #channel: StandInChannel | undefined;
    #number = 0;
    #longestGapMs = 0;
    #sinceBrief = new Stopwatch();
    #cover = { since: this.#sinceBrief, forMs: 0 };

    constructor(settings: Settings) {
        this.#settings = settings;
    }

    /** For how long the thread's renewals keep the lease. */
    get remainingMs(): number {
        this.#receive();
        return this.#cover.forMs - this.#cover.since.elapsedMs;
    }

    /** The lease for the next membership. Briefs continue in an outage, so only a blocked loop lengthens it. */
    get nextLeaseMs(): number {
        const { concurrency, leaseMs } = this.#settings;
        if (concurrency === 1 || this.#cover.forMs > 0 || this.#longestGapMs < leaseMs) return leaseMs;
        return Math.max(leaseMs, Math.min(Math.ceil(2 * this.#longestGapMs), LIMIT_MAX_MS));
    }

    brief(heartbeat: Heartbeat): void {
        const { connection, fences, concurrency, leaseMs, jobTimeoutMs } = this.#settings;
        this.#endBrief();
        const access = connection.access();
        if (concurrency === 1 || !access) return;
        this.#channel ??= platform.openStandIn?.();
        const limitMs = Math.min(concurrency * Math.min(leaseMs, jobTimeoutMs), LIMIT_MAX_MS);
        this.#channel?.send({ number: this.#number, access, fences, heartbeat, leaseMs, limitMs });
    }

    close(): void {
        this.#endBrief();
        this.#channel?.close();
    }

    #endBrief(): void {
        this.#receive();
        this.#longestGapMs = Math.max(this.#longestGapMs, this.#sinceBrief.elapsedMs);
        this.#number += 1;
        this.#sinceBrief = new Stopwatch();
    }

    #receive(): void {
        for (let cover; (cover = this.#channel?.receive());)
            if (cover.number === this.#number) this.#cover = { since: this.#sinceBrief, forMs: cover.forMs };
    }
}
