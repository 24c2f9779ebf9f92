// The requests for jobs. A failed job is a dead letter: it has used up its attempts.

import type { Int } from "quorate";
import type { components, Replies } from "quorate/schema";

import { command, hasCode, query } from "../../client";
import { PAGE_ROWS, type Range } from "../../ui/Listing";

/** The API's limit for a list. The client also has at most this many commands in flight. */
const CHUNK = 1_000;
/** A page of matches searches at most this many chunks, which bounds the traffic of a poll. */
const CHUNKS_PER_PAGE = 5;
/** The refusals that mean that a job has changed since the page showed it. */
const DEALT_WITH = ["conflict", "unknown_job"];

export type Queue = Replies["jobs_queues"]["queues"][number];
export type Job = components["schemas"]["jobs.JobRow"];

/** A job as the user has seen it. Each attempt has another token. */
export type Seen = Pick<Job, "queue" | "id" | "state" | "token">;

export type State = Job["state"];

/** What the page calls the jobs in each state. */
export const STATES: Record<State, string> = {
    dead: "failed",
    running: "running",
    ready: "ready",
    waiting: "waiting",
    delayed: "delayed",
    done: "done",
    cancelled: "cancelled",
};

export interface Search {
    queue: string;
    state: State;
    /** A text that the job's id, key, worker or error must contain, in any case. */
    filter: string;
}

export function listQueues(range: Range, signal: AbortSignal) {
    return query<{ queues: Queue[]; next: string | null }>("jobs", "queues", range, signal);
}

/** Reads up to `limit` jobs, and returns those that match. */
async function search(
    { queue, state, filter }: Search,
    after: Int | undefined,
    limit: number,
    signal: AbortSignal,
) {
    const fields = { queue, state, after, limit };
    const page = await query<{ jobs: Job[]; next: Int | null }>("jobs", "list", fields, signal);
    const wanted = filter.toLowerCase();
    const matches = ({ id, key, worker, error }: Job) =>
        [String(id), key, worker, error].some((text) => text?.toLowerCase().includes(wanted));
    return { ...page, jobs: page.jobs.filter(matches) };
}

/** A page of matches. It can be short, or empty, although another page follows. */
export async function listJobs(wanted: Search, after: Int | undefined, signal: AbortSignal) {
    const limit = wanted.filter ? CHUNK : PAGE_ROWS;
    let page = await search(wanted, after, limit, signal);
    for (
        let chunks = 1;
        chunks < CHUNKS_PER_PAGE && page.next !== null && page.jobs.length < PAGE_ROWS;
        chunks++
    ) {
        const more = await search(wanted, page.next, limit, signal);
        page = { ...more, jobs: [...page.jobs, ...more.jobs] };
    }
    const jobs = page.jobs.slice(0, PAGE_ROWS);
    return { ...page, jobs, next: jobs.length < page.jobs.length ? jobs.at(-1)?.id : page.next };
}

export function seen({ queue, id, state, token }: Seen): Seen {
    return { queue, id, state, token };
}

/** The matches on all pages. */
export async function findAll(wanted: Search, signal: AbortSignal): Promise<Seen[]> {
    const jobs: Seen[] = [];
    for (let after: Int | null = 0; after !== null;) {
        const page: { jobs: Job[]; next: Int | null } = await search(wanted, after, CHUNK, signal);
        jobs.push(...page.jobs.map(seen));
        after = page.next;
    }
    return jobs;
}

export type Verb = "retry" | "cancel";

export interface Progress {
    changed: number;
    /** The jobs that somebody else has dealt with. */
    skipped: number;
}

/**
 * Retries or cancels the jobs that `from` does not cover yet, and reports after each batch. The cluster
 * refuses each job that has changed. If all have, this fails.
 */
export async function changeAll(
    verb: Verb,
    jobs: Seen[],
    from: Progress,
    report: (progress: Progress) => void,
) {
    let { changed, skipped } = from;
    for (let start = changed + skipped; start < jobs.length; start += CHUNK) {
        // The client sends these commands as a batch.
        const results = await Promise.allSettled(
            jobs.slice(start, start + CHUNK).map((job) => command("quorate-queues", verb, job)),
        );
        for (const result of results) {
            if (result.status === "fulfilled") changed++;
            else if (DEALT_WITH.some((refusal) => hasCode(result.reason, refusal))) skipped++;
            else throw result.reason;
        }
        if (changed > 0) report({ changed, skipped });
    }
    if (changed === 0) {
        const subject = jobs.length === 1 ? "the job has" : "all these jobs have";
        throw new Error(
            `Conflict: ${subject} changed meanwhile, so nothing was done. Close this, and look again.`,
        );
    }
}
