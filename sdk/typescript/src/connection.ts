// What a client and its fenced handles share: commands, queries, and the end of both.

import { atomicRequest } from "./atomic.js";
import type { Attempt } from "./attempt.js";
import { Lane, numbers, servicePath, single } from "./batch.js";
import { notApplied, QuorateError, RefusedError } from "./errors.js";
import { type Limit, type Params, withParams } from "./http.js";
import { type Fields, toJson } from "./json.js";
import { platform } from "./platform.js";
import { Semaphore } from "./semaphore.js";
import type { Numbered, Sessions } from "./session.js";
import { checkUnits, duration, type Patience, sleep } from "./time.js";
import type { Transport } from "./transport.js";

/** How often the server of a watch or a long poll is probed. */
export const PROBE_EVERY_MS = 2_000;
/** The longest time for which a server holds a long poll. */
const LONG_POLL_MAX_MS = 60_000;
/** The interval of the plain queries that replace a long poll if there is no connection for it. */
const SHORT_POLL_MS = 250;
/** The pause after a request has failed for now. Most have taken their time limit already. */
export const RETRY_PAUSE_MS = 50;
/** The pause after a refusal that may pass, which comes at once. */
const REFUSAL_PAUSE_MS = 250;

export interface CallOptions {
    /** Ends the call. A command that may have been applied then fails with `OutcomeUnknownError`. */
    signal?: AbortSignal | undefined;
    /** The time limit, with all retries. By default, that of the client. */
    timeoutMs?: number | undefined;
}

export interface ReadOptions extends CallOptions {
    /** How recent the answer must be. By default, it includes every acknowledged command. */
    read?: "linearizable" | "lease" | "stale" | undefined;
    /** With `read: "stale"`: the maximum age of the answer. */
    maxAgeMs?: number | undefined;
}

interface CommandOptions extends CallOptions {
    /** The tokens of the grants that must all be held. */
    fences?: readonly number[];
}

type Send = (numbered: Numbered, server: string, limit: Limit) => Promise<Attempt<unknown>>;

/** Sends the commands and queries of services. */
export interface Caller {
    call<T>(service: string, command: string, fields: Fields, options?: CallOptions): Promise<T>;
    query<T>(service: string, query: string, params: Params, options?: ReadOptions): Promise<T>;
}

export class Connection {
    readonly #sessions: Sessions;
    readonly #lanes = new Map<string, Lane>();
    readonly #queries = new Semaphore(platform.maxQueries);
    readonly #commands = new Set<Promise<unknown>>();
    readonly #cleanups = new Set<() => Promise<unknown>>();
    readonly #closing = new AbortController();
    #closed: Promise<void> | undefined;

    constructor(
        readonly transport: Transport,
        sessions: Sessions,
        readonly timeoutMs: number,
    ) {
        this.#sessions = sessions;
    }

    /** Aborts when the client begins to close. */
    get closing(): AbortSignal {
        return this.#closing.signal;
    }

    /** Begins the time limit of a call. Throws if the call must not begin. */
    begin(options: CallOptions = {}): Patience {
        const { signal, timeoutMs = this.timeoutMs } = options;
        checkUnits(options);
        signal?.throwIfAborted();
        if (this.transport.isClosed) this.closing.throwIfAborted();
        return { signal, deadline: performance.now() + duration("timeoutMs", timeoutMs) };
    }

    /** Sends a command in the session. An `urgent` one goes alone, and so passes an overload. */
    async command<T>(
        service: string,
        name: string,
        fields: Fields,
        options: CommandOptions & { urgent?: boolean } = {},
    ): Promise<T> {
        checkNames(service, name);
        const body = toJson(fields);
        if (!body.startsWith("{")) throw new TypeError("the fields of a command must be an object");
        const { fences = [], urgent } = options;
        return this.#track(options, ({ session, sequence }, server, limit) => {
            const command = { session, sequence, service, name, body, fences };
            return urgent
                ? this.transport.http.json(server, single(command), limit)
                : this.#lane(server).attempt(command, limit);
        });
    }

    /** Sends an atomic batch of commands in JSON. It has one number in the session, and its own request. */
    atomic<T>(items: readonly string[], options: CommandOptions): Promise<T> {
        const request = atomicRequest(items, options.fences ?? []);
        return this.#track(options, ({ session, sequence }, server, limit) => {
            const headers = { ...request.headers, ...numbers(session, String(sequence)) };
            return this.transport.http.json(server, { ...request, headers }, limit);
        });
    }

    /** Sends an idempotent command of `locks`, such as a renewal. It waits behind no other request. */
    async urgent<T>(name: string, fields: Fields, options?: CallOptions): Promise<T> {
        const request = { method: "POST", path: servicePath("quorate-locks", name), body: toJson(fields) };
        return this.transport.json<T>(request, { ...this.begin(options), effect: "once" });
    }

    async query<T>(service: string, name: string, params: Params, options: ReadOptions = {}): Promise<T> {
        checkNames(service, name);
        const level = { ...(options.read && { read: options.read }), max_age_ms: options.maxAgeMs };
        const path = withParams(withParams(servicePath(service, name), params), level);
        const patience = this.begin(options);
        if (!(await this.#queries.acquire(patience))) {
            patience.signal?.throwIfAborted();
            throw notApplied(
                "overloaded",
                `${platform.maxQueries} earlier queries still wait for their answers`,
            );
        }
        try {
            return await this.transport.json<T>({ method: "GET", path }, { ...patience, effect: "none" });
        } finally {
            this.#queries.release();
        }
    }

    /** Sends a query of `locks` that waits up to `waitMs` for a change. It may return without one. */
    async longPoll<T>(name: string, params: Params, waitMs: number, signal: AbortSignal): Promise<T> {
        if (!platform.longPolls.tryAcquire()) {
            await sleep(Math.min(waitMs, SHORT_POLL_MS), signal);
            return this.query("quorate-locks", name, params, { signal });
        }
        try {
            const wait_ms = Math.ceil(Math.min(waitMs, LONG_POLL_MAX_MS));
            const path = withParams(servicePath("quorate-locks", name), { ...params, wait_ms });
            const { deadline } = this.begin({ signal });
            const call = { signal, deadline: deadline + wait_ms, slowUntil: performance.now() + wait_ms };
            const request = { method: "GET", path, probeMs: PROBE_EVERY_MS };
            return await this.transport.json<T>(request, { ...call, effect: "none" });
        } finally {
            platform.longPolls.release();
        }
    }

    /** Whether a call may succeed later. */
    isTemporary(error: unknown): error is QuorateError {
        const { http, isClosed } = this.transport;
        if (isClosed || !(error instanceof QuorateError)) return false;
        if (error.code === "unauthenticated") return http.token.mayChange;
        // If TLS has never worked, the CA or the address is wrong.
        if (error.code === "untrusted") return http.hasConnected;
        if (error instanceof RefusedError) return error.refusal === "too_many_sessions";
        return error.code !== "wrong_cluster";
    }

    /** Repeats `call` through an outage, until the deadline. */
    async persist<T>({ deadline, signal }: Patience, call: () => Promise<T>): Promise<T> {
        for (;;) {
            try {
                return await call();
            } catch (error) {
                signal?.throwIfAborted();
                if (!this.isTemporary(error) || performance.now() >= deadline) throw error;
                await sleep(pauseAfter(error), signal);
            }
        }
    }

    /** Makes `close` run `cleanup`, and wait for it. Returns a function that cancels this. */
    onClose(cleanup: () => Promise<unknown>): () => void {
        this.#cleanups.add(cleanup);
        return () => this.#cleanups.delete(cleanup);
    }

    close(): Promise<void> {
        return (this.#closed ??= this.#close());
    }

    async #close(): Promise<void> {
        const cleanups = [...this.#cleanups];
        this.#closing.abort(notApplied("closed", "the client is closed; create a new one"));
        await Promise.allSettled(cleanups.map((cleanup) => cleanup()));
        this.transport.isClosed = true;
        // The end of the session would make their outcome unknown.
        await Promise.allSettled(this.#commands);
        await this.#sessions.close(performance.now() + this.timeoutMs);
    }

    /** Runs a command for which `close` waits. */
    async #track<T>(options: CallOptions, send: Send): Promise<T> {
        const reply = this.#inSession(this.begin(options), send);
        this.#commands.add(reply);
        try {
            return (await reply) as T;
        } finally {
            this.#commands.delete(reply);
        }
    }

    async #inSession(patience: Patience, send: Send): Promise<unknown> {
        for (;;) {
            const numbered = await this.#sessions.take(patience);
            const { session, sequence } = numbered;
            let mayBeApplied = false;
            try {
                return await this.transport.send({
                    ...patience,
                    effect: "once",
                    attempt: async (server, limit) => {
                        const attempt = await send(numbered, server, limit);
                        if (attempt.kind === "session") session.isLost = true;
                        else if (attempt.kind !== "reply") mayBeApplied ||= attempt.mayBeApplied;
                        return attempt;
                    },
                });
            } catch (error) {
                // A command that only its new token has kept out of the session moves to a new one.
                const hasExpired = error instanceof QuorateError && error.code === "session_expired";
                if (!hasExpired || !session.isOfEarlierToken || mayBeApplied) throw error;
            } finally {
                session.settle(sequence);
            }
        }
    }

    #lane(server: string): Lane {
        const lane = this.#lanes.get(server) ?? new Lane(this.transport.http, server);
        this.#lanes.set(server, lane);
        return lane;
    }
}

/** How long to wait before a call is repeated after a temporary error. */
export function pauseAfter(error: unknown): number {
    return error instanceof RefusedError ? REFUSAL_PAUSE_MS : RETRY_PAUSE_MS;
}

/** Rejects the names that would lead to another route, where a session does not make retries safe. */
function checkNames(service: string, name: string): void {
    const isSegment = (text: string) => typeof text === "string" && !["", ".", ".."].includes(text);
    if (isSegment(service) && isSegment(name) && service !== "cluster" && service !== "sessions") return;
    throw new TypeError(`${service}/${name} is not part of a service; for other routes, use request()`);
}
