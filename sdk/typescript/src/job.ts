// One attempt at a job: the run of the user's handler.

import { type BatchCommand, toItem } from "./atomic.js";
import { shareAcrossCopies } from "./errors.js";
import { toJson } from "./json.js";
import type { components } from "./schema.js";

const PROGRESS_MAX_BYTES = 128;
const ERROR_MAX_BYTES = 1_024;
const RESULT_MAX_BYTES = 64 << 10;
/** Ends a result that was cut. */
export const TRUNCATED = "\n[truncated]";

/** A job that this worker has claimed. */
export interface Job {
    readonly id: number;
    readonly payload: string;
    readonly key: string | null;
    /** The number of this attempt, from 1. */
    readonly attempt: number;
    /** Grows with each claim, so that a resource can reject an earlier attempt. */
    readonly token: number;
    /** The token, for `client.fenced`. It is `null` if the job was claimed before cluster version 4. */
    readonly fence: number | null;
    /** What earlier attempts have reported as their progress. */
    readonly lastProgress: string | null;
    /** Aborts when the worker has lost the job. What the handler then returns does not count. */
    readonly signal: AbortSignal;
    /** Reports progress with the next heartbeat. The text is cut to 128 bytes. */
    progress(text: string): void;
    /**
     * Attaches commands to the completion. They are applied exactly once, when the job becomes done. If one
     * is refused, none is applied, and this attempt fails.
     */
    onComplete(...commands: BatchCommand[]): void;
}

/** Executes a job. It returns the job's result, which is cut to 64 KiB, or throws to fail this attempt. */
export type JobHandler = (job: Job) => string | void | Promise<string | void>;

/** A handler throws this if another attempt cannot succeed. The job becomes a dead letter at once. */
export class FinalError extends Error {
    override readonly name: string = "FinalError";
}

shareAcrossCopies({ FinalError });

export type OnFailure = (error: unknown, job: Job) => void;

export class JobRun {
    /** Resolves when the handler has ended. */
    readonly ended: Promise<void>;
    outcome: { result: string } | { error: string; last: true | undefined } | undefined;
    /** The progress that the cluster has not recorded yet. */
    progress = "";
    /** The commands that the handler has attached to the completion, as JSON. */
    readonly attached: string[] = [];
    readonly #job: Job;
    readonly #onFailure: OnFailure;
    readonly #lost = new AbortController();

    constructor(
        readonly claim: components["schemas"]["jobs.Claim"],
        status: { progress: string; fence?: boolean },
        handler: JobHandler,
        onFailure: OnFailure,
    ) {
        this.#onFailure = onFailure;
        this.#job = {
            ...claim,
            fence: status.fence ? claim.token : null,
            lastProgress: status.progress || null,
            signal: this.#lost.signal,
            progress: (text) => void (this.progress = cut(text, PROGRESS_MAX_BYTES)),
            onComplete: (...commands) => {
                if (this.outcome)
                    throw new Error(`cannot attach commands to job ${claim.id}: its handler has ended`);
                this.attached.push(...commands.map(toItem));
            },
        };
        this.ended = this.#run(handler);
    }

    get isLost(): boolean {
        return this.#lost.signal.aborted;
    }

    /** Stops the handler. If that has ended, the reply to its report shows whether it still counts. */
    lose(why: string): void {
        if (!this.outcome) this.#lost.abort(new Error(`job ${this.claim.id} is lost: ${why}`));
    }

    fail(error: unknown): void {
        const message = (error as Partial<Error> | null)?.message;
        this.outcome = {
            error: cut(typeof message === "string" ? message : toText(error), ERROR_MAX_BYTES),
            last: error instanceof FinalError || undefined,
        };
        // An exception of the callback is the program's own, and must not disturb this run.
        if (!this.isLost || error !== this.#lost.signal.reason)
            queueMicrotask(() => this.#onFailure(error, this.#job));
    }

    async #run(handler: JobHandler): Promise<void> {
        // The handler may close the client at once, so its worker must know this run first.
        await Promise.resolve();
        try {
            this.outcome = { result: fit(toText(await handler(this.#job))) };
        } catch (error) {
            this.fail(error);
        }
    }
}

/** Plain JavaScript can return anything. The work has succeeded, so this never throws. */
function toText(result: unknown): string {
    if (result === undefined || result === null) return "";
    if (typeof result === "string") return result;
    if (result instanceof Uint8Array) return decoder().decode(result.subarray(0, RESULT_MAX_BYTES + 1));
    try {
        return toJson(result);
    } catch {
        return `[not serializable: ${typeof result}]`;
    }
}

function fit(result: string): string {
    const kept = cut(result, RESULT_MAX_BYTES);
    return kept.length === result.length ? kept : cut(kept, RESULT_MAX_BYTES - TRUNCATED.length) + TRUNCATED;
}

/** Cuts a text between two characters. A lone surrogate becomes U+FFFD. */
function cut(text: string, bytes: number): string {
    const encoded = new TextEncoder().encode(text.slice(0, bytes));
    return decoder().decode(encoded.subarray(0, bytes), { stream: true });
}

/** A decoder that keeps a byte order mark. */
function decoder() {
    return new TextDecoder("utf-8", { ignoreBOM: true });
}
