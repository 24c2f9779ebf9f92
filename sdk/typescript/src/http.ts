// One attempt at one server.
//
// Session ids, watch positions and fencing tokens are valid in only one cluster. So after the first
// reply, each request names the cluster's id, and responses of other clusters are rejected.

import { type Attempt, type Failure, judge, silence, stranger } from "./attempt.js";
import { closed, type Problem } from "./errors.js";
import { type Int, parseJson } from "./json.js";
import { type Answer, type Body, ConnectError, type Network } from "./platform.js";
import { Probes } from "./probes.js";
import { after, follow, msUntil } from "./time.js";
import type { Token } from "./token.js";

/** The maximum length of a reply. Those of servers are much shorter. */
const REPLY_MAX = 64 << 20;
/** A request that may leave its server asks after this time whether it should. An election takes longer. */
const PATIENCE_MS = 250;
const DECODER = new TextDecoder();
const PROBE = { method: "GET", path: "/healthz" };
const CLUSTER_ID = /^[0-9a-f]{32}$/i;
const FETCH = {
    credentials: "omit",
    // With "error", undici fails on a 421, because it cannot send the body a second time.
    redirect: "manual",
    // Otherwise, a browser makes a request wait for an earlier one with the same URL.
    cache: "no-store",
} as const;
/** The changes of keys can have megabytes. So they may take any time, unless no byte arrives for this long. */
const BODY_SILENCE_MS = 3_000;
const CHANGES = "/v1/quorate-kv/changes?";
const BINARY = "application/octet-stream";
/** With these headers, the reply to a get of a value that is not UTF-8 is `{ value: Uint8Array }`. */
export const ACCEPTS_BINARY = { accept: `application/json, ${BINARY}` };
/** The preference for a sign of life each second. */
export const KEEP_ALIVE = "keep-alive=1";

export type Params = Readonly<
    Record<string, string | Int | boolean | null | undefined | readonly (string | Int)[]>
>;

export interface HttpRequest {
    method: string;
    path: string;
    body?: string | undefined;
    headers?: Record<string, string> | undefined;
    /** For a request that may take long: probe the server at this interval, and leave it if it hangs. */
    probeMs?: number;
}

/** Limits an attempt. */
export interface Limit {
    ms: number;
    signal?: AbortSignal | undefined;
    /** Whether the attempt ends early if another server has become the primary. */
    mayLeave?: boolean;
}

export interface Stream {
    server: string;
    body: Body;
    /** Whether the server sends a sign of life each second. */
    hasKeepAlive: boolean;
    /** Closes the connection. */
    controller: AbortController;
}

/** `heard` replaces the time limit of the attempt by one for the next bytes. */
type Read<T> = (
    response: Answer,
    controller: AbortController,
    heard: () => void,
) => Attempt<T> | Promise<Attempt<T>>;

export function withParams(path: string, params: Params = {}): string {
    let url = path;
    let separator = path.includes("?") ? "&" : "?";
    // This runs for each read, and `flatMap` would take most of its time.
    for (const [name, value] of Object.entries(params)) {
        if (value === undefined || value === null) continue;
        for (const part of Array.isArray(value) ? value : [value]) {
            url += `${separator}${encodeURIComponent(name)}=${encodeURIComponent(String(part))}`;
            separator = "&";
        }
    }
    return url;
}

export class Http {
    clusterId: string | undefined;
    /** Whether a server of the cluster has ever replied. */
    hasConnected = false;
    /** Whether any server has ever answered, even with an error. */
    hasAnswered = false;
    /** Says whether an attempt that waits at this server should leave it. */
    isReplaced: ((server: string) => Promise<boolean>) | undefined;
    readonly token: Token;
    readonly probes = new Probes((server, ms) => this.#probe(server, ms));
    readonly #fetch: Network["fetch"];
    readonly #inFlight = new Set<AbortController>();
    #isClosed = false;

    constructor(fetch: Network["fetch"], token: Token, clusterId: string | undefined) {
        if (clusterId !== undefined && !CLUSTER_ID.test(clusterId))
            throw new TypeError("cluster must be 32 hexadecimal digits, as `quorate cluster status` shows");
        this.#fetch = fetch;
        this.token = token;
        this.clusterId = clusterId?.toLowerCase();
    }

    /** Sends a request whose reply is JSON. */
    json<T>(server: string, request: HttpRequest, limit: Limit): Promise<Attempt<T>> {
        return this.#attempt(server, request, limit, async (response, _, heard) => {
            const value =
                request.headers === ACCEPTS_BINARY && response.headers.get("content-type") === BINARY
                    ? { value: new Uint8Array(await readBytes(response)) }
                    : await readJson(response, request.path.startsWith(CHANGES) ? heard : undefined);
            return value === undefined
                ? stranger(server, response.status)
                : { kind: "reply", value: value as T };
        });
    }

    /** Opens a stream of server-sent events. The limit ends when the stream begins. */
    stream(server: string, request: HttpRequest, limit: Limit): Promise<Attempt<Stream>> {
        return this.#attempt<Stream>(server, request, limit, ({ headers, body, status }, controller) => {
            const hasKeepAlive = headers.get("preference-applied")?.includes(KEEP_ALIVE) ?? false;
            if (body && headers.get("content-type")?.startsWith("text/event-stream"))
                return { kind: "reply", value: { server, body, hasKeepAlive, controller } };
            controller.abort();
            return stranger(server, status);
        });
    }

    /** Returns the id of the cluster that serves at an address. This sends no token, and does not bind the client. */
    async clusterAt(server: string, ms: number): Promise<string | undefined> {
        if (this.#isClosed) return undefined;
        const controller = new AbortController();
        const cancel = after(ms, () => controller.abort("timeout"));
        this.#inFlight.add(controller);
        try {
            const init = { ...FETCH, method: "GET", headers: {}, body: null, signal: controller.signal };
            const response = await this.#fetch(server + PROBE.path, init);
            await readJson(response);
            const id = response.headers.get("quorate-cluster")?.toLowerCase() ?? "";
            // An error may come from a peer port.
            return response.ok && CLUSTER_ID.test(id) ? id : undefined;
        } catch {
            // The requests report why an address does not answer.
            return undefined;
        } finally {
            this.#inFlight.delete(controller);
            cancel();
        }
    }

    /** Ends the attempts in flight, and refuses further ones. */
    close(): void {
        this.#isClosed = true;
        this.#inFlight.forEach((controller) => controller.abort());
    }

    #probe(server: string, ms: number): Promise<Attempt<unknown>> {
        return this.#send(server, PROBE, { ms }, async (response) => {
            const value = await readJson(response);
            const isServer = !this.clusterId || response.headers.get("quorate-cluster") !== null;
            return isServer ? { kind: "reply", value } : stranger(server, response.status);
        });
    }

    /** Sends a request, and once more if its token is refused and there is a newer one. */
    async #attempt<T>(
        server: string,
        request: HttpRequest,
        limit: Limit,
        read: Read<T>,
    ): Promise<Attempt<T>> {
        const deadline = performance.now() + limit.ms;
        for (let isFirst = true; ; isFirst = false) {
            const { generation } = this.token;
            const attempt = await this.#send(server, request, { ...limit, ms: msUntil(deadline) }, read);
            // Other routes need no token.
            if (attempt.kind === "reply" && request.path.startsWith("/v1/")) this.token.noteAcceptance();
            if (attempt.kind !== "refused" || attempt.problem.code !== "unauthenticated") return attempt;
            if (!this.token.noteRefusal(generation) || !isFirst || attempt.mayBeApplied) return attempt;
        }
    }

    async #send<T>(server: string, request: HttpRequest, limit: Limit, read: Read<T>): Promise<Attempt<T>> {
        if (this.#isClosed) return judge(0, closed().problem);
        const { method, path, body, probeMs } = request;
        const headers = { ...request.headers };
        if (body !== undefined) headers["content-type"] = "application/json";
        if (this.token.value) headers["authorization"] = `Bearer ${this.token.value}`;
        if (this.clusterId) headers["quorate-cluster"] = this.clusterId;
        const controller = new AbortController();
        const timeOut = () => controller.abort("timeout");
        let cancelTimer = after(limit.ms, timeOut);
        const heard = () => {
            cancelTimer();
            cancelTimer = after(BODY_SILENCE_MS, timeOut);
        };
        const cancels = [() => cancelTimer(), follow(controller, limit.signal)];
        if (probeMs) cancels.push(this.probes.guard(server, probeMs, timeOut));
        const leaveIfReplaced = async () => {
            if ((await this.isReplaced?.(server)) && this.#inFlight.has(controller)) timeOut();
        };
        if (limit.mayLeave) cancels.push(after(PATIENCE_MS, () => void leaveIfReplaced()));
        this.#inFlight.add(controller);
        try {
            const response = await this.#fetch(server + path, {
                method,
                headers,
                body: body ?? null,
                signal: controller.signal,
                ...FETCH,
            });
            const foreign = this.#checkCluster(
                server,
                response,
                "quorate-cluster" in headers,
                request === PROBE,
            );
            if (foreign) controller.abort();
            return (
                foreign ??
                (await (response.ok ? read(response, controller, heard) : readProblem(server, response)))
            );
        } catch (error) {
            if (this.#isClosed) return judge(0, { ...closed().problem, outcome: "unknown" });
            return unanswered(server, error, controller.signal.aborted);
        } finally {
            this.#inFlight.delete(controller);
            cancels.forEach((cancel) => cancel());
        }
    }

    #checkCluster(
        server: string,
        response: Answer,
        wasNamed: boolean,
        isProbe: boolean,
    ): Failure | undefined {
        const id = response.headers.get("quorate-cluster")?.toLowerCase();
        if (!id || !CLUSTER_ID.test(id)) return undefined;
        this.hasAnswered = true;
        // An error, or the answer to a probe, may come from a detector or a peer port at a wrong address.
        if (response.ok && !isProbe) this.clusterId ??= id;
        this.hasConnected ||= id === this.clusterId;
        if (!this.clusterId || id === this.clusterId) return undefined;
        const detail =
            `this client uses cluster ${this.clusterId}, but ${server} belongs to cluster ${id}. ` +
            "If that has replaced the old one, as after a restore, create a new client";
        return judge(409, { code: "wrong_cluster", detail, outcome: wasNamed ? "not_applied" : "unknown" });
    }
}

/** Returns `undefined` if the body is not JSON. */
async function readJson(response: Answer, heard?: () => void): Promise<unknown> {
    const bytes = await readBytes(response, heard);
    try {
        // Decoding a stream is several times as slow.
        return parseJson(DECODER.decode(bytes));
    } catch {
        return undefined;
    }
}

/** The result may share its memory with other data. */
async function readBytes(response: Answer, heard?: () => void): Promise<Uint8Array> {
    const reader = response.body?.getReader();
    const chunks: Uint8Array[] = [];
    let length = 0;
    heard?.();
    for (let chunk; (chunk = await reader?.read())?.value;) {
        heard?.();
        chunks.push(chunk.value);
        length += chunk.value.length;
        if (length <= REPLY_MAX) continue;
        await reader?.cancel();
        throw new RangeError("its reply exceeds 64 MiB");
    }
    return concat(chunks, length);
}

function concat(chunks: Uint8Array[], length: number): Uint8Array {
    if (chunks[0]?.length === length) return chunks[0];
    const bytes = new Uint8Array(length);
    let at = 0;
    for (const chunk of chunks) {
        bytes.set(chunk, at);
        at += chunk.length;
    }
    return bytes;
}

async function readProblem(server: string, response: Answer): Promise<Failure> {
    const problem = (await readJson(response)) as Partial<Problem> | null | undefined;
    const isProblem = typeof problem?.code === "string" && typeof problem.detail === "string";
    return isProblem ? judge(response.status, problem as Problem) : stranger(server, response.status);
}

/** The failure of a `fetch`. In Jest, Node's errors are no instances of our `Error`. */
function unanswered(server: string, error: unknown, wasAborted: boolean): Failure {
    const cause = (error as Partial<Error> | null)?.cause ?? error;
    const wasSent = !(cause instanceof ConnectError);
    if (wasAborted) return silence("hung", server, wasSent ? "timed out" : cause.message, wasSent);
    const text = (cause as Partial<Error> | null)?.message ?? String(cause);
    if (wasSent || !cause.isUntrusted) return silence("broken", server, text, wasSent);
    const detail = `cannot use TLS with ${server} (${text}); check the address, and the option ca or QUORATE_CA`;
    return { kind: "untrusted", status: 0, problem: { code: "untrusted", detail }, mayBeApplied: false };
}
