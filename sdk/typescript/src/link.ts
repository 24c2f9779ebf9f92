// The commands of one member of a queue.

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

    constructor(post: Post, member: number) {
        this.#post = post;
        this.#member = member;
    }

    /** With `followsCompletions`, it shares their request and their commit. */
    take(count: number, followsCompletions: boolean): Promise<Taken> {
        return this.#command("quorate-queues", "take", { ...this.#own, count }, !followsCompletions);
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
    renew(
        jobs: readonly JobRun[],
        dropped: readonly JobRun[],
        takesJobs: boolean,
        last?: true,
    ): Promise<Renewed> {
        const heartbeat = this.heartbeat(jobs, takesJobs);
        const progress = [...jobs, ...dropped].flatMap(({ claim, progress: text }) =>
            text ? [{ token: claim.token, text }] : [],
        );
        return this.#command("quorate-queues", "renew", { ...heartbeat, progress, last }, true);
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

    fail(job: JobRun, failure: Failure): Promise<void> {
        return this.#command("quorate-queues", "fail", { ...this.#attempt(job), ...failure });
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
}
