// One attempt at one server.
//
// Session ids, watch positions and fencing tokens are valid in only one cluster. So after the first
// reply, each request names the cluster's id, and responses of other clusters are rejected.

import { type Attempt, type Failure, judge, silence, stranger } from "./attempt.js";
import type { Problem } from "./errors.js";
import { type Int, parseJson } from "./json.js";
import { ConnectError, type Fetch } from "./platform.js";
import { after, follow, msUntil } from "./time.js";
import type { Token } from "./token.js";

/** The maximum length of a reply. Those of servers are much shorter. */
const REPLY_MAX = 64 << 20;
/** The time limit of a probe. It grows while probes fail, because the network may be slow. */
const PROBE_MS = { min: 1_000, max: 8_000 };
const CLUSTER_ID = /^[0-9a-f]{32}$/i;

export type Params = Readonly<
    Record<string, string | Int | boolean | null | undefined | readonly (string | Int)[]>
>;

export interface HttpRequest {
    method: string;
    path: string;
    body?: string | undefined;
    headers?: Record<string, string>;
    /** For a request that may take long: probe the server at this interval, and leave it if it hangs. */
    probeMs?: number;
}

/** Limits an attempt. */
export interface Limit {
    ms: number;
    signal?: AbortSignal | undefined;
}

export interface Stream {
    server: string;
    body: ReadableStream<Uint8Array>;
    /** Closes the connection. */
    controller: AbortController;
}

type Read<T> = (response: Response, controller: AbortController) => Attempt<T> | Promise<Attempt<T>>;

export function withParams(path: string, params: Params = {}): string {
    const pairs = Object.entries(params).flatMap(([name, value]) =>
        [value ?? []].flat().map((part) => `${encodeURIComponent(name)}=${encodeURIComponent(String(part))}`),
    );
    return pairs.length > 0 ? `${path}${path.includes("?") ? "&" : "?"}${pairs.join("&")}` : path;
}

export class Http {
    clusterId: string | undefined;
    /** Whether a server of the cluster has ever replied. */
    hasConnected = false;
    readonly token: Token;
    readonly #fetch: Fetch;
    readonly #probes = new Map<string, Promise<boolean>>();
    #probeMs = PROBE_MS.min;

    constructor(fetch: Fetch, token: Token, clusterId: string | undefined) {
        if (clusterId !== undefined && !CLUSTER_ID.test(clusterId))
            throw new TypeError("cluster must be 32 hexadecimal digits, as `quorate cluster status` shows");
        this.#fetch = fetch;
        this.token = token;
        this.clusterId = clusterId?.toLowerCase();
    }

    /** Sends a request whose reply is JSON. */
    json<T>(server: string, request: HttpRequest, limit: Limit): Promise<Attempt<T>> {
        return this.#attempt(server, request, limit, async (response) => {
            const value = await readJson(response);
            return value === undefined
                ? stranger(server, response.status)
                : { kind: "reply", value: value as T };
        });
    }

    /** Opens a stream of server-sent events. The limit ends when the stream begins. */
    stream(server: string, request: HttpRequest, limit: Limit): Promise<Attempt<Stream>> {
        return this.#attempt<Stream>(server, request, limit, ({ headers, body, status }, controller) => {
            if (body && headers.get("content-type")?.startsWith("text/event-stream"))
                return { kind: "reply", value: { server, body, controller } };
            controller.abort();
            return stranger(server, status);
        });
    }

    /** Whether a server of this cluster answers at this address. Callers share a probe. */
    probe(server: string): Promise<boolean> {
        const probe = this.#probes.get(server) ?? this.#probe(server);
        this.#probes.set(server, probe);
        return probe;
    }

    /**
     * Probes a server at an interval, and aborts `controller` if it hangs. A paused server accepts
     * connections, and never answers. Returns a function that ends the probes.
     */
    guard(server: string, intervalMs: number, controller: AbortController): () => void {
        let isOver = false;
        const check = async () => {
            if (!(await this.probe(server)) && !isOver) controller.abort();
        };
        const timer = setInterval(() => void check(), intervalMs);
        return () => {
            isOver = true;
            clearInterval(timer);
        };
    }

    async #probe(server: string): Promise<boolean> {
        const [ms, began] = [this.#probeMs, performance.now()];
        const request = { method: "GET", path: "/healthz" };
        const { kind } = await this.#send(server, request, { ms }, async (response) => ({
            kind: "reply",
            value: await readJson(response),
        }));
        this.#probes.delete(server);
        if (kind === "hung") this.#probeMs = Math.min(2 * ms, PROBE_MS.max);
        else if (performance.now() - began < PROBE_MS.min) this.#probeMs = PROBE_MS.min;
        return kind === "reply" || kind === "busy" || kind === "refused";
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

    async #send<T>(
        server: string,
        { method, path, body, headers: extra, probeMs }: HttpRequest,
        limit: Limit,
        read: Read<T>,
    ): Promise<Attempt<T>> {
        const headers = { ...extra };
        if (body !== undefined) headers["content-type"] = "application/json";
        if (this.token.value) headers["authorization"] = `Bearer ${this.token.value}`;
        if (this.clusterId) headers["quorate-cluster"] = this.clusterId;
        const controller = new AbortController();
        const cancels = [after(limit.ms, () => controller.abort()), follow(controller, limit.signal)];
        if (probeMs) cancels.push(this.guard(server, probeMs, controller));
        const began = performance.now();
        try {
            const response = await this.#fetch(server + path, {
                method,
                headers,
                body: body ?? null,
                signal: controller.signal,
                credentials: "omit",
                // With "error", undici fails on a 421, because it cannot send the body a second time.
                redirect: "manual",
                // Otherwise, a browser makes a request wait for an earlier one with the same URL.
                cache: "no-store",
            });
            if (performance.now() - began < PROBE_MS.min / 2) this.#probeMs = PROBE_MS.min;
            const foreign = this.#checkCluster(server, response, "quorate-cluster" in headers);
            if (foreign) controller.abort();
            return (
                foreign ?? (await (response.ok ? read(response, controller) : readProblem(server, response)))
            );
        } catch (error) {
            return controller.signal.aborted
                ? silence("hung", server, "timed out", true)
                : broken(server, error);
        } finally {
            cancels.forEach((cancel) => cancel());
        }
    }

    #checkCluster(server: string, response: Response, wasNamed: boolean): Failure | undefined {
        const id = response.headers.get("quorate-cluster")?.toLowerCase();
        if (!id || !CLUSTER_ID.test(id)) return undefined;
        // An error may come from a detector or a peer port at a wrong address.
        if (response.ok) this.clusterId ??= id;
        this.hasConnected ||= id === this.clusterId;
        if (!this.clusterId || id === this.clusterId) return undefined;
        const detail =
            `this client uses cluster ${this.clusterId}, but ${server} belongs to cluster ${id}. ` +
            "If that has replaced the old one, as after a restore, create a new client";
        return judge(409, { code: "wrong_cluster", detail, outcome: wasNamed ? "not_applied" : "unknown" });
    }
}

/** Returns `undefined` if the body is not JSON. */
async function readJson(response: Response): Promise<unknown> {
    const reader = response.body?.getReader();
    const decoder = new TextDecoder();
    let text = "";
    for (let chunk; (chunk = await reader?.read())?.value;) {
        text += decoder.decode(chunk.value, { stream: true });
        if (text.length <= REPLY_MAX) continue;
        await reader?.cancel();
        throw new RangeError("its reply exceeds 64 MiB");
    }
    try {
        return parseJson(text);
    } catch {
        return undefined;
    }
}

async function readProblem(server: string, response: Response): Promise<Failure> {
    const problem = (await readJson(response)) as Partial<Problem> | null | undefined;
    const isProblem = typeof problem?.code === "string" && typeof problem.detail === "string";
    return isProblem ? judge(response.status, problem as Problem) : stranger(server, response.status);
}

function broken(server: string, error: unknown): Failure {
    const cause = error instanceof Error && error.cause instanceof Error ? error.cause : error;
    const text = cause instanceof Error ? cause.message : String(cause);
    if (!(cause instanceof ConnectError && cause.isUntrusted))
        return silence("broken", server, text, !(cause instanceof ConnectError));
    const detail = `cannot use TLS with ${server} (${text}); check the address, and the option ca or QUORATE_CA`;
    return { kind: "untrusted", status: 0, problem: { code: "untrusted", detail }, mayBeApplied: false };
}
