// Long polls: queries that a server holds until their answer is final.
//
// A server that hangs looks like one that waits, and a probe through a proxy may reach another server.
// So a wait is cut into short slices. The answer to each shows that its own server still works.

import { withParams } from "./http.js";
import { platform } from "./platform.js";
import { PROBE_EVERY_MS } from "./probes.js";
import { msUntil, type Patience, sleep } from "./time.js";
import type { Transport } from "./transport.js";

/** The longest time for which a server holds a long poll. */
export const WAIT_MAX_MS = 60_000;
const SLICE_MS = 1_000;
/** With many open polls, each lengthens the slices by this much. That bounds the requests per second. */
const SLICE_PER_POLL_MS = 20;
/** A server's timer may end this much before ours. */
const EARLY_MS = 20;
/** The interval of the plain queries that replace a long poll if there is no connection for it. */
const SHORT_POLL_MS = 250;

export interface Poll {
    /** With all parameters but `wait_ms`. */
    path: string;
    waitMs: number;
    /** The time limit, which begins after the wait. */
    timeoutMs: number;
    signal: AbortSignal;
}

interface Slice<T> {
    answer: T;
    /** How long after the end of the slice the answer came. One that came before it is final. */
    lateMs: number;
}

export class Polls {
    readonly #transport: Transport;
    #open = 0;

    constructor(transport: Transport) {
        this.#transport = transport;
    }

    /** Polls for one slice. This is for a caller that knows which answers are final. */
    async once<T>(poll: Poll, sliceMs = this.#sliceMs()): Promise<T> {
        const { timeoutMs, signal } = poll;
        const waitMs = Math.min(poll.waitMs, sliceMs, WAIT_MAX_MS);
        const patience = { deadline: performance.now() + waitMs + timeoutMs, signal };
        const hasConnection = platform.longPolls.tryAcquire();
        try {
            if (!hasConnection) await sleep(Math.min(waitMs, SHORT_POLL_MS), signal);
            return (await this.#slice<T>(poll.path, hasConnection ? waitMs : 0, patience)).answer;
        } finally {
            if (hasConnection) platform.longPolls.release();
        }
    }

    /** Returns the final answer, or the current one at the end of the wait. */
    async untilFinal<T>({ path, waitMs, timeoutMs, signal }: Poll): Promise<T> {
        const end = performance.now() + waitMs;
        const patience = { deadline: end + timeoutMs, signal };
        for (let lateMs = 0; ;) {
            // A plain query cannot show that its answer is final. So in a browser, this counts as a watch.
            const hasConnection = await platform.watches.acquire({ deadline: end, signal });
            try {
                // On a slow link, a final answer can only come before the end of a longer slice.
                const sliceMs = Math.min(this.#sliceMs() + 2 * lateMs, msUntil(end));
                const slice = await this.#slice<T>(path, sliceMs, patience);
                if (slice.lateMs < 0 || msUntil(end) === 0) return slice.answer;
                lateMs = slice.lateMs;
            } finally {
                if (hasConnection) platform.watches.release();
            }
        }
    }

    #sliceMs(): number {
        return SLICE_MS + Math.random() * Math.max(0, this.#open * SLICE_PER_POLL_MS - SLICE_MS);
    }

    async #slice<T>(path: string, sliceMs: number, patience: Patience): Promise<Slice<T>> {
        // A new client must learn of other servers before it waits at this one.
        const end = performance.now() + (this.#transport.hasReply ? sliceMs : 0);
        // Probes find a hung server before a long slice does.
        const probeMs = sliceMs > 1.5 * SLICE_MS ? PROBE_EVERY_MS : 0;
        let due = end;
        this.#open++;
        try {
            const answer = await this.#transport.send<T>({
                ...patience,
                effect: "none",
                slowUntil: end,
                attempt: (server, limit) => {
                    const wait_ms = Math.ceil(msUntil(end));
                    due = performance.now() + wait_ms;
                    const request = { method: "GET", path: withParams(path, { wait_ms }), probeMs };
                    return this.#transport.http.json(server, request, limit);
                },
            });
            return { answer, lateMs: performance.now() - due + EARLY_MS };
        } finally {
            this.#open--;
        }
    }
}
