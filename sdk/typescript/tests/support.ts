import { afterEach, beforeEach, inject, onTestFinished, vi } from "vitest";
import { type BatchCommand, Client, type ClientOptions } from "../src/node/index.js";

declare module "vitest" {
    interface ProvidedContext {
        shared: { project: string; plain: string; secured: string; keys: string };
    }
}

export const shared = inject("shared");

/** A client of the shared cluster, which is closed after the test. */
export function connect(options: ClientOptions = {}, servers: string | string[] = shared.plain): Client {
    const client = new Client(servers, { timeoutMs: 60_000, ...options });
    onTestFinished(() => client.close());
    return client;
}

export interface Seen {
    server: string;
    path: string;
    headers: Record<string, string>;
    body: string;
    signal: AbortSignal;
}

type Handler = (request: Seen) => Response | Promise<Response> | undefined;

/** A `fetch` that records its requests. Those that `handler` does not answer go to `otherwise`. */
export function intercept(
    handler: Handler = () => undefined,
    otherwise: NonNullable<ClientOptions["fetch"]> = fetch,
) {
    const seen: Seen[] = [];
    const recording = async (url: string, init: RequestInit) => {
        const { origin, pathname, search } = new URL(url);
        const request = { ...init, server: origin, path: pathname + search } as Seen;
        seen.push(request);
        return handler(request) ?? otherwise(url, init);
    };
    return { fetch: recording, to: (prefix: string) => seen.filter(({ path }) => path.startsWith(prefix)) };
}

export const [A, B, C] = ["http://127.0.0.1:1", "http://127.0.0.1:2", "http://127.0.0.1:3"];

/** A client whose servers are `handler`. They open sessions, and answer the rest with `{}`. */
export function stub(handler: Handler, servers = [A], options: ClientOptions = {}) {
    let session = 0;
    const usual = async (url: string) => reply(url.endsWith("/v1/sessions") ? { session: ++session } : {});
    const { fetch, to } = intercept(handler, usual);
    return { client: connect({ fetch, ...options }, servers), to };
}

export function reply(body: unknown, status = 200): Response {
    return Response.json(body, { status, headers: { "quorate-cluster": "a".repeat(32) } });
}

export function problem(status: number, code: string, fields: object = {}): Response {
    return reply({ code, detail: code, outcome: "not_applied", ...fields }, status);
}

export function hang({ signal }: Seen): Promise<never> {
    return aborted(signal).then(() => Promise.reject(signal.reason));
}

export function aborted(signal: AbortSignal): Promise<unknown> {
    return new Promise((resolve) =>
        signal.aborted ? resolve(0) : signal.addEventListener("abort", resolve),
    );
}

export function add(name: string): BatchCommand {
    return { counter: { add: { name, amount: 1 } } };
}

/** Gives each test of the file a clock that only it moves. */
export function useFakeClock(): void {
    beforeEach(() => {
        vi.useFakeTimers({
            toFake: ["setTimeout", "clearTimeout", "setInterval", "clearInterval", "Date", "performance"],
        });
    });
    afterEach(() => void vi.useRealTimers());
}

/** Moves the clock until the call has ended. Returns its reply or its error. */
export async function end(call: Promise<unknown>): Promise<unknown> {
    let result: [unknown] | undefined;
    void call.catch((error) => error).then((value) => (result = [value]));
    while (!result) await vi.advanceTimersByTimeAsync(50);
    return result[0];
}
