// Waits for the ends of jobs. All waits for the jobs of one queue share a watch.
//
// Invariant: a wait reads its job after it has joined the watch, which began at an earlier revision.
// So it sees the end in that read, or gets its event.

import { type Connection, REFUSAL_PAUSE_MS } from "./connection.js";
import { refused, RefusedError } from "./errors.js";
import type { Replies } from "./schema.js";
import { Semaphore } from "./semaphore.js";
import { after, duration, follow, onAbort, sleep } from "./time.js";
import { watch } from "./watch.js";

const ENDED = ["done", "dead", "cancelled"];
/** Each read in flight needs a connection. Opening many at once would starve the client's other calls. */
const READS_MAX = 8;

/**
 * A job with its payload and result. The fields are the HTTP API's. If the result was too long or not text,
 * reading `result` throws the refusal `result_not_stored`.
 */
export type JobRecord = Replies["jobs_result"];

export interface WaitOptions {
    /** How long to wait before a `TimeoutError`. By default, for ever. */
    waitMs?: number | undefined;
    /** Ends the wait. It has no effect on the job. */
    signal?: AbortSignal | undefined;
}

interface Waiter {
    id: number;
    /** Aborts when the job may have ended. */
    woken: AbortController;
}

/** The watch of a queue. */
interface Feed {
    waiters: Set<Waiter>;
    /** Aborts when the last waiter has left, or with the error of the watch. */
    over: AbortController;
}

export class Endings {
    readonly #connection: Connection;
    readonly #feeds = new Map<string, Feed>();
    readonly #reads = new Semaphore(READS_MAX);

    constructor(connection: Connection) {
        this.#connection = connection;
    }

    async wait(id: number, options: WaitOptions): Promise<JobRecord> {
        const waitMs = duration("waitMs", options.waitMs ?? Infinity);
        const [connection, stop] = [this.#connection, new AbortController()];
        const timeout = () => new DOMException(`job ${id} has not ended within waitMs`, "TimeoutError");
        const cancels = [follow(stop, options.signal, connection.closing)];
        // With 0, there is one read, which has the client's time limit.
        if (waitMs > 0 && waitMs < Infinity) cancels.push(after(waitMs, () => stop.abort(timeout())));
        try {
            for (;;) {
                try {
                    let job = await (waitMs > 0
                        ? this.#readInTurn(id, stop.signal)
                        : this.#read(id, stop.signal));
                    if (!hasEnded(job) && waitMs > 0) job = await this.#awaitEvent(job, stop.signal);
                    if (hasEnded(job)) return job;
                } catch (error) {
                    stop.signal.throwIfAborted();
                    const isBehind = error instanceof RefusedError && error.code === "compacted";
                    if (!isBehind && !connection.isTemporary(error)) throw error;
                    await sleep(REFUSAL_PAUSE_MS, stop.signal);
                }
                if (waitMs === 0) throw timeout();
            }
        } finally {
            cancels.forEach((cancel) => cancel());
        }
    }

    async #read(id: number, signal: AbortSignal): Promise<JobRecord> {
        return guardResult(await this.#connection.query("jobs", "result", { id }, { signal }));
    }

    async #readInTurn(id: number, signal: AbortSignal): Promise<JobRecord> {
        while (!(await this.#reads.acquire({ deadline: Infinity, signal }))) signal.throwIfAborted();
        try {
            return await this.#read(id, signal);
        } finally {
            this.#reads.release();
        }
    }

    /** Returns when the job has ended. The record may be from before that. */
    async #awaitEvent({ id, queue, revision }: JobRecord, signal: AbortSignal): Promise<JobRecord> {
        const { waiters, over } = this.#feeds.get(queue) ?? this.#open(queue, revision);
        const waiter = { id, woken: new AbortController() };
        const unfollow = follow(waiter.woken, signal, over.signal);
        waiters.add(waiter);
        try {
            const job = await this.#readInTurn(id, signal);
            if (hasEnded(job)) return job;
            await sleep(Infinity, waiter.woken.signal);
            over.signal.throwIfAborted();
            return job;
        } finally {
            unfollow();
            waiters.delete(waiter);
            if (waiters.size === 0) over.abort();
        }
    }

    #open(queue: string, from: number): Feed {
        const feed: Feed = { waiters: new Set(), over: new AbortController() };
        this.#feeds.set(queue, feed);
        onAbort(feed.over.signal, () => this.#feeds.delete(queue));
        this.#dispatch(queue, from, feed).catch((error: unknown) => feed.over.abort(error));
        return feed;
    }

    async #dispatch(queue: string, from: number, { waiters, over }: Feed): Promise<void> {
        const options = { topics: [queue], from, signal: over.signal };
        for await (const { data } of watch<{ job: number; state: string }>(this.#connection, "jobs", options))
            if (hasEnded(data)) for (const { id, woken } of waiters) if (id === data.job) woken.abort();
    }
}

/** Makes reading `result` throw if it was not stored. A caller who only needs the state gets no error. */
export function guardResult(job: JobRecord): JobRecord {
    if (job.result_error === undefined) return job;
    const cause = `job ${job.id} is done, but its result was not stored: ${job.result_error}`;
    const get = () => {
        throw refused(
            "result_not_stored",
            `${cause}. Let the handler store it elsewhere, and return its address`,
        );
    };
    return Object.defineProperty(job, "result", { get, enumerable: false });
}

function hasEnded({ state }: { state: string }): boolean {
    return ENDED.includes(state);
}
