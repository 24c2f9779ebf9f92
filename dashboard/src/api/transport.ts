// Sends a request to one member after another, until one answers.
//
// The token goes only to the server of this page and to the members that the cluster names. After
// the first response, every request names the cluster's id, so another cluster refuses it.

import { Store } from "../store";
import { sleep } from "../time";
import { ApiError, type Problem, UNREACHABLE } from "./error";
import { parseJson } from "./json";

/** After this silence, a probe checks whether the server is slow or has stopped. */
const PROBE_AFTER_MS = 500;
/** The time limit of a probe. It grows while no server answers, because the network may be slow. */
const PROBE_TIMEOUT_MS = { min: 1_000, max: 8_000 };
const RETRY_PAUSE_MS = 150;
/** While another server answers, one that has failed is left alone for this long. */
const AVOID_MS = 5_000;
const TOKEN_KEY = "quorate-token";

export interface Call {
    path: string;
    /** With a body, the request is a POST. */
    body?: string;
    headers?: Record<string, string>;
    /** How long to start new attempts. Each server gets at least one. */
    retryForMs: number;
    /** Whether the request must not be repeated after it may have taken effect. */
    atMostOnce?: boolean;
    /** The origin of the only server to ask. */
    server?: string;
    signal?: AbortSignal;
}

/** The origin of the server that gets the next request. */
export const server = new Store(location.origin);
/** The error with which the cluster has refused the token, or its absence. */
export const rejection = new Store<ApiError | undefined>(undefined);

let members = [location.origin];
let clusterId: string | null = null;
let probeTimeoutMs = PROBE_TIMEOUT_MS.min;
const failedAt = new Map<string, number>();
/** Aborts all requests of a server when it stops answering. */
const lifelines = new Map<string, AbortController>();
const probes = new Map<string, Promise<void>>();

export function hasToken(): boolean {
    return sessionStorage.getItem(TOKEN_KEY) !== null;
}

export function setToken(token: string | null): void {
    if (token === null) sessionStorage.removeItem(TOKEN_KEY);
    else sessionStorage.setItem(TOKEN_KEY, token);
}

/** Sets the servers to fail over to. */
export function setMembers(urls: string[]): void {
    const origins = urls
        .filter((url) => url.startsWith(`${location.protocol}//`))
        .map((url) => new URL(url).origin);
    members = [...new Set([location.origin, ...origins])];
}

/** The origins of all members except the current one. */
export function otherMembers(): string[] {
    return members.filter((origin) => origin !== server.value);
}

/** Sends `call`, and returns the JSON of the first successful response. */
export async function send<T>(call: Call): Promise<T> {
    const deadline = performance.now() + call.retryForMs;
    let mayBeApplied = false;
    let failure: ApiError | undefined;
    for (;;) {
        const untried = call.server ? [call.server] : candidates();
        let hasAnswered = false;
        for (let origin; (origin = untried.shift());) {
            if (hasAnswered && isAvoided(origin)) continue;
            const before = server.value;
            try {
                const result = await attempt<T>(origin, call);
                if (!call.server && server.value === before) server.set(origin);
                return result;
            } catch (error) {
                if (!(error instanceof ApiError)) throw error;
                mayBeApplied ||= call.body !== undefined && error.problem.outcome !== "not_applied";
                hasAnswered ||= error.status !== 0;
                // A server's own words explain more than another one's silence.
                if (error.status !== 0 || !failure) failure = error;
                if (error.status === 401) rejection.set(error);
                // A service's refusal is stored in the session, so it also covers earlier attempts.
                if (error.problem.refusal) throw error;
                failure = failure.withOutcome(mayBeApplied ? "unknown" : "not_applied");
                if (!error.isTransient || (mayBeApplied && call.atMostOnce)) throw failure;
                const primary = untried.indexOf(error.problem.primary ?? "");
                if (primary > 0) untried.unshift(...untried.splice(primary, 1));
            }
        }
        if (!hasAnswered && !call.server) probeTimeoutMs = Math.min(2 * probeTimeoutMs, PROBE_TIMEOUT_MS.max);
        if (failure && performance.now() >= deadline) throw failure;
        await sleep(Math.min(failure?.problem.retry_after_ms ?? RETRY_PAUSE_MS, 1_000), call.signal);
    }
}

/** All members: the current one first, those that have just failed last. */
function candidates(): string[] {
    const rank = (origin: string) => (isAvoided(origin) ? 2 : origin === server.value ? 0 : 1);
    return members.toSorted((a, b) => rank(a) - rank(b));
}

function isAvoided(origin: string): boolean {
    return performance.now() - (failedAt.get(origin) ?? -Infinity) < AVOID_MS;
}

async function attempt<T>(origin: string, call: Call): Promise<T> {
    const token = sessionStorage.getItem(TOKEN_KEY);
    const headers = new Headers(call.headers);
    if (token !== null && !headers.has("Authorization")) headers.set("Authorization", `Bearer ${token}`);
    if (clusterId !== null) headers.set("Quorate-Cluster", clusterId);
    if (call.body !== undefined) headers.set("Content-Type", "application/json");
    const lifeline = lifelines.get(origin) ?? new AbortController();
    lifelines.set(origin, lifeline);
    const watchdog = setInterval(() => probe(origin), PROBE_AFTER_MS);
    const sentAt = performance.now();
    try {
        const response = await fetch(origin + call.path, {
            method: call.body === undefined ? "GET" : "POST",
            body: call.body,
            headers,
            credentials: "omit",
            redirect: "error",
            signal: AbortSignal.any([lifeline.signal, ...(call.signal ? [call.signal] : [])]),
        });
        failedAt.delete(origin);
        if (performance.now() - sentAt < PROBE_AFTER_MS) probeTimeoutMs = PROBE_TIMEOUT_MS.min;
        if (!response.ok) throw new ApiError(response.status, await readProblem(response));
        clusterId ??= response.headers.get("Quorate-Cluster");
        return parseJson(await response.text()) as T;
    } catch (error) {
        call.signal?.throwIfAborted();
        if (error instanceof ApiError) throw error;
        failedAt.set(origin, performance.now());
        throw new ApiError(0, { code: UNREACHABLE, detail: `${origin} does not answer.` });
    } finally {
        clearInterval(watchdog);
    }
}

async function readProblem(response: Response): Promise<Problem> {
    const text = await response.text();
    const isProblem = response.headers.get("Content-Type")?.startsWith("application/problem+json");
    if (isProblem) return parseJson(text) as unknown as Problem;
    return { code: "failed", detail: `${response.url} answered with the status ${response.status}.` };
}

/** A paused server accepts connections, and never answers. Only a time limit detects that. */
function probe(origin: string): void {
    if (probes.has(origin)) return;
    const signal = AbortSignal.timeout(probeTimeoutMs);
    const probing = fetch(`${origin}/healthz`, { credentials: "omit", cache: "no-store", signal })
        .catch(() => {
            lifelines.get(origin)?.abort();
            lifelines.delete(origin);
        })
        .then(() => void probes.delete(origin));
    probes.set(origin, probing);
}
