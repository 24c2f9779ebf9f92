/// <reference lib="esnext.disposable" preserve="true" />

import { acquire, type LockOptions } from "./acquire.js";
import { type BatchCommand, toItem } from "./atomic.js";
import { type CallOptions, Connection, type ReadOptions } from "./connection.js";
import { LockElection } from "./election.js";
import { Http, type Params, withParams } from "./http.js";
import { type Fields, type Json, toJson } from "./json.js";
import { Counter, exact, Register, type Transaction, type TransactionReply } from "./keys.js";
import { Lease, type LeaseOptions } from "./lease.js";
import { Leases } from "./leases.js";
import { Limit, type Rate } from "./limit.js";
import { HeldLock } from "./lock.js";
import { type Fetch, platform } from "./platform.js";
import { Queue } from "./queue.js";
import { parseServer, Servers } from "./servers.js";
import { Sessions } from "./session.js";
import { checkUnits, duration } from "./time.js";
import { Token } from "./token.js";
import { Transport } from "./transport.js";
import { type TopicOptions, watch, type WatchEvent } from "./watch.js";
import { work } from "./worker.js";

/** The servers that `quorate dev up` starts. */
const DEFAULT_SERVERS = ["127.0.0.1:8001", "127.0.0.1:8002", "127.0.0.1:8003"];
/** After this silence, `request` probes whether its server is slow or hangs. */
const PROBE_AFTER_MS = 500;
const FENCES_MAX = 16;

export interface ClientOptions {
    /** The token for a secured cluster. It is sent only over TLS, or to this machine. */
    token?: string | undefined;
    /** On Node, instead of `token`: its file. The client reads it again when the token is refused. */
    tokenFile?: string | undefined;
    /** On Node: the certificate authority (CA) to trust, as PEM or as the path of a file. */
    ca?: string | undefined;
    /** The time limit of a call, with all its retries. By default, 5 s. */
    timeoutMs?: number | undefined;
    /** How long the session outlives this client: 1 s to 24 h, by default 60 s. */
    sessionTtlMs?: number | undefined;
    /** The id of the only cluster to use. By default, the first one that answers. */
    cluster?: string | undefined;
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
export type Lock = HeldLock<Client>;
export type Election = LockElection<Lock>;

/** A client of one cluster. It retries each call on all servers, and each command counts once. */
export class Client {
    readonly #connection: Connection;
    #fences: readonly number[] = [];

    /**
     * Creates a client, which connects with its first call. One address that answers is enough. On Node,
     * the environment and the saved login provide what the arguments leave out.
     */
    constructor(servers?: string | readonly string[], options?: ClientOptions);
    /** @internal */
    constructor(shared: Connection);
    constructor(servers?: string | readonly string[] | Connection, options: ClientOptions = {}) {
        this.#connection = servers instanceof Connection ? servers : connect(servers, options);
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

    counter(name: string): Counter {
        return new Counter(this, "counter", name);
    }

    register(name: string): Register {
        return new Register(this, "register", name);
    }

    /** A condition that does not hold is no error: see `succeeded`. */
    async transaction(transaction: Transaction, options?: CallOptions): Promise<TransactionReply> {
        return this.call("quorate-keys", "transaction", exact(transaction), options);
    }

    /** Applies up to 1,024 commands of any services, all or none, and returns their replies. */
    async atomic<T extends unknown[] = Reply[]>(
        commands: readonly BatchCommand[],
        options?: CallOptions,
    ): Promise<T> {
        return this.#connection.atomic(commands.map(toItem), { ...options, fences: this.#fences });
    }

    limit(name: string, rate: Rate): Limit {
        return new Limit(this, this.#connection, name, rate);
    }

    /** Waits for a lock, also through an outage. Locks are not reentrant. */
    async lock(name: string, options: LockOptions = {}): Promise<Lock> {
        const grant = await acquire(this.#connection, name, options);
        return new HeldLock<Client>(this.#connection, grant, this.fenced(grant.token));
    }

    election(name: string): Election {
        return new LockElection(this.#connection, name, (options) => this.lock(name, options));
    }

    /** Creates a lease, and renews it until you revoke it. */
    lease(options: LeaseOptions = {}): Promise<Lease> {
        return Lease.create(this.#connection, options);
    }

    get leases(): Leases {
        return new Leases(this);
    }

    /**
     * Returns a handle on this client whose commands are applied only while all these locks or jobs are held.
     * They replace the fences of this handle.
     */
    fenced(token: number, ...more: number[]): Client {
        const fences = [...new Set([token, ...more])];
        for (const fence of fences)
            if (!Number.isSafeInteger(fence) || fence < 0)
                throw new RangeError(`${fence} is not a fencing token`);
        if (fences.length > FENCES_MAX)
            throw new RangeError(`a client can have at most ${FENCES_MAX} fences`);
        const client = new Client(this.#connection);
        client.#fences = fences;
        return client;
    }

    queue(name: string): Queue {
        const worker = { connection: this.#connection, fences: this.#fences, queue: name };
        return new Queue(this, name, (handler, options) => work({ ...worker, handler }, options));
    }

    /** Sends a command to any service. `T` is your claim about the reply; nothing checks it. */
    call<T = Reply>(
        service: string,
        command: string,
        fields: Fields = {},
        options?: CallOptions,
    ): Promise<T> {
        return this.#connection.command(service, command, fields, { ...options, fences: this.#fences });
    }

    /** Sends a query to any service. */
    query<T = Reply>(service: string, query: string, params: Params = {}, options?: ReadOptions): Promise<T> {
        return this.#connection.query(service, query, params, options);
    }

    /** Yields the events of any service, each once. Once it has connected, it outlasts any outage. */
    watch<T = Json>(service: string, options: TopicOptions = {}): AsyncGenerator<WatchEvent<T>, void> {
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
        // Anything else would become part of the host, which gets the token.
        if (!path.startsWith("/")) throw new TypeError("the path of a request must begin with /");
        if (method === "GET" && options.body !== undefined)
            throw new TypeError("a GET has params, not a body");
        if (method !== "GET" && this.#fences.length > 0)
            throw new TypeError("a request cannot be fenced; use call(), or a client without a fence");
        const body = options.body === undefined ? undefined : toJson(options.body);
        const request = { method, path: withParams(path, options.params), body, probeMs: PROBE_AFTER_MS };
        return transport.json<T>(request, {
            ...this.#connection.begin(options),
            effect: method === "GET" ? "none" : "each",
            slowUntil: Infinity,
            server: options.server === undefined ? undefined : transport.servers.check(options.server),
            retry: options.retry,
        });
    }

    /**
     * Ends the client's locks, leases, watches and workers, waits for its commands, and ends its session.
     * It does not fail. A program that has finished exits without it.
     */
    close(): Promise<void> {
        return this.#connection.close();
    }

    [Symbol.asyncDispose](): Promise<void> {
        return this.close();
    }
}

function connect(servers: string | readonly string[] | undefined, options: ClientOptions): Connection {
    checkUnits(options);
    const given: unknown = typeof servers === "string" ? servers.split(",") : servers;
    if (given !== undefined && !(Array.isArray(given) && given.length > 0))
        throw new TypeError(
            "expected new Client(servers, options), with an address, a list of them, or undefined",
        );
    const addresses = (given ?? []) as string[];
    const { token, tokenFile, ca } = options;
    if (token !== undefined && tokenFile !== undefined)
        throw new TypeError("set token or tokenFile, not both");
    const settings = platform.connect({ servers: addresses, token: token?.trim(), tokenFile, ca });
    const origins = (settings.servers.length > 0 ? settings.servers : DEFAULT_SERVERS).map((address) =>
        // With a CA, every address uses TLS.
        settings.ca === undefined
            ? parseServer(address)
            : parseServer(address.replace(/^\s*http:\/\//i, "https://"), "https"),
    );
    const own = options.fetch;
    const http = new Http(
        own ? (url, init) => own(url, init) : settings.fetch,
        new Token(settings.token, settings.rereadToken),
        options.cluster,
    );
    const transport = new Transport(http, new Servers(origins, settings.token !== undefined));
    const sessions = new Sessions(
        transport,
        Math.ceil(duration("sessionTtlMs", options.sessionTtlMs ?? 60_000)),
    );
    return new Connection(transport, sessions, duration("timeoutMs", options.timeoutMs ?? 5_000));
}
