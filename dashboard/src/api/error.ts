import type { Json } from "./json";

/** The body of an error response. */
export interface Problem {
    code: string;
    detail: string;
    outcome?: "not_applied" | "unknown";
    refusal?: string;
    current?: Json;
    primary?: string;
    retry_after_ms?: number;
}

/** The code of an error for which no server has answered. */
export const UNREACHABLE = "unreachable";

/** A failed request. `problem.outcome` covers all attempts, not only the last one. */
export class ApiError extends Error {
    constructor(
        /** The HTTP status, or 0 if there was no response. */
        readonly status: number,
        readonly problem: Problem,
    ) {
        super(problem.detail);
    }

    /** Whether the same request may succeed later, or at another server. */
    get isTransient(): boolean {
        const isElsewhere = this.status === 421 || this.problem.code === "wrong_cluster";
        return isElsewhere || [0, 429, 500, 502, 503, 504].includes(this.status);
    }

    withOutcome(outcome: Problem["outcome"]): ApiError {
        return new ApiError(this.status, { ...this.problem, outcome });
    }
}

/** Whether `error` is an error of the API with this code or refusal. */
export function hasCode(error: unknown, code: string): error is ApiError {
    return error instanceof ApiError && (error.problem.code === code || error.problem.refusal === code);
}
