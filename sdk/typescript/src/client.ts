/// <reference lib="esnext.disposable" preserve="true" />

import { acquire, type LockOptions } from "./acquire.js";
import { type BatchCommand, toItem } from "./atomic.js";
import type { Access } from "./briefs.js";
import { getMany, type KeyListOptions, listCounters, listRegisters } from "./bulk.js";
import {
    type AtomicOptions,
    type CallOptions,
    Connection,
    type PollOptions,
    type ReadOptions,
} from "./connection.js";
import { LockElection } from "./election.js";
import { Endings } from "./endings.js";
import { redact } from "./errors.js";
import { Http, type Params, withParams } from "./http.js";
import { FENCES_MAX } from "./inherited.js";
import { type Fields, type Json, toJson } from "./json.js";
import { Counter, counterValue, Register, type Transaction, type TransactionReply } from "./keys.js";
import { Kv } from "./kv.js";
import { Lease, type LeaseOptions } from "./lease.js";
import { Leases } from "./leases.js";
import { Limit, type Rate } from "./limit.js";
import { HeldLock } from "./lock.js";
import { CALL, checkOptions, READ } from "./options.js";
import { Pipeline } from "./pipeline.js";
import { type Fetch, platform } from "./platform.js";
import { Queue } from "./queue.js";
import type { components } from "./schema.js";
import { parseServer, Servers } from "./servers.js";
import { Sessions } from "./session.js";
import { SpareLeases } from "./spares.js";
import { duration } from "./time.js";
import { Token } from "./token.js";
import { Transport } from "./transport.js";
import { type TopicOptions, watch, type WatchEvent } from "./watch.js";
import { work } from "./worker.js";
import { exact, valueOf } from "./writes.js";

/** The servers that `quorate dev up` starts. */
const DEFAULT_SERVERS = ["127.0.0.1:8001", "127.0.0.1:8002", "127.0.0.1:8003"];
/** After this silence, `request` probes whether its server is slow or hangs. */
const PROBE_AFTER_MS = 500;
/** For its overview, a server waits this long for members that hang. */
const OVERVIEW_MS = 500;

export interface ClientOptions {
    /** The token for a secured cluster. It is sent only over TLS, or to this machine. */
    token?: string | undefined;
    /** On Node, instead of `token`: its file. The client reads it again when the token is refused. */
    tokenFile?: string | undefined;
    /** On Node: the certificate authority (CA) to trust, as PEM or as the path of a file. */
    ca?: string | undefined;
    /** The time limit of a call, with all its retries. By default, 5 s from when a host name is resolved. */
    timeoutMs?: number | undefined;
    /** How long the session outlives this client: 1 s to 24 h, by default 60 s. */
    sessionTtlMs?: number | undefined;
    /** The id of the only cluster to use. By default, addresses of several clusters are refused. */
    cluster?: string | undefined;
    /** With false, the client contacts only your addresses, and none that the cluster reports. */
    discover?: boolean | undefined;
    /** Your own `fetch`, as for a proxy. It decides which certificates to trust. */
    fetch?: Fetch | undefined;
}

export interface RequestOptions extends CallOptions {
    params?: Params | undefined;
    body?: Json | undefined;
    /** The address of the only server to ask. It gets one attempt. */
    server?: string | undefined;
    /** With false, each server gets one attempt. */
    retry?: boolean | undefined;
}

/** A service's reply or answer. */
export type Reply = { [field: string]: Json | undefined; revision: number };
/** The state of the cluster, as one server sees it. The fields are the HTTP API's. */
export type Health = components["schemas"]["Overview"];
export type Lock = HeldLock<Client>;
export type Election = LockElection<Lock>;

/** A client of one cluster. It retries each call on all servers, and each command counts once. */
export class Client {
    readonly #connection: Connection;
    readonly #endings: Endings;
    readonly #spares: SpareLeases;
    #fences: readonly number[] = [];

    /**
     * Creates a client, which connects with its first call. One address that answers is enough. On Node,
     * the environment and the saved login provide what the arguments leave out. Under `quorate lock run`,
     * `elect` or `jobs work`, its commands carry the fencing tokens of those locks and jobs.
     */
    constructor(servers?: string | readonly string[], options?: ClientOptions);
    /** @internal */
    constructor(parent: Client);
    constructor(servers?: string | readonly string[] | Client, options?: ClientOptions) {
        this.#connection = servers instanceof Client ? servers.#connection : connect(servers, options ?? {});
        this.#endings = servers instanceof Client ? servers.#endings : new Endings(this.#connection);
        this.#spares = servers instanceof Client ? servers.#spares : new SpareLeases(this.#connection);
    }

    /** The id of the client's cluster, once it is known. */
    get clusterId(): string | undefined {
        return this.#connection.transport.http.clusterId;
    }

    /** The address that gets the next request. */
    get server(): string {
        return this.#connection.transport.servers.first;
    }

    /** All known addresses, in the order in which a request tries them. */
    get servers(): readonly string[] {
        return this.#connection.transport.servers.order;
    }

    /** Uses this server while it answers. From now on, the client does not seek the primary. */
    prefer(server: string): void {
        const { transport } = this.#connection;
        transport.servers.prefer(transport.servers.check(server));
        transport.seeksPrimary = false;
    }

    /** The keys, with `get`, `set`, `delete`, `list` and `follow`. */
    get kv(): Kv {
        return new Kv(this, this.#connection);
    }

    counter(name: string): Counter {
        return new Counter(this, "counter", name);
    }

    register(name: string): Register {
        return new Register(this, "register", name);
    }

    /** Yields counters in the order of their names. It reads page after page, so it is no snapshot. */
    counters(options: KeyListOptions = {}): AsyncGenerator<[name: string, value: bigint], void> {
        return listCounters(this.#connection, options);
    }

    /** Like `counters`. A value that is not UTF-8 comes as bytes. */
    registers(
        options: KeyListOptions = {},
    ): AsyncGenerator<[name: string, value: string | Uint8Array], void> {
        return listRegisters(this.#connection, options);
    }

    /** Returns the values in the order of `names`. Up to 128 are one snapshot, and share a time limit. */
    async getCounters(names: Iterable<string>, options?: CallOptions): Promise<bigint[]> {
        return (await getMany(this.#connection, "counter", names, options)).map(counterValue);
    }

    /** Like `getCounters`, but a snapshot has at most 32 KiB. A value that is not UTF-8 comes as bytes. */
    async getRegisters(
        names: Iterable<string>,
        options?: CallOptions,
    ): Promise<(string | Uint8Array | null)[]> {
        return (await getMany(this.#connection, "register", names, options)).map(valueOf);
    }

    /** A condition that does not hold is no error: see `succeeded`. */
    async transaction(transaction: Transaction, options?: CallOptions): Promise<TransactionReply> {
        return this.call("quorate-keys", "transaction", exact(transaction), options);
    }

    /** Applies up to 1,024 commands of any services, all or none, and returns their replies. */
    async atomic<T extends unknown[] = Reply[]>(
        commands: readonly BatchCommand[],
        options?: AtomicOptions,
    ): Promise<T> {
        checkOptions(options, [...CALL, "idempotencyKey"]);
        return this.#connection.atomic(commands.map(toItem), { ...options, fences: this.#fences });
    }

    /** Returns a pipeline, which has this client's methods for writes, and applies up to 1,024 calls or none. */
    pipeline(options: AtomicOptions = {}): Pipeline {
        checkOptions(options, [...CALL, "idempotencyKey"]);
        return new Pipeline((items) => this.#connection.atomic(items, { ...options, fences: this.#fences }));
    }

    limit(name: string, rate: Rate): Limit {
        checkOptions(rate, ["rate", "perMs", "burst"]);
        return new Limit(this, this.#connection, name, rate);
    }

    /** Waits for a lock, also through an outage. Locks are not reentrant. */
    async lock(name: string, options: LockOptions = {}): Promise<Lock> {
        const grant = await acquire(this.#connection, this.#spares, name, options);
        return new HeldLock<Client>(this.#connection, grant, this.fenced(grant.token, ...this.#fences));
    }

    election(name: string): Election {
        return new LockElection(this.#connection, name, (options) => this.lock(name, options));
    }

    /** Creates a lease, and renews it until you revoke it. */
    lease(options: LeaseOptions = {}): Promise<Lease> {
        checkOptions(options, [...CALL, "ttlMs"]);
        return Lease.create(this.#connection, options);
    }

    get leases(): Leases {
        return new Leases(this);
    }

    /**
     * Returns a handle on this client whose commands are applied only while all these locks or jobs are held.
     * They replace the fences of this handle, but not the inherited ones. A token may be a text.
     */
    fenced(token: number | string, ...more: (number | string)[]): Client {
        const fences = [...new Set([token, ...more].map(parseFence))];
        if (fences.length > FENCES_MAX)
            throw new RangeError(`a client can have at most ${FENCES_MAX} fences`);
        const client = new Client(this);
        client.#fences = fences;
        return client;
    }

    queue(name: string): Queue {
        const worker = { connection: this.#connection, fences: this.#fences, queue: name };
        return new Queue(this, name, this.#endings, (handler, options) =>
            work({ ...worker, handler }, options),
        );
    }

    /** Sends a command to any service. `T` is your claim about the reply; nothing checks it. */
    call<T = Reply>(
        service: string,
        command: string,
        fields: Fields = {},
        options?: CallOptions,
    ): Promise<T> {
        checkOptions(options, CALL);
        return this.#connection.command(service, command, fields, { ...options, fences: this.#fences });
    }

    /** Sends a query to any service. */
    query<T = Reply>(service: string, query: string, params: Params = {}, options?: ReadOptions): Promise<T> {
        checkOptions(options, READ);
        return this.#connection.query(service, query, params, options);
    }

    /** Sends a query that has the field `wait_ms`. Returns its final answer, or the current one after the wait. */
    longPoll<T = Reply>(
        service: string,
        query: string,
        params: Params = {},
        options: PollOptions = {},
    ): Promise<T> {
        checkOptions(options, [...READ, "waitMs"]);
        return this.#connection.longPoll(service, query, params, options);
    }

    /** Returns whether the cluster can write, and what is wrong with it. It needs no quorum. */
    async health(options?: CallOptions): Promise<Health> {
        checkOptions(options, CALL);
        const request = { method: "GET", path: "/v1/cluster/overview" };
        const slowUntil = performance.now() + OVERVIEW_MS;
        return this.#connection.request(request, { effect: "none", slowUntil }, options);
    }

    /** Yields the events of any service, each once. Once it has connected, it outlasts any outage. */
    watch<T = Json>(service: string, options: TopicOptions = {}): AsyncGenerator<WatchEvent<T>, void> {
        checkOptions(options, ["topics", "prefix", "from", "signal"]);
        return watch(this.#connection, service, options);
    }

    /**
     * Sends a request to a route that belongs to no service, such as `/v1/cluster`, and returns its JSON.
     * It has no session, so only a `GET` is repeated after it may have taken effect.
     */
    async request<T = Json>(
        method: "GET" | "POST" | "DELETE",
        path: string,
        options: RequestOptions = {},
    ): Promise<T> {
        const { transport } = this.#connection;
        checkOptions(options, [...CALL, "params", "body", "server", "retry"]);
        // Anything else would become part of the host, which gets the token.
        if (!path.startsWith("/")) throw new TypeError("the path of a request must begin with /");
        if (method === "GET" && options.body !== undefined)
            throw new TypeError("a GET has params, not a body");
        const inherits = this.#connection.inheritsFences && !path.startsWith("/v1/cluster");
        if (method !== "GET" && (this.#fences.length > 0 || inherits))
            throw new TypeError("a request cannot be fenced; use call(), or a client without a fence");
        const body = options.body === undefined ? undefined : toJson(options.body);
        const request = { method, path: withParams(path, options.params), body, probeMs: PROBE_AFTER_MS };
        const call = {
            effect: method === "GET" ? "none" : "each",
            slowUntil: Infinity,
            server: options.server === undefined ? undefined : transport.servers.check(options.server),
            retry: options.retry,
        } as const;
        return this.#connection.request<T>(request, call, options);
    }

    /**
     * Ends the client's locks, leases, waits, watches and workers, lets its other calls finish, and closes its
     * session and sockets. It does not fail. A program that has finished exits without it.
     */
    close(): Promise<void> {
        return this.#connection.close();
    }

    /**
     * Closes the client without another request, because its cluster is gone.
     * @internal
     */
    abandon(): Promise<void> {
        const closed = this.close();
        this.#connection.transport.http.close();
        return closed;
    }

    [Symbol.asyncDispose](): Promise<void> {
        return this.close();
    }
}

function parseFence(token: number | string): number {
    const fence = typeof token === "string" && /^\d+$/.test(token) ? Number(token) : token;
    if (typeof fence === "number" && Number.isSafeInteger(fence) && fence >= 0) return fence;
    throw new RangeError(`"${redact(String(token))}" is not a fencing token; expected a whole number`);
}

function connect(servers: string | readonly string[] | undefined, options: ClientOptions): Connection {
    checkOptions(options, [
        "token",
        "tokenFile",
        "ca",
        "timeoutMs",
        "sessionTtlMs",
        "cluster",
        "discover",
        "fetch",
    ]);
    const given: unknown = typeof servers === "string" ? servers.split(",") : servers;
    if (given !== undefined && !(Array.isArray(given) && given.length > 0))
        throw new TypeError(
            "expected new Client(servers, options), with an address, a list of them, or undefined",
        );
    const addresses = (given ?? []) as string[];
    const { token, tokenFile, ca, discover, fetch: own } = options;
    if (discover !== undefined && typeof discover !== "boolean")
        throw new TypeError("discover must be true or false");
    for (const [name, value] of Object.entries({ token, tokenFile, ca }))
        if (typeof (value ?? "") !== "string")
            throw new TypeError(`${name} must be a string; for a Buffer, pass its toString()`);
    if (token !== undefined && tokenFile !== undefined)
        throw new TypeError("set token or tokenFile, not both");
    const settings = platform.connect({
        servers: addresses,
        token: token?.trim(),
        tokenFile,
        ca,
        discover,
        hasOwnFetch: own !== undefined,
    });
    const origins = (settings.servers.length > 0 ? settings.servers : DEFAULT_SERVERS).map((address) =>
        // With a CA, every address uses TLS.
        settings.ca === undefined
            ? parseServer(address)
            : parseServer(address.replace(/^\s*http:\/\//i, "https://"), "https"),
    );
    const http = new Http(
        own ? (url, init) => own(url, init) : settings.fetch,
        new Token(settings.token, settings.rereadToken),
        options.cluster,
    );
    const policy = { hasToken: settings.token !== undefined, discover: settings.discover ?? true };
    const transport = new Transport(
        http,
        new Servers(origins, policy, http.probes),
        settings.closeIdle,
        settings.checkRequest,
    );
    const sessions = new Sessions(
        transport,
        Math.ceil(duration("sessionTtlMs", options.sessionTtlMs ?? 60_000)),
    );
    const access = (): Access => ({
        servers: transport.servers.order,
        options: {
            token: http.token.value,
            ca: settings.currentCa?.(),
            cluster: http.clusterId,
            discover: policy.discover,
        },
    });
    return new Connection(transport, sessions, {
        timeoutMs: duration("timeoutMs", options.timeoutMs ?? 5_000),
        lookUp: own || options.timeoutMs !== undefined ? undefined : () => platform.lookUp?.(origins),
        access: own ? () => undefined : access,
        closeSockets: settings.close,
        inherited: settings.inherited ?? [],
    });
}
