// One attempt at a job: the run of the user's handler.

import { type BatchCommand, toItem } from "./atomic.js";
import { shareAcrossCopies } from "./errors.js";
import { parseJson, toJson } from "./json.js";
import { Writes } from "./pipeline.js";
import type { components } from "./schema.js";
import { duration } from "./time.js";

const PROGRESS_MAX_BYTES = 128;
/** Ends a progress text that was too long. */
const CUT = " [truncated]";
const ERROR_MAX_BYTES = 1_024;
const TRACEBACK_MAX_BYTES = 16 << 10;
const CAUSES_MAX = 8;
const RESULT_MAX_BYTES = 64 << 10;
/** Begins the text that completes a job whose result cannot be stored. Servers answer a read with the rest. */
export const PLACEHOLDER = "\0quorate: result not stored: ";

/** A job that this worker has claimed. */
export interface Job {
    readonly id: number;
    readonly payload: string;
    readonly key: string | null;
    /** The number of this attempt, from 1. */
    readonly attempt: number;
    /** Grows with each claim, so that a resource can reject an earlier attempt. */
    readonly token: number;
    /** The token, for `client.fenced`. */
    readonly fence: number;
    /** What earlier attempts have reported as their progress, unless it was too long. */
    readonly lastProgress: string | null;
    /** Aborts when the job is lost or has timed out. If the handler has read this, its result then does not count. */
    readonly signal: AbortSignal;
    /** Reports progress with the next heartbeat. No attempt resumes from a text of over 128 bytes. */
    progress(text: string): void;
    /**
     * Attaches commands to the completion. They are applied exactly once, when the job becomes done. If one
     * is refused, none is applied, and this attempt fails.
     */
    onComplete(...commands: BatchCommand[]): void;
}

/** What a handler gets. */
export interface RunningJob extends Job {
    /** The time for which a schedule has submitted the job, the same in every attempt. Otherwise `null`. */
    readonly slot: Date | null;
    /** How often the job has postponed itself. */
    readonly postponements: number;
    /** Like `onComplete`, with the methods of a pipeline. */
    readonly completion: Writes;
    /** Returns the payload, parsed as JSON. An empty one is `null`. `T` is your claim; nothing checks it. */
    json<T = unknown>(): T;
    /** When the handler ends, the job returns to its queue for `delayMs`, and this attempt does not count. */
    postpone(delayMs: number): void;
}

/** Like `JobHandler`. A result that is no string is stored as JSON. */
export type Handler = (job: RunningJob) => unknown;

/** Executes a job. It returns the job's result, up to 64 KiB of text, or throws to fail this attempt. */
export type JobHandler = (job: Job) => string | void | Promise<string | void>;

/** A handler throws this if another attempt cannot succeed. The job becomes a dead letter at once. */
export class FinalError extends Error {
    override readonly name: string = "FinalError";
}

shareAcrossCopies({ FinalError });

export type OnFailure = (error: unknown, job: Job) => void;

/** A job as the cluster hands it out. */
export type Claim = components["schemas"]["queues.TakenJob"] & {
    details?: components["schemas"]["queues.JobDetails"] | undefined;
};

/** Why an attempt has failed, in the fields of the command `fail`. */
export type Failure = { error: string; traceback?: string; last?: boolean; still_running?: boolean };
export type Outcome = { result: string } | Failure | { delay_ms: number };

export class JobRun {
    /** Resolves when the handler has ended. */
    readonly ended: Promise<Outcome>;
    hasEnded = false;
    progress = "";
    /** When the job was taken from its handler for good, on the clock of `performance.now()`. */
    lostAt: number | undefined;
    /** Why the job was taken from its handler, if it was. */
    loss: Error | undefined;
    readonly completion = new Writes();
    readonly #job: RunningJob;
    readonly #onFailure: OnFailure;
    /** Set once the handler has read its signal, so that it may have left its work unfinished. */
    #listener: AbortController | undefined;
    #postponedMs: number | undefined;

    /** `isLeased` says whether the worker's lease certainly lasts. */
    constructor(
        readonly claim: Claim,
        readonly isLeased: () => boolean,
        handler: Handler,
        onFailure: OnFailure,
    ) {
        const { id, payload, key, attempt, token, details } = claim;
        const listen = () => {
            this.#listener ??= new AbortController();
            this.checkLease();
            if (this.loss) this.#listener.abort(this.loss);
            return this.#listener.signal;
        };
        this.#onFailure = onFailure;
        this.#job = {
            id,
            payload,
            key,
            attempt,
            token,
            fence: token,
            lastProgress: claim.progress && !claim.progress.endsWith(CUT) ? claim.progress : null,
            slot: typeof details?.slot_ms === "number" ? new Date(details.slot_ms) : null,
            postponements: details?.postponements ?? 0,
            completion: this.completion,
            get signal() {
                return listen();
            },
            json: <T>() => parseJson(payload || "null") as T,
            progress: (text) => void (this.progress = fitProgress(text)),
            postpone: (delayMs) => {
                this.completion.checkOpen();
                // JSON has no infinity. The cluster refuses any delay that is too long.
                this.#postponedMs = Math.min(Math.ceil(duration("delayMs", delayMs)), Number.MAX_VALUE);
            },
            onComplete: (...commands) => {
                this.completion.checkOpen();
                this.completion.items.push(...commands.map(toItem));
            },
        };
        this.ended = this.#run(handler);
    }

    /** Stops a handler that listens, if the lease may have ended. For any other, the cluster decides. */
    checkLease(): void {
        if (this.#listener && !this.isLeased()) this.lose("its lease could not be renewed");
    }

    /** Stops the handler. If that has ended, the reply to its report shows whether it still counts. */
    lose(why: string): void {
        if (!this.hasEnded) this.abort(why);
    }

    abort(why: string): void {
        this.lostAt ??= performance.now();
        this.loss ??= new Error(`job ${this.claim.id} is lost: ${why}`);
        this.#listener?.abort(this.loss);
    }

    /** Passes an error to the program, and describes it for the cluster. */
    fail(error: unknown): Failure {
        // An exception of the callback is the program's own, and must not disturb this run.
        if (!this.loss || error !== this.loss) queueMicrotask(() => this.#onFailure(error, this.#job));
        try {
            const message = (error as Partial<Error> | null)?.message;
            return {
                error: cut(typeof message === "string" ? message : toText(error), ERROR_MAX_BYTES),
                traceback: cut(traceback(error), TRACEBACK_MAX_BYTES),
                last: error instanceof FinalError,
            };
        } catch {
            // Its getters have thrown.
            return { error: "[no message]" };
        }
    }

    async #run(handler: Handler): Promise<Outcome> {
        // The handler may close the client at once, so its worker must know this run first.
        await Promise.resolve();
        let outcome: Outcome;
        try {
            outcome = { result: storable(await handler(this.#job)) };
        } catch (error) {
            outcome = this.fail(error);
        }
        this.hasEnded = true;
        this.completion.closed = `cannot attach commands to job ${this.claim.id}: its handler has ended`;
        return this.#postponedMs === undefined ? outcome : { delay_ms: this.#postponedMs };
    }
}

/** The stacks of an error and of its causes. */
function traceback(error: unknown): string {
    const stacks: string[] = [];
    let next = error as Partial<Error> | null | undefined;
    for (
        ;
        next !== undefined && next !== null && stacks.length < CAUSES_MAX;
        next = next.cause as typeof next
    )
        stacks.push(typeof next.stack === "string" ? next.stack : toText(next));
    return stacks.join("\nCaused by: ");
}

/** Plain JavaScript can throw anything. */
function toText(thrown: unknown): string {
    try {
        return exactText(thrown);
    } catch {
        return `[not serializable: ${typeof thrown}]`;
    }
}

/** Returns the exact text of a result, or else a placeholder. The work has succeeded, so this never throws. */
function storable(result: unknown): string {
    let text;
    try {
        text = exactText(result);
    } catch {
        return PLACEHOLDER + (isBinary(result) ? "it is not UTF-8" : "it cannot be written as JSON");
    }
    const kept = cut(text, RESULT_MAX_BYTES);
    if (kept.length < text.length) return `${PLACEHOLDER}it is longer than ${RESULT_MAX_BYTES} bytes`;
    return kept === text ? text : `${PLACEHOLDER}it is not UTF-8`;
}

function exactText(value: unknown): string {
    if (value === undefined || value === null) return "";
    if (typeof value === "string") return value;
    if (isBinary(value)) return new TextDecoder("utf-8", { ignoreBOM: true, fatal: true }).decode(value);
    return toJson(value);
}

/** JSON would turn these into `{}`, or into an object of numbers. */
function isBinary(value: unknown): value is Uint8Array {
    return ArrayBuffer.isView(value) || value instanceof ArrayBuffer;
}

function fitProgress(text: string): string {
    const kept = cut(text, PROGRESS_MAX_BYTES);
    return kept.length === text.length ? kept : cut(kept, PROGRESS_MAX_BYTES - CUT.length) + CUT;
}

/** Cuts a text between two characters. A lone surrogate becomes U+FFFD. */
function cut(text: string, bytes: number): string {
    if (text === "") return text;
    const encoded = new TextEncoder().encode(text.slice(0, bytes));
    return new TextDecoder("utf-8", { ignoreBOM: true }).decode(encoded.subarray(0, bytes), { stream: true });
}
