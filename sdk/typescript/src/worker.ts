// A worker joins a queue, and joins it again after each eviction.

import { isRefusal, QuorateError } from "./errors.js";
import type { OnFailure } from "./job.js";
import { GRACE_MS, Member, PAUSE_MS, type Worker } from "./member.js";
import type { Replies } from "./schema.js";
import { after, duration, follow, sleep, Stopwatch, within } from "./time.js";

/** A handler that blocks the event loop also blocks the heartbeats. */
const DEFAULT_LEASE_MS = 30_000;
const CONCURRENCY_MAX = 2_048;
/** A signal to a process group arrives twice if a parent such as npm forwards it. */
const ECHO_MS = 1_000;
/** The workers of a killed process count until their leases end. */
const JOIN_AGAIN = ["unknown_member", "worker_exists", "too_many_workers"];

export interface WorkOptions {
    /** The worker's name, which is unique in its queue. By default, a random one. */
    name?: string | undefined;
    /** How many jobs run at once, up to 2,048. By default, one. Jobs with the same key still run in order. */
    concurrency?: number | undefined;
    /** The cluster presumes the worker dead after this silence. By default, 30 s. */
    leaseMs?: number | undefined;
    /** After this time, an attempt fails, and its signal aborts. If it runs on, only its key's jobs wait. */
    jobTimeoutMs?: number | undefined;
    /** Stops the worker when the queue has no jobs left. */
    untilEmpty?: boolean | undefined;
    /** Stops the worker after its current jobs. */
    signal?: AbortSignal | undefined;
    /** On Node: the process signals that act like `signal`, such as `["SIGTERM"]`. A repeat after 1 s ends the process. */
    stopOn?: readonly string[] | undefined;
    /** Gets each failure after which the worker tries again. */
    onError?: ((error: QuorateError) => void) | undefined;
    /** Gets the exception of each attempt that fails. By default, it goes to `console.error`. */
    onFailure?: OnFailure | undefined;
}

type Setup = Pick<Worker, "connection" | "fences" | "queue" | "handler">;
type Emitter = Record<"on" | "off", (name: string, listener: () => void) => unknown>;

/** Runs a worker until it is stopped, or the cluster refuses it. */
export async function work(setup: Setup, options: WorkOptions): Promise<void> {
    const { connection, queue } = setup;
    const { concurrency = 1, untilEmpty = false, onError, onFailure = logFailure(queue) } = options;
    if (!Number.isInteger(concurrency) || concurrency < 1 || concurrency > CONCURRENCY_MAX)
        throw new RangeError(`concurrency is ${String(concurrency)}; expected 1 to ${CONCURRENCY_MAX}`);
    const leaseMs = duration("leaseMs", options.leaseMs ?? DEFAULT_LEASE_MS);
    const jobTimeoutMs = duration("jobTimeoutMs", options.jobTimeoutMs ?? Infinity);
    if (jobTimeoutMs === 0) throw new RangeError("jobTimeoutMs is 0; leave it out for no limit");
    connection.closing.throwIfAborted();
    const stop = new AbortController();
    const cancels = [
        onSignals(options.stopOn ?? [], () => stop.abort()),
        follow(stop, options.signal, connection.closing),
    ];
    const settings = { concurrency, leaseMs, jobTimeoutMs, untilEmpty, onError, onFailure };
    const running = run({ ...setup, ...settings, signal: stop.signal }, options.name);
    // The handlers get half of this time to end, and the worker the rest to leave its queue.
    cancels.push(connection.onClose(() => within(running, { deadline: performance.now() + 2 * GRACE_MS })));
    try {
        await running;
    } finally {
        cancels.forEach((cancel) => cancel());
    }
}

/** Calls `stop` at the first of each signal. Returns a function that cancels this. */
function onSignals(names: readonly string[], stop: () => void): () => void {
    const { process } = globalThis as { process?: Emitter };
    if (!Array.isArray(names) || names.some((name) => !/^SIG[A-Z0-9]+$/.test(String(name))))
        throw new TypeError('stopOn must be a list such as ["SIGTERM"]');
    if (names.length > 0 && !process) throw new TypeError("stopOn needs Node; use signal");
    const cancels: (() => void)[] = [];
    for (const name of names as string[]) {
        const remove = () => void process?.off(name, listener);
        const listener = () => {
            stop();
            cancels.push(after(ECHO_MS, remove));
        };
        // Not `once`: libraries such as execa kill the process if they find no listener beside their own.
        process?.on(name, listener);
        cancels.push(remove);
    }
    return () => cancels.forEach((cancel) => cancel());
}

async function run(worker: Worker, given: string | undefined): Promise<void> {
    const { connection, fences, queue, signal, onError } = worker;
    // This tells a repeated join from that of another worker with the same name.
    const [number = 0] = crypto.getRandomValues(new Uint32Array(1));
    const join = {
        queue,
        worker: given ?? `worker-${number.toString(16)}`,
        lease_ms: worker.leaseMs,
        run: number,
    };
    for (let isFirst = true; !signal.aborted; isFirst = false) {
        let member: Member | undefined;
        try {
            const began = new Stopwatch();
            const joined = await connection.command<Replies["jobs_join"]>("jobs", "join", join, { fences });
            member = new Member({ ...worker, leaseMs: join.lease_ms }, joined, began);
            return await member.serve();
        } catch (error) {
            if (member) join.lease_ms = member.nextLeaseMs;
            if (connection.closing.aborted && error instanceof QuorateError) return;
            if (!(error instanceof QuorateError)) throw error;
            if (!JOIN_AGAIN.some((refusal) => isRefusal(error, refusal)) && !connection.isTemporary(error))
                throw error;
            // The addresses may be wrong, or the queue full, and nothing else would show that.
            if (isFirst && !onError && (error.status === 0 || isRefusal(error, "too_many_workers")))
                console.warn(
                    `quorate: a worker of the queue ${queue} cannot join, retrying: ${error.message}`,
                );
            if (!onError && isRefusal(error, "unknown_member"))
                console.warn(
                    `quorate: a worker of the queue ${queue} has missed its lease, and joins again. ` +
                        "If its handlers block the event loop, lower concurrency or raise leaseMs",
                );
            onError?.(error);
            await sleep(PAUSE_MS, signal);
        }
    }
}

function logFailure(queue: string): OnFailure {
    return (error, { id, attempt }) =>
        console.error("quorate: job %d of the queue %s failed in attempt %d:", id, queue, attempt, error);
}
