// Tries one server after another, until a request has its reply or its error.
//
// Invariant: a request that may have been applied is sent again only if that is safe.

import type { Attempt, Failure } from "./attempt.js";
import { notApplied, NotAppliedError, OutcomeUnknownError, RefusedError } from "./errors.js";
import type { Limit } from "./http.js";
import type { OpenAttempts } from "./overlap.js";
import { type Servers, SERVERS_MAX } from "./servers.js";
import { after, follow, msUntil, type Patience, sleep } from "./time.js";

/** The time limit of the first attempt. It doubles whenever a server does not answer in time. */
const ATTEMPT_MS = 1_000;
/** An attempt that had less time says nothing about its server. */
const FAIR_MS = 100;
/** The pause after each server has been tried. It doubles with each round, and varies by a quarter. */
const BACKOFF_MS = { min: 15, max: 200 };

export interface Call<T> extends Patience {
    /** `none`: it changes nothing. `once`: a repetition counts once. `each`: each repetition counts. */
    effect: "none" | "once" | "each";
    attempt(server: string, limit: Limit): Promise<Attempt<T>>;
    /** Until when a server may take to answer, as for a long poll. Time limits begin only then. */
    slowUntil?: number;
    /** Whether it keeps or ends a lease. */
    urgent?: boolean | undefined;
    /** Whether its attempts stay open after their time limits, as those of an urgent call do. */
    overlaps?: boolean;
    /** The only server to ask. It gets one attempt. */
    server?: string | undefined;
    /** With false, each known server gets one attempt, also one that has never answered. */
    retry?: boolean | undefined;
    /** How often to try the usable servers. By default, until the deadline. */
    rounds?: number;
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
    /** Keeps the attempts open until the deadline, if they overlap. */
    readonly #open: OpenAttempts<T> | undefined;
    /** The servers that this round has tried. */
    #tried: string[] = [];
    #round = 0;
    #timeouts = 0;
    /** The primary that the last answer has named. */
    #hint: string | undefined;
    /** The last answer of another cluster or program. */
    #foreign: Failure | undefined;
    #mayBeApplied = false;
    #failure: Failure | undefined;

    constructor(servers: Servers, call: Call<T>, open?: OpenAttempts<T>) {
        this.#servers = servers;
        this.#call = call;
        this.#open = open;
    }

    async run(): Promise<T> {
        const call = this.#call;
        if (msUntil(call.deadline) === 0)
            throw notApplied("timeout", "the time limit ended before the call was sent");
        for (let server = call.server ?? this.#servers.first; ;) {
            const attempt = await this.#attempt(server);
            if (attempt.kind === "reply") return attempt.value;
            this.#tried.push(server);
            // Another server would pass the request to the same primary. It may have room for a long poll.
            const stays = attempt.problem.code === "overloaded" && call.slowUntil === undefined;
            if (stays || !this.#untried() || msUntil(call.deadline) === 0) await this.#pause(attempt);
            // A probe may have found another server during the pause.
            if (stays || !this.#untried()) this.#tried = [];
            server = this.#untried() ?? server;
        }
    }

    /** The next server of this round. */
    #untried(): string | undefined {
        if (this.#call.server || this.#tried.length === SERVERS_MAX) return undefined;
        const all = this.#call.retry === false ? this.#servers.order : this.#servers.usable;
        const left = all.filter((server) => !this.#tried.includes(server));
        return left.find((server) => server === this.#hint) ?? left[0];
    }

    /** Waits before the next round, or until another server answers. Throws if there is no next round. */
    async #pause(last: Failure): Promise<void> {
        const { deadline, signal, server, retry = server === undefined, rounds } = this.#call;
        const isWrong = last.kind === "foreign" || last.kind === "untrusted";
        if (server ? isWrong : last.kind !== "busy" && this.#servers.areAllWrong)
            throw this.#error(this.#foreign ?? last, this.#foreign !== undefined);
        const backoffMs = Math.min(BACKOFF_MS.min * 2 ** this.#round++, BACKOFF_MS.max);
        if (!retry || this.#round === rounds) throw this.#error(this.#failure ?? last);
        const pauseMs = Math.max(backoffMs, last.problem.retry_after_ms ?? 0) * (0.75 + Math.random() / 2);
        const [leftMs, woken] = [msUntil(deadline), new AbortController()];
        const cancels = [follow(woken, signal), this.#servers.onResponsive(() => woken.abort())];
        await sleep(Math.min(pauseMs, leftMs), woken.signal);
        cancels.forEach((cancel) => cancel());
        this.#checkSignal();
        if (pauseMs >= leftMs && !woken.signal.aborted) throw this.#error(this.#failure ?? last);
    }

    /** Makes one attempt. Throws if its failure is final. */
    async #attempt(server: string): Promise<Attempt<T>> {
        const [servers, call, first] = [this.#servers, this.#call, this.#servers.first];
        this.#checkSignal();
        // A wait or a renewal must move soon, and a proxy may pass it to the same hung server again.
        const doublings = call.urgent ? Math.max(0, this.#timeouts - 1) : this.#timeouts;
        const limitMs =
            call.slowUntil === undefined
                ? Math.max(ATTEMPT_MS * 2 ** doublings, servers.connectMs(server))
                : msUntil(call.slowUntil) + ATTEMPT_MS * 2 ** Math.max(0, this.#timeouts - 1);
        const ms = Math.min(limitMs, msUntil(call.deadline));
        const mustStay = call.server || call.retry === false || call.effect === "each";
        const mayLeave = !mustStay && call.slowUntil === undefined;
        const send = (ms: number) =>
            mustStay || servers.isResponsive(server)
                ? call.attempt(server, { ms, signal: call.signal, mayLeave })
                : this.#attemptUntilBetter(server, ms);
        const attempt = await (this.#open?.add(server, send(msUntil(call.deadline)), ms) ?? send(ms));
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
        if (attempt.kind === "refused" || attempt.kind === "session")
            throw this.#error(attempt, attempt.problem.code !== "closed");
        this.hasMoved = true;
        this.#hint = servers.addHint(attempt.problem.primary);
        if (attempt.kind !== "hung" || ms >= FAIR_MS) servers.noteFailure(server, attempt);
        if (attempt.kind === "hung") this.#timeouts++;
        if (attempt.kind === "hung" && !attempt.mayBeApplied) servers.noteSlowConnect(server, ms);
        if (attempt.kind === "foreign") this.#foreign = attempt;
        if (this.#mayBeApplied && call.effect === "each") throw this.#error(attempt);
        if (!this.#failure || weight(attempt) >= weight(this.#failure)) this.#failure = attempt;
        return attempt;
    }

    /** Tries a server that may not answer, and leaves it when another one does. */
    async #attemptUntilBetter(server: string, ms: number): Promise<Attempt<T>> {
        const [servers, left] = [this.#servers, new AbortController()];
        const leave = () => {
            if (!servers.isResponsive(server) && servers.isResponsive(servers.first)) left.abort();
        };
        // This server's own probe may be answered a moment later.
        const cancels: (() => void)[] = [
            follow(left, this.#call.signal),
            servers.onResponsive(() => cancels.push(after(FAIR_MS, leave))),
        ];
        try {
            const attempt = await this.#call.attempt(server, { ms, signal: left.signal });
            return attempt.kind === "hung" && left.signal.aborted ? { ...attempt, kind: "broken" } : attempt;
        } finally {
            cancels.forEach((cancel) => cancel());
        }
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
