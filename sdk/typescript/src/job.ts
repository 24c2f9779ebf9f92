// One attempt at a job: the run of the user's handler.

import type { components } from "./schema.js";

const PROGRESS_MAX_BYTES = 128;
const ERROR_MAX_BYTES = 1_024;

/** A job that this worker has claimed. */
export interface Job {
    readonly id: number;
    readonly payload: string;
    readonly key: string | null;
    /** The number of this attempt, from 1. */
    readonly attempt: number;
    /** Grows with each claim, so that a resource can reject an earlier attempt. */
    readonly token: number;
    /** What earlier attempts have reported as their progress. */
    readonly lastProgress: string | null;
    /** Aborts when the worker has lost the job. What the handler then returns does not count. */
    readonly signal: AbortSignal;
    /** Reports progress with the next heartbeat. The text is cut to 128 bytes. */
    progress(text: string): void;
}

/** Executes a job. It returns the job's result, or throws to fail this attempt. */
export type JobHandler = (job: Job) => string | void | Promise<string | void>;

export class JobRun {
    /** Resolves when the handler has ended. */
    readonly ended: Promise<void>;
    outcome: { result: string } | { error: string } | undefined;
    /** The progress that the cluster has not recorded yet. */
    progress = "";
    readonly #lost = new AbortController();

    constructor(
        readonly claim: components["schemas"]["jobs.Claim"],
        lastProgress: string,
        handler: JobHandler,
    ) {
        this.ended = this.#run(handler, {
            ...claim,
            lastProgress: lastProgress || null,
            signal: this.#lost.signal,
            progress: (text) => void (this.progress = cut(text, PROGRESS_MAX_BYTES)),
        });
    }

    get isLost(): boolean {
        return this.#lost.signal.aborted;
    }

    /** Stops the handler. If that has ended, the reply to its report shows whether it still counts. */
    lose(why: string): void {
        if (!this.outcome) this.#lost.abort(new Error(`job ${this.claim.id} is lost: ${why}`));
    }

    fail(error: unknown): void {
        this.outcome = {
            error: cut(error instanceof Error ? error.message : String(error), ERROR_MAX_BYTES),
        };
    }

    async #run(handler: JobHandler, job: Job): Promise<void> {
        // The handler may close the client at once, so its worker must know this run first.
        await Promise.resolve();
        try {
            const result = (await handler(job)) ?? "";
            if (typeof result !== "string")
                throw new TypeError("the handler must return a string, or nothing");
            this.outcome = { result };
        } catch (error) {
            this.fail(error);
        }
    }
}

/** Cuts a text between two characters. */
function cut(text: string, bytes: number): string {
    return new TextDecoder().decode(new TextEncoder().encode(text).subarray(0, bytes), { stream: true });
}
