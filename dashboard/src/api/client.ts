// All requests of the dashboard. Each one follows a failover, and rejects with an `ApiError`.

import { Store } from "../store";
import { ApiError, hasCode, type Problem } from "./error";
import { type Int, type Json, toJson } from "./json";
import { type Call, rejection, send, setToken } from "./transport";

/** Long enough for an election, and short enough to show old data soon after a lost quorum. */
const READ_RETRY_MS = 1_500;
const COMMAND_RETRY_MS = 10_000;
/**
 * A browser opens six HTTP/1.1 connections to a host. Queries, which can wait for a quorum, get three.
 * That leaves room for a command, the status and a probe.
 */
const QUERY_SLOTS = 3;

export type Params = Record<string, string | Int | boolean | null | undefined | string[]>;

/** A service's reply or answer. Only an answer that may be old has `age_ms`. */
export type Stamped<T> = T & { revision: Int; age_ms?: number };

/** Whether the cluster had a quorum at the last look. Without one, queries do not wait for it. */
export const hasQuorum = new Store(true);

/** Gets a path that a server answers from its own state. `server` asks only that one. */
export function get<T>(path: string, params: Params = {}, options: Pick<Call, "signal" | "server"> = {}) {
    return send<T>({ path: withParams(path, params), retryForMs: 0, ...options });
}

/** Posts to a path without sessions, such as `/v1/cluster/transfer`. It takes effect at most once. */
export function post<T>(path: string, body: Json, options: Pick<Call, "server"> = {}) {
    return send<T>({ path, body: toJson(body), retryForMs: READ_RETRY_MS, atMostOnce: true, ...options });
}

/** Checks the token, and keeps it for this tab. */
export async function logIn(token: string): Promise<void> {
    if (!/^[!-~]+$/.test(token))
        throw new Error("This is not a token. A token is one word of ASCII characters.");
    await send({ path: "/v1/cluster/whoami", headers: { Authorization: `Bearer ${token}` }, retryForMs: 0 });
    setToken(token);
    restart();
}

export function logOut(): void {
    setToken(null);
    restart();
}

/** Changes with each login and logout. Nothing that an earlier token has loaded may stay. */
export const logins = new Store(0);

function restart(): void {
    session = undefined;
    rejection.set(undefined);
    logins.set(logins.value + 1);
}

let freeSlots = QUERY_SLOTS;
const waitingQueries: (() => void)[] = [];

/** Runs a linearizable query. Without a quorum, it falls back to a stale read, which has `age_ms`. */
export async function query<T>(service: string, name: string, fields: Params = {}, signal?: AbortSignal) {
    const ask = (params: Params, retryForMs: number, signal?: AbortSignal) =>
        send<Stamped<T>>({ path: withParams(servicePath(service, name), params), retryForMs, signal });
    if (freeSlots > 0) freeSlots--;
    else await new Promise<void>((resolve) => waitingQueries.push(resolve));
    const quorumLost = new AbortController();
    const unsubscribe = hasQuorum.subscribe(() => quorumLost.abort());
    try {
        if (hasQuorum.value) {
            try {
                return await ask(
                    fields,
                    READ_RETRY_MS,
                    AbortSignal.any([quorumLost.signal, ...(signal ? [signal] : [])]),
                );
            } catch (error) {
                if (!quorumLost.signal.aborted && !(error instanceof ApiError && error.isTransient))
                    throw error;
            }
        }
        return await ask({ ...fields, read: "stale" }, 0, signal);
    } finally {
        unsubscribe();
        const next = waitingQueries.shift();
        if (next) next();
        else freeSlots++;
    }
}

/** Runs a command exactly once, or fails with the outcome `not_applied` or `unknown`. */
export function command<T>(service: string, name: string, fields: Json) {
    return inSession<Stamped<T>>(servicePath(service, name), fields, 1);
}

/** Runs up to 4,096 commands, such as `{ jobs: { retry: { id } } }`, each exactly once. */
export function batch<T>(commands: Json[]) {
    return inSession<(Stamped<T> | { refused: Problem })[]>("/v1/batch", commands, commands.length);
}

let session: { id: Int; next: number } | undefined;
let lastCommand: Promise<unknown> = Promise.resolve();

/** Commands go one at a time, so each one acknowledges all earlier replies. */
function inSession<T>(path: string, body: Json, count: number): Promise<T> {
    const run = async (): Promise<T> => {
        const isNew = !session;
        const own = (session ??= await openSession());
        const headers = {
            "Quorate-Session": String(own.id),
            "Quorate-Sequence": String(own.next),
            "Quorate-Acked": String(own.next - 1),
        };
        own.next += count;
        try {
            return await send<T>({ path, body: toJson(body), headers, retryForMs: COMMAND_RETRY_MS });
        } catch (error) {
            if (!hasCode(error, "session_expired")) throw error;
            session = undefined;
            if (isNew || error.problem.outcome === "unknown") throw error;
            return run();
        }
    };
    const result = lastCommand.then(run, run);
    lastCommand = result;
    return result;
}

async function openSession(ttl_ms?: number) {
    try {
        const opened = await send<{ session: Int }>({
            path: "/v1/sessions",
            body: toJson({ ttl_ms }),
            retryForMs: READ_RETRY_MS,
        });
        return { id: opened.session, next: 1 };
    } catch (error) {
        // The command itself was never sent.
        throw error instanceof ApiError ? error.withOutcome("not_applied") : error;
    }
}

/**
 * Returns a function that sends a write to one server, once. The write changes no data: it renews a
 * session, which expires by itself.
 */
export async function harmlessWrite() {
    const path = `/v1/sessions/${(await openSession(5_000)).id}/keepalive`;
    return (server: string, signal: AbortSignal) => send({ path, body: "{}", retryForMs: 0, server, signal });
}

function servicePath(service: string, name: string): string {
    return `/v1/${encodeURIComponent(service)}/${encodeURIComponent(name)}`;
}

function withParams(path: string, params: Params): string {
    const pairs = Object.entries(params).flatMap(([name, value]) =>
        [value ?? []].flat().map((part) => `${encodeURIComponent(name)}=${encodeURIComponent(String(part))}`),
    );
    return pairs.length > 0 ? `${path}?${pairs.join("&")}` : path;
}
