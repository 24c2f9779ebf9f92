// Tries one server after another, until a request has its reply or its error.
//
// Invariant: a request that may have been applied is sent again only if that is safe.

import type { Attempt, Failure } from "./attempt.js";
import { notApplied, NotAppliedError, OutcomeUnknownError, RefusedError } from "./errors.js";
import type { Limit } from "./http.js";
import { type Servers, SERVERS_MAX } from "./servers.js";
import { msUntil, type Patience, sleep } from "./time.js";

/** The time limit of the first attempt. It doubles whenever a server does not answer in time. */
const ATTEMPT_MS = 1_000;
/** An attempt that had less time says nothing about its server. */
const FAIR_MS = 100;
/** The pause after each server has been tried. It doubles with each round. */
const BACKOFF_MS = { min: 15, max: 250 };

export interface Call<T> extends Patience {
    /** `none`: it changes nothing. `once`: a repetition counts once. `each`: each repetition counts. */
    effect: "none" | "once" | "each";
    attempt(server: string, limit: Limit): Promise<Attempt<T>>;
    /** Until when a server may take to answer, as for a long poll. Time limits begin only then. */
    slowUntil?: number;
    /** The only server to ask. It gets one attempt. */
    server?: string | undefined;
    /** With false, each server gets one attempt. */
    retry?: boolean | undefined;
}

/** How much a failure explains. A server's own words say more than another one's silence. */
function weight({ kind, status }: Failure): number {
    if (kind === "broken" || kind === "hung") return 0;
    return kind === "busy" && status !== 421 ? 2 : 1;
}

/** One request, with its state between attempts. */
export class Retries<T> {
    /** Whether an attempt has failed, so that the membership may have changed. */
    hasMoved = false;
    readonly #servers: Servers;
    readonly #call: Call<T>;
    #attemptMs = ATTEMPT_MS;
    #mayBeApplied = false;
    #failure: Failure | undefined;

    constructor(servers: Servers, call: Call<T>) {
        this.#servers = servers;
        this.#call = call;
    }

    async run(): Promise<T> {
        const { deadline, signal, server, retry = server === undefined } = this.#call;
        if (msUntil(deadline) === 0)
            throw notApplied("timeout", "the time limit ended before the call was sent");
        for (let backoffMs = BACKOFF_MS.min; ; backoffMs = Math.min(2 * backoffMs, BACKOFF_MS.max)) {
            const last = await this.#round();
            if (last.kind === "reply") return last.value;
            const failure = this.#failure ?? last;
            if (!retry) throw this.#error(failure);
            const pauseMs =
                Math.max(backoffMs, last.problem.retry_after_ms ?? 0) * (0.75 + Math.random() / 2);
            const leftMs = msUntil(deadline);
            await sleep(Math.min(pauseMs, leftMs), signal);
            this.#checkSignal();
            if (pauseMs >= leftMs) throw this.#error(failure);
        }
    }

    /** Tries each server once. Returns the last attempt, or throws if another round cannot help. */
    async #round(): Promise<Attempt<T>> {
        const [servers, call] = [this.#servers, this.#call];
        const tried: string[] = [];
        let [hasAnswer, hasHope] = [false, false];
        let foreign: Failure | undefined;
        for (let server = call.server ?? servers.first; ;) {
            const attempt = await this.#attempt(server);
            if (attempt.kind === "reply") return attempt;
            tried.push(server);
            if (attempt.kind === "foreign") foreign = attempt;
            hasAnswer ||= attempt.kind === "busy";
            hasHope ||=
                attempt.kind !== "foreign" && attempt.kind !== "untrusted" && !servers.isWitness(server);
            // Another server would pass the request to the same primary. It may have room for a long poll.
            const stays = attempt.problem.code === "overloaded" && call.slowUntil === undefined;
            if (stays || msUntil(call.deadline) === 0 || tried.length === SERVERS_MAX) return attempt;
            const others = call.server ? [] : [servers.admit(attempt.problem.primary), ...servers.order];
            const next = others.find(
                (other) => other && !tried.includes(other) && !(hasAnswer && servers.isAvoided(other)),
            );
            if (next) server = next;
            else if (hasHope || hasAnswer) return attempt;
            else throw this.#error(foreign ?? attempt, foreign !== undefined);
        }
    }

    /** Makes one attempt. Throws if its failure is final. */
    async #attempt(server: string): Promise<Attempt<T>> {
        const [servers, call, first] = [this.#servers, this.#call, this.#servers.first];
        this.#checkSignal();
        const ms = Math.min(msUntil(call.slowUntil ?? 0) + this.#attemptMs, msUntil(call.deadline));
        const attempt = await call.attempt(server, { ms, signal: call.signal });
        if (attempt.kind === "reply" || (attempt.kind === "refused" && attempt.problem.refusal)) {
            servers.noteAnswer(server);
            // A late reply must not undo a move that the client has made since.
            if (!call.server && servers.first === first) servers.prefer(server);
            if (attempt.kind === "reply") return attempt;
            // A service's refusal is stored like a reply, so it also covers earlier attempts.
            throw new RefusedError(attempt.problem, attempt.status);
        }
        this.#mayBeApplied ||= call.effect !== "none" && (attempt.mayBeApplied || attempt.kind === "session");
        this.#checkSignal();
        if (attempt.kind === "refused" || attempt.kind === "session") throw this.#error(attempt, true);
        this.hasMoved = true;
        const isAtFault = attempt.kind === "hung" ? ms >= FAIR_MS : attempt.kind !== "busy";
        if (isAtFault) servers.noteFailure(server, attempt.kind === "hung");
        if (attempt.kind === "hung") this.#attemptMs *= 2;
        if (this.#mayBeApplied && call.effect === "each") throw this.#error(attempt);
        if (!this.#failure || weight(attempt) >= weight(this.#failure)) this.#failure = attempt;
        return attempt;
    }

    #checkSignal(): void {
        const { signal } = this.#call;
        if (!signal?.aborted) return;
        if (!this.#mayBeApplied) throw signal.reason;
        const detail = "the call was aborted after it had been sent, so it may have been applied";
        throw new OutcomeUnknownError({ code: "aborted", detail, outcome: "unknown" }, 0, {
            cause: signal.reason,
        });
    }

    #error({ problem, status }: Failure, isFinal = false): Error {
        if (this.#mayBeApplied) return new OutcomeUnknownError({ ...problem, outcome: "unknown" }, status);
        return new (isFinal ? RefusedError : NotAppliedError)({ ...problem, outcome: "not_applied" }, status);
    }
}
