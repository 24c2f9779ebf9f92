import type { Caller, CallOptions, ReadOptions } from "./connection.js";
import { type Endings, guardResult, type JobRecord, type WaitOptions } from "./endings.js";
import type { Params } from "./http.js";
import type { Handler } from "./job.js";
import { checkOptions } from "./options.js";
import type { components, Replies } from "./schema.js";
import type { WorkOptions } from "./worker.js";
import { checkName, exact, type JobOptions, jobWrite, type Submitted, submitted } from "./writes.js";

export interface SubmitOptions extends CallOptions, JobOptions {}

/** It needs either `cron` or `everyMs`. */
export interface ScheduleOptions extends SubmitOptions {
    /** An expression with five fields, such as `0 3 * * *`. */
    cron?: string | undefined;
    /** The IANA time zone of `cron`. By default, UTC. */
    tz?: string | undefined;
    /** An interval of at least 1 s. */
    everyMs?: number | undefined;
}

/** A schedule and its state. The fields are the HTTP API's. */
export type ScheduleRecord = components["schemas"]["schedules.ScheduleRow"];

/** A job without its payload. The fields are the HTTP API's. */
export type DeadLetter = Replies["jobs_list"]["jobs"][number];

export interface RateOptions extends CallOptions {
    /** The period of the rate. By default, a second. */
    perMs?: number | undefined;
    /** Changes the limit for the jobs of each key, instead of that for the whole queue. */
    perKey?: boolean | undefined;
}

type Work = (handler: Handler, options: WorkOptions) => Promise<void>;

/** A queue of jobs. A job may run more than once, but only one completion counts. */
export class Queue {
    readonly name: string;
    readonly #client: Caller;
    readonly #endings: Endings;
    readonly #work: Work;

    /** @internal */
    constructor(client: Caller, name: string, endings: Endings, work: Work) {
        this.name = checkName("queue", name);
        this.#client = client;
        this.#endings = endings;
        this.#work = work;
    }

    /** Adds a job, and returns its id. A payload that is no string is sent as JSON. */
    async submit(payload: unknown, options?: SubmitOptions): Promise<number> {
        return (await this.enqueue(payload, options)).id;
    }

    /** Like `submit`, and also says whether this call has created the job. */
    async enqueue(payload: unknown, options: SubmitOptions = {}): Promise<Submitted> {
        const [write, call] = jobWrite(this.name, payload, options);
        return submitted(await this.#client.call<Replies["queues_submit"]>(...write, call));
    }

    /** Lets the cluster submit a job for each slot. It replaces the schedule with this name, so it is safe to repeat. */
    async schedule(name: string, payload: unknown, options: ScheduleOptions): Promise<void> {
        if (options.atMostOnce) throw new TypeError("the jobs of a schedule cannot have atMostOnce");
        const [[, , job], { cron, tz, everyMs: every_ms, ...call }] = jobWrite(this.name, payload, options);
        await this.#client.call(
            "quorate-schedules",
            "add",
            { name, timing: { cron, tz, every_ms }, job },
            call,
        );
    }

    /** Removes a schedule of this queue. It must exist. */
    async unschedule(name: string, options?: CallOptions): Promise<void> {
        await this.#client.call("quorate-schedules", "remove", { name, queue: this.name }, options);
    }

    /** Submits the job of a schedule now, even if that is paused, and returns its id. */
    async runSchedule(name: string, options?: CallOptions): Promise<number> {
        const fields = { name, queue: this.name };
        return (await this.#client.call<{ job: number }>("quorate-schedules", "run", fields, options)).job;
    }

    /** Returns the schedules of this queue, ordered by name. */
    async schedules(options?: ReadOptions): Promise<ScheduleRecord[]> {
        const rows: ScheduleRecord[] = [];
        let after: string | undefined;
        do {
            const params = { queue: this.name, after };
            const page = await this.#client.query<Replies["schedules_list"]>(
                "quorate-schedules",
                "list",
                params,
                options,
            );
            rows.push(...page.schedules);
            after = page.next ?? undefined;
        } while (after !== undefined);
        return rows;
    }

    /** Stops the start of jobs. Those that run can finish, and the queue still accepts new ones. */
    async pause(options?: CallOptions): Promise<void> {
        await this.#client.call("quorate-queues", "pause", { queue: this.name }, options);
    }

    async resume(options?: CallOptions): Promise<void> {
        await this.#client.call("quorate-queues", "resume", { queue: this.name }, options);
    }

    /** Spreads `rate` attempts evenly over each period. `null` removes the limit. */
    async limit(rate: number | null, { perMs = 1_000, perKey, ...call }: RateOptions = {}): Promise<void> {
        const limit = rate === null ? null : { rate, per_ms: perMs };
        await this.#client.call(
            "quorate-queues",
            "limit",
            exact({ queue: this.name, limit, per_key: perKey }),
            call,
        );
    }

    /** Returns the dead letters of this queue, ordered by id. */
    async dead(options?: ReadOptions): Promise<DeadLetter[]> {
        const rows: DeadLetter[] = [];
        for (let after: number | null = 0; after !== null;) {
            const params: Params = { queue: this.name, state: "dead", after };
            const page = await this.#client.query<Replies["jobs_list"]>("jobs", "list", params, options);
            rows.push(...page.jobs);
            after = page.next;
        }
        return rows;
    }

    async job(id: number, options?: ReadOptions): Promise<JobRecord> {
        return guardResult(await this.#client.query("jobs", "result", { id }, options));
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

    /** Runs `handler` for each job, until the worker is stopped. It outlasts an outage. */
    async work(handler: Handler, options: WorkOptions = {}): Promise<void> {
        // Otherwise, the worker would fail every job of the queue.
        if (typeof handler !== "function") throw new TypeError("the handler must be a function");
        checkOptions(options, [
            "name",
            "concurrency",
            "leaseMs",
            "jobTimeoutMs",
            "untilEmpty",
            "signal",
            "stopOn",
            "onError",
            "onFailure",
        ]);
        await this.#work(handler, options);
    }
}
