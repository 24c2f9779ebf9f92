// Probes show whether a server answers at an address. They run beside requests, never before them.

import type { Attempt } from "./attempt.js";

/**
 * The time limit of a probe. It doubles while probes time out, because the network may be slow. A program
 * that ends without `close` waits for its probes.
 */
const LIMIT_MS = { min: 1_000, max: 4_000 };
/** The shortest time between two probes of an address. */
const GAP_MS = 250;
/** The gap after an untrusted certificate. Trust rarely changes, and each probe costs a TLS handshake. */
const DISTRUST_GAP_MS = 5_000;
/** How often the server of a long wait is probed, if the wait itself cannot show that it hangs. */
export const PROBE_EVERY_MS = 1_000;

type Send = (server: string, limitMs: number) => Promise<Attempt<unknown>>;

interface Probe {
    result: Promise<Attempt<unknown>>;
    /** Until when callers get this result. */
    sharedUntil: number;
    nextLimitMs: number;
}

export class Probes {
    readonly #send: Send;
    readonly #latest = new Map<string, Probe>();

    constructor(send: Send) {
        this.#send = send;
    }

    /** Probes an address. Callers share a probe that is under way, or has just been sent. */
    check(server: string): Promise<Attempt<unknown>> {
        const [latest, began] = [this.#latest.get(server), performance.now()];
        if (latest && began < latest.sharedUntil) return latest.result;
        const limitMs = latest?.nextLimitMs ?? LIMIT_MS.min;
        const result = this.#send(server, limitMs).then((attempt) => {
            probe.sharedUntil = began + (attempt.kind === "untrusted" ? DISTRUST_GAP_MS : GAP_MS);
            if (attempt.kind === "hung") probe.nextLimitMs = Math.min(2 * limitMs, LIMIT_MS.max);
            else if (performance.now() - began < LIMIT_MS.min) probe.nextLimitMs = LIMIT_MS.min;
            return attempt;
        });
        const probe: Probe = { result, sharedUntil: Infinity, nextLimitMs: limitMs };
        this.#latest.set(server, probe);
        return result;
    }

    /**
     * Probes a server at an interval, and calls `onSilence` if it does not answer. A paused server accepts
     * connections, and never answers. Returns a function that ends the probes.
     */
    guard(server: string, intervalMs: number, onSilence: () => void): () => void {
        let isOver = false;
        const check = async () => {
            const attempt = await this.check(server);
            const isSilent = attempt.kind !== "reply" && attempt.kind !== "untrusted" && attempt.status === 0;
            if (isSilent && !isOver) onSilence();
        };
        const timer = setInterval(() => void check(), intervalMs);
        return () => {
            isOver = true;
            clearInterval(timer);
        };
    }
}
