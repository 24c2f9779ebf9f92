// What a client and its fenced handles share: commands, queries, and the end of both.

import { atomicRequest } from "./atomic.js";
import type { Attempt } from "./attempt.js";
import { Lane, numbers, servicePath, single } from "./batch.js";
import type { Access } from "./briefs.js";
import { closed, notApplied, QuorateError, RefusedError } from "./errors.js";
import { Gets } from "./gets.js";
import { ACCEPTS_BINARY, type HttpRequest, type Limit, type Params, withParams } from "./http.js";
import { Inheritance, type InheritedFence, renewsOrReleases } from "./inherited.js";
import { type Fields, toJson } from "./json.js";
import { platform } from "./platform.js";
import { Polls, WAIT_MAX_MS } from "./polls.js";
import type { Call } from "./retry.js";
import { Semaphore } from "./semaphore.js";
import type { Numbered, Sessions } from "./session.js";
import { duration, follow, msUntil, type Patience, sleep, within } from "./time.js";
import type { Transport } from "./transport.js";

/** How long the default time limit waits for a name server. One that is down costs 5 s for each try. */
const LOOKUP_MAX_MS = 30_000;
/** How long `close` lets the calls outside the session finish. */
const CLOSE_GRACE_MS = 5_000;
/** The pause after a request has failed for now. Most have taken their time limit already. */
export const RETRY_PAUSE_MS = 50;
/** The pause after a refusal that may pass, which comes at once. */
export const REFUSAL_PAUSE_MS = 250;
/** Every token may ask this, and the response names the cluster. */
const STATUS = { method: "GET", path: "/v1/status" };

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

/** The time limit begins after the wait. */
export interface PollOptions extends ReadOptions {
    /** How long to wait for the final answer. By default and at most, 60 s. */
    waitMs?: number | undefined;
}

export interface AtomicOptions extends CallOptions {
    /**
     * Up to 256 printable ASCII characters, such as an order's id. For 24 hours, the same commands with the same
     * key get the first replies and change nothing, from any process with this access token.
     */
    idempotencyKey?: string | undefined;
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

interface Setup {
    timeoutMs: number;
    /** If set, the client's time limit begins only after this lookup of its servers. */
    lookUp: (() => Promise<unknown> | undefined) | undefined;
    /** Returns `undefined` if the client has its caller's `fetch`, which no other thread can use. */
    access: () => Access | undefined;
    closeSockets: () => void;
    inherited: readonly InheritedFence[];
}

export class Connection {
    readonly timeoutMs: number;
    readonly access: Setup["access"];
    readonly #sessions: Sessions;
    readonly #polls: Polls;
    readonly #inheritance: Inheritance;
    readonly #closeSockets: () => void;
    readonly #lanes = new Map<string, Lane>();
    readonly #queries = new Semaphore(platform.maxQueries);
    readonly #gets = new Gets({
        begin: (options, call) => track(this.#requests, this.begin(options, call)),
        read: (request, patience) => this.#read(request, patience),
    });
    readonly #commands = new Set<Promise<unknown>>();
    /** The calls in flight that are outside the session. */
    readonly #requests = new Set<Promise<unknown>>();
    readonly #cleanups = new Set<() => Promise<unknown>>();
    readonly #closing = new AbortController();
    #lookUp: Setup["lookUp"];
    #closed: Promise<void> | undefined;

    constructor(
        readonly transport: Transport,
        sessions: Sessions,
        { timeoutMs, lookUp, access, closeSockets, inherited }: Setup,
    ) {
        this.timeoutMs = timeoutMs;
        this.access = access;
        this.#lookUp = lookUp;
        this.#sessions = sessions;
        this.#polls = new Polls(transport);
        this.#inheritance = new Inheritance(transport, inherited);
        this.#closeSockets = closeSockets;
    }

    /** Whether the process runs under a lock or a job. */
    get inheritsFences(): boolean {
        return !this.#inheritance.isEmpty;
    }

    /** Aborts when the client begins to close. */
    get closing(): AbortSignal {
        return this.#closing.signal;
    }

    /** Runs `call` with its time limit. Throws if the call must not begin. */
    begin<T>(options: CallOptions = {}, call: (patience: Patience) => Promise<T>): Promise<T> {
        const { signal, timeoutMs = this.timeoutMs } = options;
        signal?.throwIfAborted();
        if (this.transport.isClosed) this.closing.throwIfAborted();
        duration("timeoutMs", timeoutMs);
        const run = () => call({ signal, deadline: performance.now() + timeoutMs });
        const lookup = options.timeoutMs === undefined ? this.#lookUp?.() : undefined;
        if (!lookup) return run();
        return within(lookup, { deadline: performance.now() + LOOKUP_MAX_MS, signal }).then(() => {
            signal?.throwIfAborted();
            this.#lookUp = undefined;
            return run();
        });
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
        const sender = (fences: readonly number[]): Send => {
            return ({ session, sequence }, server, limit) => {
                const command = { session, sequence, service, name, body, fences };
                return options.urgent
                    ? this.transport.http.json(server, single(command), limit)
                    : this.#lane(server).attempt(command, limit);
            };
        };
        return this.#track({ ...options, inherits: !renewsOrReleases(service, name) }, sender);
    }

    /** Sends an atomic batch of commands in JSON. It has one number in the session, and its own request. */
    async atomic<T>(items: readonly string[], options: CommandOptions & AtomicOptions): Promise<T> {
        return this.#track({ ...options, inherits: true }, (fences) => {
            const request = atomicRequest(items, fences, options.idempotencyKey);
            return ({ session, sequence }, server, limit) => {
                const headers = { ...request.headers, ...numbers(session, String(sequence)) };
                return this.transport.http.json(server, { ...request, headers }, limit);
            };
        });
    }

    /** Sends `release` or `revoke_lease`. Returns false if the grant or the lease had certainly ended before. */
    async end(name: string, fields: Fields, options?: CallOptions): Promise<boolean> {
        const request = { method: "POST", path: servicePath("quorate-locks", name), body: toJson(fields) };
        // The attempts that may have ended it.
        let inDoubt = 0;
        const attempt = async (server: string, limit: Limit) => {
            inDoubt++;
            const result = await this.transport.http.json<{ ended: boolean }>(server, request, limit);
            if (result.kind === "reply") return { ...result, value: result.value.ended || inDoubt > 1 };
            if (!result.mayBeApplied) inDoubt--;
            return result;
        };
        const send = (patience: Patience) =>
            this.transport.send<boolean>({ ...patience, effect: "once", urgent: true, attempt });
        return track(this.#requests, this.begin(options, send));
    }

    /** Sends an idempotent command of `locks`, such as a renewal. It waits behind no other request. */
    async urgent<T>(name: string, fields: Fields, options?: CallOptions): Promise<T> {
        const request = { method: "POST", path: servicePath("quorate-locks", name), body: toJson(fields) };
        return this.request<T>(request, { effect: "once", urgent: true }, options);
    }

    /** Sends a request outside the session. */
    request<T>(
        request: HttpRequest,
        call: Omit<Call<T>, "attempt" | keyof Patience>,
        options?: CallOptions,
    ): Promise<T> {
        return track(
            this.#requests,
            this.begin(options, (patience) => this.transport.json<T>(request, { ...call, ...patience })),
        );
    }

    async query<T>(service: string, name: string, params: Params, options: ReadOptions = {}): Promise<T> {
        const waitMs = Number(params["wait_ms"]);
        if (waitMs > 0) return this.longPoll(service, name, params, { ...options, waitMs });
        if (name === "get")
            return this.#gets.get(queryPath(service, name, params, {}), options) as Promise<T>;
        return this.read({ method: "GET", path: queryPath(service, name, params, options) }, options);
    }

    /** Sends the query `get`. Its `value` can be a `Uint8Array`, and the other fields are then missing. */
    async getValue<T>(
        service: string,
        params: Params,
        options: ReadOptions = {},
    ): Promise<T | { value: Uint8Array }> {
        return this.#gets.get(queryPath(service, "get", params, {}), options, ACCEPTS_BINARY) as Promise<T>;
    }

    /** Sends a query whose fields are too long for a URL. */
    async queryWithBody<T>(
        service: string,
        name: string,
        fields: Fields,
        options: ReadOptions = {},
    ): Promise<T> {
        const path = queryPath(service, name, {}, options);
        return this.read({ method: "POST", path, body: JSON.stringify(fields) }, options);
    }

    /** Sends a request that changes nothing, and counts as a query. */
    read<T>(request: HttpRequest, options?: CallOptions): Promise<T> {
        return track(
            this.#requests,
            this.begin(options, (patience) => this.#read<T>(request, patience)),
        );
    }

    /** Sends a query that has the field `wait_ms`, until its answer is final or the wait is over. */
    async longPoll<T>(service: string, name: string, params: Params, options: PollOptions): Promise<T> {
        const path = queryPath(service, name, { ...params, wait_ms: undefined }, options);
        const end = performance.now() + Math.min(duration("waitMs", options.waitMs ?? Infinity), WAIT_MAX_MS);
        return this.untilClosed(options.signal, (signal) => {
            const poll = ({ deadline }: Patience) =>
                this.#polls.untilFinal<T>({
                    path,
                    waitMs: msUntil(end),
                    timeoutMs: msUntil(deadline),
                    signal,
                });
            return this.outlastRotation({ deadline: end, signal }, () => this.begin(options, poll));
        });
    }

    /** Sends a query that waits up to `waitMs` for a change. It may return sooner, without one. */
    pollOnce<T>(
        service: string,
        name: string,
        params: Params,
        wait: { waitMs: number; sliceMs?: number; signal: AbortSignal },
    ): Promise<T> {
        const path = queryPath(service, name, params, {});
        return this.#polls.once({ ...wait, path, timeoutMs: this.timeoutMs }, wait.sliceMs);
    }

    /** Runs `wait` with a signal that follows the caller's, and also aborts when the client closes. */
    async untilClosed<T>(
        signal: AbortSignal | undefined,
        wait: (signal: AbortSignal) => Promise<T>,
    ): Promise<T> {
        const stop = new AbortController();
        const unfollow = follow(stop, signal, this.closing);
        try {
            return await wait(stop.signal);
        } finally {
            unfollow();
        }
    }

    /** Whether a call may succeed later. */
    isTemporary(error: unknown): error is QuorateError {
        const { http, isClosed } = this.transport;
        if (isClosed || !(error instanceof QuorateError)) return false;
        if (error.code === "unauthenticated") return http.token.mayChange;
        // If no server has ever answered, the CA or the address is wrong.
        const isStranger = error instanceof RefusedError && error.code === "not_a_server";
        if (error.code === "untrusted" || isStranger) return http.hasConnected;
        if (error instanceof RefusedError) return error.refusal === "too_many_sessions";
        return error.code !== "wrong_cluster";
    }

    /** Repeats `call` while its token is refused and may be replaced, until the deadline. */
    outlastRotation<T>(patience: Patience, call: () => Promise<T>): Promise<T> {
        return this.persist(patience, call, "unauthenticated");
    }

    /** Repeats `call` through an outage, until the deadline. With `code`, only after that error. */
    async persist<T>({ deadline, signal }: Patience, call: () => Promise<T>, code?: string): Promise<T> {
        for (;;) {
            try {
                return await call();
            } catch (error) {
                signal?.throwIfAborted();
                if (!this.isTemporary(error) || performance.now() >= deadline) throw error;
                if (code !== undefined && error.code !== code) throw error;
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
        this.#closing.abort(closed());
        await Promise.allSettled(cleanups.map((cleanup) => cleanup()));
        this.#gets.flush();
        this.transport.isClosed = true;
        // The end of the session would make their outcome unknown.
        await Promise.allSettled(this.#commands);
        const deadline = performance.now() + CLOSE_GRACE_MS;
        await Promise.all([
            this.#sessions.close(performance.now() + this.timeoutMs),
            within(Promise.allSettled(this.#requests), { deadline }),
        ]);
        this.transport.http.close();
        this.#closeSockets();
    }

    async #read<T>(request: HttpRequest, patience: Patience): Promise<T> {
        if (!(await this.#queries.acquire(patience))) {
            patience.signal?.throwIfAborted();
            throw notApplied(
                "overloaded",
                `${platform.maxQueries} earlier queries still wait for their answers`,
            );
        }
        try {
            return await this.transport.json<T>(request, { ...patience, effect: "none" });
        } finally {
            this.#queries.release();
        }
    }

    /** Runs a command for which `close` waits. `sender` gets all its fences. */
    #track<T>(
        options: CommandOptions & { urgent?: boolean; inherits: boolean },
        sender: (fences: readonly number[]) => Send,
    ): Promise<T> {
        const { fences: own = [], urgent, inherits } = options;
        const reply = this.begin(options, async (patience) => {
            const send = (fences: readonly number[]) => this.#inSession(patience, sender(fences), urgent);
            if (!inherits || this.#inheritance.isEmpty) return send(own);
            if (!this.transport.http.clusterId) await this.#read(STATUS, patience);
            return this.#inheritance.send(own, patience, send);
        });
        return track(this.#commands, reply) as Promise<T>;
    }

    async #inSession(patience: Patience, send: Send, urgent?: boolean): Promise<unknown> {
        for (;;) {
            const numbered = await this.#sessions.take(patience);
            const { session, sequence } = numbered;
            let mayBeApplied = false;
            try {
                return await this.transport.send({
                    ...patience,
                    effect: "once",
                    urgent,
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

/** Keeps `call` in `calls` until it has ended. */
async function track<T>(calls: Set<Promise<unknown>>, call: Promise<T>): Promise<T> {
    calls.add(call);
    try {
        return await call;
    } finally {
        calls.delete(call);
    }
}

function queryPath(service: string, name: string, params: Params, { read, maxAgeMs }: ReadOptions): string {
    checkNames(service, name);
    return withParams(withParams(servicePath(service, name), params), { read, max_age_ms: maxAgeMs });
}

/** Rejects the names that would lead to another route, where a session does not make retries safe. */
function checkNames(service: string, name: string): void {
    const isSegment = (text: string) => typeof text === "string" && !["", ".", ".."].includes(text);
    if (isSegment(service) && isSegment(name) && service !== "cluster" && service !== "sessions") return;
    throw new TypeError(`${service}/${name} is not part of a service; for other routes, use request()`);
}
