import type { Caller, CallOptions, ReadOptions } from "./connection.js";
import type { Endings, JobRecord, WaitOptions } from "./endings.js";
import type { JobHandler } from "./job.js";
import { checkOptions } from "./options.js";
import type { Replies } from "./schema.js";
import type { WorkOptions } from "./worker.js";

export interface SubmitOptions extends CallOptions {
    /** Jobs with the same key run in order, one at a time. */
    key?: string | undefined;
    /** From 0 to 9. Jobs with a higher one run first. */
    priority?: number | undefined;
    delayMs?: number | undefined;
    /** The number of failed attempts after which the job is a dead letter. */
    attempts?: number | undefined;
    /** The pause after the first failed attempt. It doubles with each further one. */
    backoffMs?: number | undefined;
    /** While the queue remembers this key, a repeat adds no job, and returns the id of the first. */
    unique?: string | undefined;
    /** How long it remembers `unique`. By default, for 24 h, and at least until the job has ended. */
    uniqueForMs?: number | undefined;
}

type Work = (handler: JobHandler, options: WorkOptions) => Promise<void>;

/** A queue of jobs. A job may run more than once, but only one completion counts. */
export class Queue {
    readonly name: string;
    readonly #client: Caller;
    readonly #endings: Endings;
    readonly #work: Work;

    /** @internal */
    constructor(client: Caller, name: string, endings: Endings, work: Work) {
        // Without a name, the cluster would use the queue `default`.
        if (typeof name !== "string") throw new TypeError("the name of a queue must be a string");
        this.name = name;
        this.#client = client;
        this.#endings = endings;
        this.#work = work;
    }

    /** Adds a job, and returns its id. */
    async submit(payload: string, options: SubmitOptions = {}): Promise<number> {
        const { key, priority, attempts, delayMs: delay_ms, backoffMs: backoff_ms, ...others } = options;
        const { unique, uniqueForMs: unique_for_ms, ...call } = others;
        if (unique === undefined && unique_for_ms !== undefined)
            throw new TypeError("uniqueForMs needs unique");
        const job = { queue: this.name, payload, key, priority, attempts, delay_ms, backoff_ms };
        const service = unique === undefined ? "jobs" : "quorate-queues";
        const fields = { ...job, unique, unique_for_ms };
        return (
            await this.#client.call<Replies["jobs_submit" | "queues_submit"]>(service, "submit", fields, call)
        ).id;
    }

    /** Stops the start of jobs. Those that run can finish, and the queue still accepts new ones. */
    async pause(options?: CallOptions): Promise<void> {
        await this.#client.call("quorate-queues", "pause", { queue: this.name }, options);
    }

    async resume(options?: CallOptions): Promise<void> {
        await this.#client.call("quorate-queues", "resume", { queue: this.name }, options);
    }

    job(id: number, options?: ReadOptions): Promise<JobRecord> {
        return this.#client.query("jobs", "result", { id }, options);
    }

    /** Waits until a job is done, cancelled or a dead letter, also through an outage. See its `state`. */
    wait(id: number, options: WaitOptions = {}): Promise<JobRecord> {
        checkOptions(options, ["waitMs", "signal"]);
        return this.#endings.wait(id, options);
    }

    /** Cancels a job that has not ended, or a dead letter. */
    async cancel(id: number, options?: CallOptions): Promise<void> {
        await this.#client.call("jobs", "cancel", { id }, options);
    }

    /** Returns a dead letter or a cancelled job to the queue. */
    async retry(id: number, options?: CallOptions): Promise<void> {
        await this.#client.call("jobs", "retry", { id }, options);
    }

    /** Runs `handler` for one job after another, until the worker is stopped. It outlasts an outage. */
    async work(handler: JobHandler, options: WorkOptions = {}): Promise<void> {
        // Otherwise, the worker would fail every job of the queue.
        if (typeof handler !== "function") throw new TypeError("the handler must be a function");
        checkOptions(options, ["name", "leaseMs", "untilEmpty", "signal", "onError", "onFailure"]);
        await this.#work(handler, options);
    }
}
