// A worker joins a queue, claims one job after another, keeps its lease alive, and acknowledges the
// phases in which the queue's ring is resized.
//
// Invariant: a member sends one command at a time. Each names the job that the member has, and the
// cluster takes a job away from a member that does not name it.

import { toItem } from "./atomic.js";
import type { Connection } from "./connection.js";
import { ignoreFailure, isRefusal, QuorateError, RefusedError } from "./errors.js";
import { type JobHandler, JobRun, type OnFailure, TRUNCATED } from "./job.js";
import type { Fields } from "./json.js";
import type { components, Replies } from "./schema.js";
import { countDown, duration, follow, msUntil, onAbort, sleep, Stopwatch, within } from "./time.js";
import { watch } from "./watch.js";

const DEFAULT_LEASE_MS = 5_000;
/** A heartbeat also shows the changes whose events were missed, so a long lease has more than three. */
const HEARTBEAT_MAX_MS = 5_000;
/** The pause after a temporary failure. */
const PAUSE_MS = 200;
/** How long a handler gets to end after its job was lost, if nothing else can happen meanwhile. */
const GRACE_MS = 2_000;
const CLIENT_REFUSALS = ["wrong_cluster", "unauthenticated", "too_many_sessions"];

type Standing = components["schemas"]["jobs.Standing"];

export interface WorkOptions {
    /** The worker's name, which is unique in its queue. By default, a random one. */
    name?: string | undefined;
    /** The cluster presumes the worker dead after this silence. By default, 5 s. */
    leaseMs?: number | undefined;
    /** Stops the worker when the queue has no jobs left. */
    untilEmpty?: boolean | undefined;
    /** Stops the worker after its current job. */
    signal?: AbortSignal | undefined;
    /** Gets each failure after which the worker tries again. */
    onError?: ((error: QuorateError) => void) | undefined;
    /** Gets the exception of each attempt that fails. By default, it goes to `console.error`. */
    onFailure?: OnFailure | undefined;
}

interface Worker extends WorkOptions {
    connection: Connection;
    fences: readonly number[];
    queue: string;
    handler: JobHandler;
    leaseMs: number;
    signal: AbortSignal;
}

/** Runs a worker until it is stopped, or the cluster refuses it. */
export async function work(setup: Omit<Worker, keyof WorkOptions>, options: WorkOptions): Promise<void> {
    const { connection } = setup;
    const leaseMs = duration("leaseMs", options.leaseMs ?? DEFAULT_LEASE_MS);
    connection.closing.throwIfAborted();
    const stop = new AbortController();
    const unfollow = follow(stop, options.signal, connection.closing);
    const running = run({ ...options, ...setup, leaseMs, signal: stop.signal });
    const forget = connection.onClose(() => within(running, { deadline: performance.now() + GRACE_MS }));
    try {
        await running;
    } finally {
        unfollow();
        forget();
    }
}

async function run(worker: Worker): Promise<void> {
    // This tells a repeated join from that of another worker with the same name.
    const [number = 0] = crypto.getRandomValues(new Uint32Array(1));
    const name = worker.name ?? `worker-${number.toString(16)}`;
    const join = { queue: worker.queue, worker: name, lease_ms: worker.leaseMs, run: number };
    for (let isFirst = true; !worker.signal.aborted; isFirst = false) {
        try {
            const began = new Stopwatch();
            const joined = await command<Replies["jobs_join"]>(worker, "join", join);
            return await new Member(worker, joined, began).serve();
        } catch (error) {
            if (worker.connection.closing.aborted && error instanceof QuorateError) return;
            const mayJoin = isRefusal(error, "unknown_member") || isRefusal(error, "worker_exists");
            if (!mayJoin && !worker.connection.isTemporary(error)) throw error;
            // The addresses may be wrong, and nothing else would show that.
            if (isFirst && !worker.onError && error.status === 0)
                console.warn(
                    `quorate: a worker of the queue ${worker.queue} cannot join, retrying: ${error.message}`,
                );
            worker.onError?.(error);
            await sleep(PAUSE_MS, worker.signal);
        }
    }
}

function logFailure(queue: string): OnFailure {
    return (error, { id, attempt }) =>
        console.error("quorate: job %d of the queue %s failed in attempt %d:", id, queue, attempt, error);
}

/** Half of the lease leaves time for a second try. */
function timeLimit({ connection, leaseMs }: Worker): number {
    return Math.min(connection.timeoutMs, leaseMs / 2);
}

function command<T>(worker: Worker, name: string, fields: Fields): Promise<T> {
    const { connection, fences } = worker;
    const timeoutMs = name === "join" ? undefined : timeLimit(worker);
    return connection.command("jobs", name, fields, { fences, timeoutMs, urgent: name === "heartbeat" });
}

/** Whether the cluster has refused one request, and may still serve the others of this client. */
function isOfRequest(error: unknown): error is RefusedError {
    return error instanceof RefusedError && !CLIENT_REFUSALS.includes(error.refusal ?? error.code);
}

/** Whether a completion may pass without its result: a proxy, a hook or a full state can refuse that. */
function mayBeForResult({ status, refusal, problem }: RefusedError): boolean {
    return status === 413 || refusal === "state_full" || Boolean(problem.hook);
}

/** A worker from its join until it leaves, or the cluster evicts it. */
class Member {
    readonly #worker: Worker;
    #standing: Standing;
    /** Runs since the request for the standing was sent. So the lease ends here first. */
    #sinceStanding: Stopwatch;
    #job: JobRun | undefined;
    #heartbeatDue = 0;
    #mayHaveJobs = true;
    #isDone = false;
    /** Aborts to end the wait for something to do. */
    #idle = new AbortController();
    readonly #left = new AbortController();

    constructor(worker: Worker, joined: Replies["jobs_join"], began: Stopwatch) {
        this.#worker = worker;
        this.#standing = joined;
        this.#sinceStanding = began;
        this.#scheduleHeartbeat();
        void this.#followEvents(joined.revision);
    }

    async serve(): Promise<void> {
        const { connection, signal, onError } = this.#worker;
        const cancels = [
            onAbort(signal, () => this.#idle.abort()),
            onAbort(connection.closing, () => this.#job?.lose("the client is closed")),
        ];
        try {
            while (this.#job || !(signal.aborted || this.#isDone)) {
                try {
                    await this.#step();
                } catch (error) {
                    if (!connection.isTemporary(error)) throw error;
                    onError?.(error);
                    // A worker that has to stop does not wait for the end of an outage.
                    if (signal.aborted && this.#job?.outcome) return;
                    await sleep(PAUSE_MS);
                }
            }
            // If this fails, the lease expires.
            await command(this.#worker, "leave", { member: this.#standing.member }).catch(ignoreFailure);
        } finally {
            cancels.forEach((cancel) => cancel());
            this.#left.abort();
            this.#job?.lose("the worker is no longer a member of its queue");
            if (this.#job) await within(this.#job.ended, { deadline: performance.now() + GRACE_MS });
        }
    }

    async #step(): Promise<void> {
        if (this.#standing.asked) return this.#acknowledge();
        if (this.#job?.outcome) return this.#report(this.#job, this.#job.outcome);
        if (!this.#job && this.#mayHaveJobs) return this.#claim();
        if (msUntil(this.#heartbeatDue) === 0) return this.#heartbeat();
        this.#idle = new AbortController();
        await sleep(msUntil(this.#heartbeatDue), this.#idle.signal);
    }

    #scheduleHeartbeat(): void {
        this.#heartbeatDue = performance.now() + Math.min(this.#worker.leaseMs / 3, HEARTBEAT_MAX_MS);
    }

    /** Sends a command whose reply is the member's standing. */
    async #renew(name: string, fields: Fields): Promise<void> {
        const [began, job] = [new Stopwatch(), this.#job];
        const own = { member: this.#standing.member, token: job?.claim.token ?? 0 };
        this.#standing = await command<Standing>(this.#worker, name, { ...own, ...fields });
        this.#sinceStanding = began;
        if (this.#standing.token !== own.token) job?.lose("it was cancelled, or assigned to another worker");
        // An event may have been missed, and a resize may have brought jobs.
        this.#mayHaveJobs = true;
    }

    async #heartbeat(): Promise<void> {
        const progress = this.#job?.progress;
        this.#scheduleHeartbeat();
        try {
            await this.#renew("heartbeat", { progress });
        } catch (error) {
            this.#heartbeatDue = 0;
            throw error;
        }
        if (this.#job && this.#job.progress === progress) this.#job.progress = "";
    }

    async #acknowledge(): Promise<void> {
        try {
            await this.#renew("acknowledge", { epoch: this.#standing.epoch, phase: this.#standing.phase });
        } catch (error) {
            if (!isRefusal(error, "bad_phase")) throw error;
            await this.#heartbeat();
        }
    }

    async #claim(): Promise<void> {
        const began = new Stopwatch();
        // An event that arrives meanwhile sets it again.
        this.#mayHaveJobs = false;
        try {
            const fields = { member: this.#standing.member };
            const { job, standing } = await command<Replies["jobs_claim"]>(this.#worker, "claim", fields);
            [this.#standing, this.#sinceStanding] = [standing, began];
            if (job) await this.#begin(job);
            else if (this.#worker.untilEmpty) this.#isDone = await this.#isEmpty();
        } catch (error) {
            // The next claim returns the same job, if the member still has it.
            this.#mayHaveJobs = true;
            throw error;
        }
    }

    async #begin(claim: JobRun["claim"]): Promise<void> {
        const { connection, handler, signal, queue, onFailure = logFailure(queue) } = this.#worker;
        // Without the recorded progress, the attempt would repeat work, and overwrite the record.
        const status = await connection
            .query<Replies["jobs_status"]>("jobs", "status", { id: claim.id })
            .catch((error: unknown) => {
                if (!isOfRequest(error)) throw error;
                // An embedded server may forbid the query.
                return error.refusal ? undefined : { state: "running", token: claim.token, progress: "" };
            });
        const remainingMs = () => this.#standing.left_ms - this.#sinceStanding.elapsedMs;
        this.#mayHaveJobs = true;
        if (status?.state !== "running" || status.token !== claim.token) return;
        if (signal.aborted || remainingMs() <= 0) return;
        const [job, ended] = [new JobRun(claim, status, handler, onFailure), new AbortController()];
        this.#job = job;
        void countDown(remainingMs, ended.signal).then(() => job.lose("its lease could not be renewed"));
        void job.ended.then(() => {
            ended.abort();
            this.#idle.abort();
        });
    }

    async #report(job: JobRun, outcome: NonNullable<JobRun["outcome"]>): Promise<void> {
        const isComplete = "result" in outcome && !job.isLost;
        // The next attempt continues from the last progress.
        if (!isComplete && job.progress) return this.#heartbeat();
        const fields = { id: job.claim.id, token: job.claim.token, ...outcome };
        try {
            if (isComplete) await this.#complete(fields, job.attached);
            else if (!job.isLost) await command(this.#worker, "fail", fields);
        } catch (error) {
            // Attached commands wait for the end of an overload. A heartbeat passes it, and keeps the job.
            if (this.#worker.connection.isTemporary(error) && !this.#worker.signal.aborted)
                await this.#heartbeat();
            if (!isOfRequest(error)) throw error;
            if (isComplete && mayBeForResult(error) && !["", TRUNCATED].includes(outcome.result)) {
                job.outcome = { result: TRUNCATED };
                return;
            }
            const isStale = error.index === 0 && error.refusal !== undefined;
            if (isComplete && job.attached.length > 0 && !isStale) return job.fail(error);
            if (!error.refusal) throw error;
            this.#worker.onError?.(error);
        }
        this.#job = undefined;
        this.#mayHaveJobs = true;
    }

    async #complete(complete: Fields, attached: readonly string[]): Promise<void> {
        if (attached.length === 0) return command(this.#worker, "complete", complete);
        const { connection, fences } = this.#worker;
        const items = [toItem({ jobs: { complete } }), ...attached];
        try {
            await connection.atomic(items, { fences, timeoutMs: timeLimit(this.#worker) });
        } catch (error) {
            // An earlier try has applied the batch, and its reply was lost.
            if (!isRefusal(error, "already_done") || error.index !== 0) throw error;
        }
    }

    async #isEmpty(): Promise<boolean> {
        const { connection, queue } = this.#worker;
        const { queues } = await connection.query<Replies["jobs_queues"]>("jobs", "queues", {
            prefix: queue,
            limit: 1,
        });
        return queues.every(({ jobs }) => jobs.waiting + jobs.delayed + jobs.ready + jobs.running === 0);
    }

    /** Events only spare the wait for the next heartbeat, which shows the same changes. */
    async #followEvents(revision: number): Promise<void> {
        const { connection, queue } = this.#worker;
        const { signal } = this.#left;
        const topics = ["ready", "cancelled", "ring"].map((kind) => `${kind}:${queue}`);
        for (let from: number | undefined = revision; !signal.aborted; from = undefined) {
            try {
                const events = watch<{ what?: string; job?: number }>(connection, "jobs", {
                    topics,
                    from,
                    signal,
                });
                for await (const { topic, data } of events) {
                    if (topic.startsWith("ready:")) this.#mayHaveJobs = true;
                    else if (data.what === "phase" || (this.#job && data.job === this.#job.claim.id))
                        this.#heartbeatDue = 0;
                    this.#idle.abort();
                }
            } catch (error) {
                if (!signal.aborted) ignoreFailure(error);
            }
            await sleep(HEARTBEAT_MAX_MS / 5, signal);
        }
    }
}
