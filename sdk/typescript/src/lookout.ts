// Notices early that a request waits at a server that is not the primary any more.
//
// A second copy of the request would add load just when the cluster is slow. So the client asks a second
// server who leads, which answers as soon as a primary has confirmed that.

import type { Http } from "./http.js";
import type { Servers } from "./servers.js";

const QUESTION = { method: "GET", path: "/v1/status?confirm=true" };
const LIMIT_MS = 1_000;

export class Lookout {
    /** The addresses of the members, by their names. */
    addresses = new Map<string, string>();
    readonly #http: Http;
    readonly #servers: Servers;
    /** All waiting requests share it. */
    #question: Promise<string | undefined> | undefined;

    constructor(http: Http, servers: Servers) {
        this.#http = http;
        this.#servers = servers;
    }

    /** Whether a primary works at another address. */
    async isReplaced(server: string): Promise<boolean> {
        this.#question ??= this.#findPrimary(server).finally(() => (this.#question = undefined));
        return ((await this.#question) ?? server) !== server;
    }

    async #findPrimary(slow: string): Promise<string | undefined> {
        const other = this.#servers.order.find((server) => server !== slow);
        if (!other || this.addresses.size < 2) return undefined;
        const attempt = await this.#http.json<{ primary?: string } | null>(other, QUESTION, { ms: LIMIT_MS });
        if (attempt.kind !== "reply") return undefined;
        this.#servers.noteAnswer(other);
        return this.addresses.get(attempt.value?.primary ?? "");
    }
}
