// One client's connections. Node's own `fetch` cannot trust a private CA or close its sockets, and it
// uses the process's dispatcher, which may pass the token to a proxy.

import http, { type IncomingMessage } from "node:http";
import https from "node:https";
import type { Socket } from "node:net";
import { type Answer, ConnectError, type Network, type Settings } from "../platform.js";
import { isTls } from "../servers.js";
import { onAbort } from "../time.js";
import { Authority, type Trust } from "./authority.js";
import { lookup } from "./lookup.js";
import { Ramp } from "./ramp.js";

/** Servers keep an idle connection longer, so no request uses one that is being closed. */
const IDLE_MS = 30_000;
/** Without `proxyEnv`, an agent on Deno follows `NODE_USE_ENV_PROXY`. */
const AGENT = { keepAlive: true, timeout: IDLE_MS, lookup, proxyEnv: {} };
const TLS_FAILURE = /CERT|SSL|ISSUER|SIGNATURE|EPROTO/;

export class Pool implements Network {
    readonly #plain = new http.Agent(AGENT);
    readonly #secure = new https.Agent(AGENT);
    readonly #origins = new WeakMap<Socket, string>();
    readonly #ramps = new Map<string, Ramp>();
    readonly #authority: Authority;
    #isClosed = false;

    /** Trusts only `ca`, or Node's usual CAs without one. */
    constructor({ ca, rereadCa }: Settings) {
        this.#authority = new Authority(ca, rereadCa);
    }

    /** Sends a request, and once more if the certificate is refused and there is a newer CA. */
    readonly fetch = async (url: string, init: RequestInit): Promise<Answer> => {
        const { trust } = this.#authority;
        try {
            return await this.#send(url, init, trust);
        } catch (error) {
            const { cause } = error as Error;
            if (!(cause instanceof ConnectError && cause.isUntrusted)) throw error;
            this.#authority.reread();
            if (this.#authority.trust === trust) throw error;
            return this.#send(url, init, this.#authority.trust);
        }
    };

    readonly closeIdle = (url: string): void => {
        const { origin } = new URL(url);
        const { freeSockets } = isTls(url) ? this.#secure : this.#plain;
        for (const socket of Object.values(freeSockets).flat())
            if (socket && this.#origins.get(socket) === origin) socket.destroy();
    };

    readonly currentCa = (): string | undefined => this.#authority.trust.ca?.toString();

    readonly close = (): void => {
        this.#isClosed = true;
        this.#plain.destroy();
        this.#secure.destroy();
    };

    async #send(url: string, init: RequestInit, trust: Trust): Promise<Answer> {
        if (!isTls(url)) return this.#exchange(url, init, this.#open(url, init, { agent: this.#plain }));
        const { origin } = new URL(url);
        const ramp = this.#ramps.get(origin) ?? new Ramp();
        this.#ramps.set(origin, ramp);
        const turn = await ramp.enter(init.signal ?? undefined);
        if (turn === "aborted") throw notSent(new Error("no connection was ready"));
        if (turn === "busy") return overloaded(origin);
        let request;
        try {
            request = this.#open(url, init, { agent: this.#secure, ...trust });
        } catch (error) {
            ramp.leave();
            throw error;
        }
        request.once("response", () => ramp.noteAnswer()).once("close", () => ramp.leave());
        request.once("socket", (socket) => {
            if (socket.connecting) socket.once("secureConnect", () => ramp.add(socket));
        });
        return this.#exchange(url, init, request);
    }

    #open(url: string, { method, headers: given, body }: RequestInit, options: https.RequestOptions) {
        if (this.#isClosed) throw notSent(new Error("the client is closed"));
        // Some firewalls reject a request without a user agent.
        const headers: http.OutgoingHttpHeaders = { "user-agent": "quorate", ...(given as object) };
        if (typeof body === "string") headers["content-length"] = Buffer.byteLength(body);
        return (isTls(url) ? https : http).request(url, { method, headers, ...options });
    }

    #exchange(url: string, { body, signal }: RequestInit, request: http.ClientRequest): Promise<Answer> {
        return new Promise((resolve, reject) => {
            let mayBeSent = false;
            const fail = (error: NodeJS.ErrnoException) =>
                reject(mayBeSent && error.syscall !== "connect" ? error : notSent(error));
            request.on("socket", (socket) => {
                mayBeSent = !socket.connecting;
                if (mayBeSent) return;
                this.#origins.set(socket, new URL(url).origin);
                socket.once(isTls(url) ? "secureConnect" : "connect", () => (mayBeSent = true));
            });
            request.on("response", (response) => resolve(toAnswer(response)));
            request.on("error", fail);
            const abort = () => {
                const error = new Error("the request was aborted");
                request.destroy(error);
                if (signal?.reason === "timeout") this.closeIdle(url);
                fail(error);
            };
            request.on("upgrade", abort);
            request.end(body ?? undefined);
            request.on("close", onAbort(signal ?? undefined, abort));
        });
    }
}

function notSent({ code = "", message }: NodeJS.ErrnoException): Error {
    const reason = /wrong.version.number/i.test(message) ? "it speaks plain HTTP" : message.trim() || code;
    return new Error("cannot connect", { cause: new ConnectError(reason, TLS_FAILURE.test(code)) });
}

/** The answer after which a call pauses, and tries the same server again. */
function overloaded(origin: string): Answer {
    const detail = `earlier requests use all connections to ${origin}; send fewer at once`;
    const chunks = [
        Buffer.from(JSON.stringify({ code: "overloaded", detail, outcome: "not_applied" })),
    ].values();
    const reader = { read: () => Promise.resolve(chunks.next()), cancel: () => Promise.resolve() };
    return { ok: false, status: 503, headers: { get: () => null }, body: { getReader: () => reader } };
}

function toAnswer(response: IncomingMessage): Answer {
    const status = response.statusCode ?? 0;
    const chunks: AsyncIterator<Uint8Array, undefined> = response[Symbol.asyncIterator]();
    const reader = { read: () => chunks.next(), cancel: () => Promise.resolve(void response.destroy()) };
    return {
        ok: status >= 200 && status < 300,
        status,
        headers: { get: (name) => response.headers[name]?.toString() ?? null },
        body: { getReader: () => reader },
    };
}
