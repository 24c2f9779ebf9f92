// The three ways in which a call can fail.

import type { Json } from "./json.js";
import type { components } from "./schema.js";

/** The body of an error response. The client adds codes of its own, such as `unreachable`. */
export type Problem = Omit<components["schemas"]["Problem"], "code"> & { code: string };

const LASTING_CODES = ["wrong_cluster", "forbidden", "unauthenticated"];

/** A call has failed. The subclass says whether it may have changed something. */
export abstract class QuorateError extends Error {
    /** The kind of the problem, such as `refused`, `no_primary` or `unreachable`. */
    readonly code: string;
    /** The HTTP status, or 0 if no server has answered. */
    readonly status: number;
    /** The server's whole answer. Its `outcome` covers all attempts. */
    readonly problem: Problem;

    /** @internal */
    constructor(problem: Problem, status = 0, options?: ErrorOptions) {
        super(problem.detail, options);
        this.code = problem.code;
        this.status = status;
        this.problem = problem;
    }

    /** Whether the call fails until the client gets another cluster, permission or token. */
    get isLasting(): boolean {
        return LASTING_CODES.includes(this.code);
    }
}

/** The cluster has refused the call. Nothing has changed. */
export class RefusedError extends QuorateError {
    override readonly name = "RefusedError";
    /** The service's reason, such as `out_of_bounds` or `fenced`. */
    readonly refusal: string | undefined = this.problem.refusal ?? undefined;
    /** The value that caused the refusal, if the service reports one. */
    readonly current = this.problem.current as Json | undefined;
    /** In an atomic batch: the position of the refused command, from 0, with its service and its name. */
    readonly index: number | undefined = this.problem.index ?? undefined;
    readonly service: string | undefined = this.problem.service ?? undefined;
    readonly command: string | undefined = this.problem.command ?? undefined;

    /** After the refusal `rate_limited`: the time until the bucket has enough tokens. */
    get retryAfterMs(): number | undefined {
        if (this.refusal !== "rate_limited") return undefined;
        return (this.current as { retry_after_ms: number }).retry_after_ms;
    }
}

/** The cluster did not serve the call in time. Nothing has changed, so it is safe to repeat. */
export class NotAppliedError extends QuorateError {
    override readonly name = "NotAppliedError";
}

/** The command was applied once or not at all. Read the state before you repeat it. */
export class OutcomeUnknownError extends QuorateError {
    override readonly name = "OutcomeUnknownError";
}

/** Makes `instanceof` hold for the errors of every copy of the package, such as ESM beside CommonJS. */
export function shareAcrossCopies(classes: Record<string, { prototype: Error }>): void {
    for (const [name, shared] of Object.entries(classes)) {
        const brand = Symbol.for(`quorate.${name}`);
        Object.defineProperty(shared.prototype, brand, { value: true });
        Object.defineProperty(shared, Symbol.hasInstance, {
            // A user's subclass inherits this method.
            value(this: unknown, error: unknown): boolean {
                return this === shared
                    ? brand in Object(error)
                    : Function.prototype[Symbol.hasInstance].call(this, error);
            },
        });
    }
}

shareAcrossCopies({ QuorateError, RefusedError, NotAppliedError, OutcomeUnknownError });

/** Hides a token in a text from the user, such as one that was given in place of a path. */
export function redact(text: string): string {
    return text.replace(/\bq1\.[\w.-]{20,}/g, "q1.[redacted]");
}

export function isRefusal(error: unknown, refusal: string): error is RefusedError {
    return error instanceof RefusedError && error.refusal === refusal;
}

/** A refusal that the client can give in the cluster's place. */
export function refused(refusal: string, detail: string): RefusedError {
    return new RefusedError({ code: "refused", refusal, detail, outcome: "not_applied" }, 409);
}

export function notApplied(code: string, detail: string): NotAppliedError {
    return new NotAppliedError({ code, detail, outcome: "not_applied" });
}

export function closed(): NotAppliedError {
    return notApplied("closed", "the client is closed; create a new one");
}

/** The error of a command whose effect, if it had one, ends by itself. */
export function withoutEffect({ problem, status }: OutcomeUnknownError): NotAppliedError {
    return new NotAppliedError({ ...problem, outcome: "not_applied" }, status);
}

/** Catches the failure of a request that is only a courtesy. Bugs still surface. */
export function ignoreFailure(error: unknown): undefined {
    if (!(error instanceof QuorateError)) throw error;
}
