// The result of one attempt at one server, and what it means for the request.

import type { Problem } from "./errors.js";

export type Attempt<T> = { kind: "reply"; value: T } | Failure;

export interface Failure {
    kind:
        | "refused" // Every server would refuse the request.
        | "session" // The session cannot tell whether the command was applied.
        | "busy" // The server cannot serve the request now.
        | "foreign" // The address belongs to another cluster, or to another program.
        | "untrusted" // TLS has failed.
        | "broken" // The connection has failed.
        | "hung"; // There was no answer in time.
    /** The HTTP status, or 0 without a response. */
    status: number;
    problem: Problem;
    mayBeApplied: boolean;
}

const SESSION_CODES = ["session_expired", "sequence_acked", "sequence_reused"];
const FOREIGN_CODES = ["wrong_cluster", "wrong_host", "peer_port", "not_a_server", "tls_required"];

/** Classifies an error response. */
export function judge(status: number, problem: Problem): Failure {
    const mayBeApplied = problem.outcome ? problem.outcome === "unknown" : status >= 500 || status === 408;
    return { kind: kindOf(status, problem), status, problem, mayBeApplied };
}

function kindOf(status: number, { code, refusal }: Problem): Failure["kind"] {
    if (refusal || code === "panicked") return "refused";
    if (SESSION_CODES.includes(code)) return "session";
    if (FOREIGN_CODES.includes(code)) return "foreign";
    return status >= 500 || [408, 421, 429].includes(status) ? "busy" : "refused";
}

/** An attempt without a response. */
export function silence(kind: "broken" | "hung", server: string, cause: string, wasSent: boolean): Failure {
    const detail = `${server} does not answer (${cause}); check the address, and that the cluster runs`;
    return { kind, status: 0, problem: { code: "unreachable", detail }, mayBeApplied: wasSent };
}

/** A response that is not from Quorate. With a status of 500 or more, it may be from a proxy. */
export function stranger(server: string, status: number): Failure {
    const detail = `${server} answered with the status ${status}, but not as Quorate does; check the address`;
    const isTemporary = status >= 500 || status === 408 || status === 429;
    const failure = judge(status, { code: isTemporary ? "failed" : "not_a_server", detail });
    return status < 300 ? { ...failure, mayBeApplied: true } : failure;
}
