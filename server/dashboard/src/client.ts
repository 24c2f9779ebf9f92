// The page's client, with the token of this tab. All requests go through it.

import { Client, NotAppliedError, QuorateError } from "quorate";
import type { Fields, Int, Params, RequestOptions } from "quorate";

import { Store } from "./store";

const TOKEN_KEY = "quorate-token";
const COMMAND_TIMEOUT_MS = 10_000;
/** `get` and `post` ask each server once, so an outage shows at once. The doctor can take 15 s. */
const ONE_ROUND = { retry: false, timeoutMs: 30_000 };

/** A service's reply or answer. Only an answer that may be old has `age_ms`. */
type Stamped<T> = T & { revision: Int; age_ms?: number };

/** Each login and logout replaces the client. Nothing that an earlier one has loaded may stay. */
export const client = new Store(connect(sessionStorage.getItem(TOKEN_KEY) ?? undefined));
/** The error with which the cluster has refused the token, or its absence. */
export const rejection = new Store<QuorateError | undefined>(undefined);
/** Whether the cluster had a quorum at the last look. Without one, queries do not wait for it. */
export const hasQuorum = new Store(true);

/** The new client stays with the cluster and the server of `before`. */
function connect(token: string | undefined, before?: Client): Client {
    const server = before?.server ?? location.origin;
    const connected = new Client([server, location.origin], { token, cluster: before?.clusterId });
    connected.prefer(server);
    return connected;
}

export function hasToken(): boolean {
    return sessionStorage.getItem(TOKEN_KEY) !== null;
}

/** Checks the token, and keeps it for this tab. */
export async function logIn(token: string): Promise<void> {
    const candidate = connect(token, client.value);
    await candidate.request("GET", "/v1/cluster/whoami", ONE_ROUND);
    sessionStorage.setItem(TOKEN_KEY, token);
    replace(candidate);
}

export function logOut(): void {
    sessionStorage.removeItem(TOKEN_KEY);
    replace(connect(undefined, client.value));
}

function replace(next: Client): void {
    void client.value.close();
    rejection.set(undefined);
    client.set(next);
}

/** Runs `request`, and brings up the login if the cluster refuses the current token. */
async function send<T>(request: (client: Client) => Promise<T>): Promise<T> {
    const used = client.value;
    try {
        return await request(used);
    } catch (error) {
        if (used === client.value && hasCode(error, "unauthenticated")) rejection.set(error);
        throw error;
    }
}

/** Gets a path that a server answers from its own state. */
export function get<T>(path: string, options: RequestOptions) {
    return send((client) => client.request<T>("GET", path, { ...ONE_ROUND, ...options }));
}

/** Posts to a path without sessions, such as `/v1/cluster/transfer`. It takes effect at most once. */
export function post<T>(path: string, body: Fields, options: RequestOptions = {}) {
    return send((client) => client.request<T>("POST", path, { ...ONE_ROUND, body, ...options }));
}

/** Runs a command exactly once, or fails with an error that says if it may have been applied. */
export function command<T>(service: string, name: string, fields: Fields, fence?: number) {
    return send((client) => {
        const sender = fence === undefined ? client : client.fenced(fence);
        return sender.call<Stamped<T>>(service, name, fields, { timeoutMs: COMMAND_TIMEOUT_MS });
    });
}

/** Runs a linearizable query. Without a quorum, it falls back to a stale read, which has `age_ms`. */
export async function query<T>(service: string, name: string, fields: Params, signal?: AbortSignal) {
    const ask = (params: Params, signal?: AbortSignal) =>
        send((client) => client.query<Stamped<T>>(service, name, params, { signal }));
    if (hasQuorum.value) {
        const quorumLost = new AbortController();
        const unsubscribe = hasQuorum.subscribe(() => quorumLost.abort());
        try {
            return await ask(fields, AbortSignal.any([quorumLost.signal, ...(signal ? [signal] : [])]));
        } catch (error) {
            if (!quorumLost.signal.aborted && !(error instanceof NotAppliedError)) throw error;
        } finally {
            unsubscribe();
        }
    }
    return ask({ ...fields, read: "stale" }, signal);
}

/** Whether `error` is an error of the API with this code or refusal. */
export function hasCode(error: unknown, code: string): error is QuorateError {
    return error instanceof QuorateError && (error.code === code || error.problem.refusal === code);
}
