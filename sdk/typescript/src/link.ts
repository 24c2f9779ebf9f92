// The commands of one member of a queue. Before cluster version 5, they become those of a member with one job.

import { toItem } from "./atomic.js";
import type { Heartbeat } from "./briefs.js";
import type { Connection } from "./connection.js";
import { isRefusal, RefusedError } from "./errors.js";
import type { Claim, Failure, JobRun } from "./job.js";
import type { Fields } from "./json.js";
import type { components, Replies } from "./schema.js";

const CLIENT_REFUSALS = ["wrong_cluster", "unauthenticated", "too_many_sessions"];

export type Standing = components["schemas"]["jobs.Standing"];
type Taken = Omit<Replies["queues_take"], "jobs" | "revision"> & { jobs: Claim[] };
type Renewed = Omit<Replies["queues_renew"], "revision">;

export interface Post {
    connection: Connection;
    fences: readonly number[];
    queue: string;
    leaseMs: number;
}

/** Whether the cluster has refused one request, and may still serve the others of this client. */
export function isOfRequest(error: unknown): error is RefusedError {
    return error instanceof RefusedError && !CLIENT_REFUSALS.includes(error.refusal ?? error.code);
}

export class Link {
    /** The member has received all its jobs up to this token. */
    after = 0;
    readonly #post: Post;
    readonly #member: number;
    /** Whether the cluster has `take` and `renew`. Its first answer decides for the whole membership. */
    #hasTake: boolean | undefined;

    constructor(post: Post, member: number) {
        this.#post = post;
        this.#member = member;
    }

    /** Whether the member can hold only one job. */
    get isSingle(): boolean {
        return this.#hasTake === false;
    }

    async take(count: number): Promise<Taken> {
        const taken = await this.#send<Taken>("take", { ...this.#own, count });
        if (taken) return taken;
        const { job, standing } = await this.#command<Replies["jobs_claim"]>("jobs", "claim", {
            member: this.#member,
        });
        return { jobs: job ? await this.#withDetails(job) : [], after: 0, has_more: job !== null, standing };
    }

    /** The fields of a `renew` that lists these jobs. */
    heartbeat(jobs: readonly JobRun[], takesJobs: boolean): Heartbeat {
        const running = jobs.map(({ claim }) => claim.token);
        return { ...this.#own, running, takes_jobs: takesJobs };
    }

    /**
     * The member's other jobs return to the queue, those in `dropped` with their last progress. After the
     * `last` renewal, the end of the lease costs no attempts.
     */
    async renew(
        jobs: readonly JobRun[],
        dropped: readonly JobRun[],
        takesJobs: boolean,
        last?: true,
    ): Promise<Renewed> {
        const heartbeat = this.heartbeat(jobs, takesJobs);
        const progress = [...jobs, ...dropped].flatMap(({ claim, progress: text }) =>
            text ? [{ token: claim.token, text }] : [],
        );
        const renewed = await this.#send<Renewed>("renew", { ...heartbeat, progress, last });
        if (renewed) return renewed;
        const standing = await this.#renewSingle(jobs[0] ?? dropped[0]);
        return {
            lost: heartbeat.running.filter((token) => token !== standing.token),
            has_more: true,
            standing,
        };
    }

    /** `token` is that of any job that the worker has, or 0. */
    acknowledge({ epoch, phase }: Standing, token: number): Promise<Standing> {
        return this.#command("jobs", "acknowledge", { member: this.#member, epoch, phase, token }, true);
    }

    async complete({ claim: { id, token }, completion }: JobRun, result: string): Promise<void> {
        const complete = { id, token, result };
        if (completion.items.length === 0) return this.#command("jobs", "complete", complete);
        try {
            await this.#post.connection.atomic(
                [toItem({ jobs: { complete } }), ...completion.items],
                this.#options,
            );
        } catch (error) {
            // An earlier try has applied the batch, and its reply was lost.
            if (!isRefusal(error, "already_done") || error.index !== 0) throw error;
        }
    }

    async fail(job: JobRun, failure: Failure): Promise<void> {
        if (!this.isSingle)
            return this.#command("quorate-queues", "fail", { ...this.#attempt(job), ...failure });
        // The next attempt continues from the last progress.
        if (job.progress) await this.#renewSingle(job);
        const { id, token } = job.claim;
        await this.#command("jobs", "fail", { id, token, error: failure.error, last: failure.last });
    }

    async postpone(job: JobRun, delay_ms: number): Promise<void> {
        await this.#command("quorate-queues", "postpone", { ...this.#attempt(job), delay_ms });
    }

    leave(): Promise<void> {
        return this.#command("jobs", "leave", { member: this.#member });
    }

    /** Returns a link that can also give the jobs back after a lock is lost. */
    unfenced(): Link {
        const link = new Link({ ...this.#post, fences: [] }, this.#member);
        link.after = this.after;
        link.#hasTake = this.#hasTake;
        return link;
    }

    get #own() {
        return { queue: this.#post.queue, member: this.#member, after: this.after };
    }

    /** Half of the lease leaves time for a second try. */
    get #options() {
        const { connection, fences, leaseMs } = this.#post;
        return { fences, timeoutMs: Math.min(connection.timeoutMs, leaseMs / 2) };
    }

    #attempt({ claim: { id, token }, progress }: JobRun): Fields {
        return { queue: this.#post.queue, id, token, progress };
    }

    #command<T>(service: string, name: string, fields: Fields, urgent = false): Promise<T> {
        return this.#post.connection.command(service, name, fields, { ...this.#options, urgent });
    }

    /** Sends a command that keeps the lease. Returns `undefined` if the cluster does not have it. */
    async #send<T>(name: string, fields: Fields): Promise<T | undefined> {
        if (this.isSingle) return undefined;
        try {
            const reply = await this.#command<T>("quorate-queues", name, fields, true);
            this.#hasTake = true;
            return reply;
        } catch (error) {
            if (this.#hasTake || !isOfRequest(error) || error.code === "not_a_server") throw error;
            // The hook of an embedded server may also refuse a command that it does not know.
            const isUnknown = [400, 404].includes(error.status) || error.code === "refused";
            if (!error.problem.hook && (error.refusal || !isUnknown)) throw error;
            this.#hasTake = false;
            return undefined;
        }
    }

    #renewSingle(job: JobRun | undefined): Promise<Standing> {
        const fields = { member: this.#member, token: job?.claim.token ?? 0, progress: job?.progress };
        return this.#command("jobs", "heartbeat", fields, true);
    }

    /** Reads what the reply to a claim cannot carry. Returns no job if it is no longer this member's. */
    async #withDetails(claim: components["schemas"]["jobs.Claim"]): Promise<Claim[]> {
        try {
            const status = await this.#post.connection.query<Replies["jobs_status"]>("jobs", "status", {
                id: claim.id,
            });
            if (status.state !== "running" || status.token !== claim.token) return [];
            return [{ ...claim, progress: status.progress, fence: status.fence ?? false }];
        } catch (error) {
            if (!isOfRequest(error)) throw error;
            // An embedded server may forbid the query.
            return error.refusal ? [] : [{ ...claim, progress: "", fence: false }];
        }
    }
}
