// The addresses that a client can use, and the order in which a request tries them.

import { redact } from "./errors.js";

/** A cluster has a dozen members at most. */
export const SERVERS_MAX = 64;
/** While other servers answer, one that has hung is left alone for this long. */
const AVOID_MS = 1_000;
const LOOPBACK = /^(localhost|127\.\d+\.\d+\.\d+|\[::1\])$/;

/** Returns the origin of `http://HOST:PORT`, `https://HOST:PORT` or `HOST:PORT`. */
export function parseServer(address: string, scheme = "http"): string {
    const text = address.trim();
    const expected = "expected http://HOST:PORT, such as http://127.0.0.1:8001";
    // The text may contain a password, so the error does not repeat it.
    if (text.includes("@")) throw new TypeError(`a server's address must not contain a user; ${expected}`);
    const full = text.includes("://") ? text : `${scheme}://${text}`;
    const url = text.includes(":") && URL.canParse(full) ? new URL(full) : undefined;
    if (!url || !/^https?:$/.test(url.protocol) || url.href !== `${url.origin}/`)
        throw new TypeError(`${JSON.stringify(redact(text))} is not a server's address; ${expected}`);
    return url.origin;
}

export function isTls(server: string): boolean {
    return server.startsWith("https://");
}

/**
 * The configured servers, and the members that the cluster reports. The configured ones always stay in
 * use, because the advertised addresses may be unreachable, as behind a proxy.
 */
export class Servers {
    readonly #configured: string[];
    readonly #hasToken: boolean;
    #members: string[] = [];
    #witnesses: string[] = [];
    #preferred: string | undefined;
    /** The servers whose last request has failed, and until when they are avoided. */
    readonly #failed = new Map<string, number>();
    #order: readonly string[] | undefined;

    constructor(configured: string[], hasToken: boolean) {
        this.#configured = configured;
        this.#hasToken = hasToken;
        configured.forEach((server) => this.check(server));
    }

    /** All servers: the preferred one first, witnesses late, and those that have failed last. */
    get order(): readonly string[] {
        if (this.#order) return this.#order;
        const rank = (server: string) =>
            server === this.#preferred ? 0 : this.#failed.has(server) ? 3 : this.isWitness(server) ? 2 : 1;
        const all = [this.#preferred ?? [], this.#configured, this.#members, this.#witnesses].flat();
        // Of those that have failed, the one that did so last is the least promising.
        const failed = [...this.#failed.keys()];
        const sorted = [...new Set(all)].sort(
            (a, b) => rank(a) - rank(b) || failed.indexOf(a) - failed.indexOf(b),
        );
        return (this.#order = Object.freeze(sorted));
    }

    get first(): string {
        // There is at least one configured server.
        return this.order[0]!;
    }

    /** Returns the origin of an address from the caller, or throws if it must not be used. */
    check(address: string): string {
        const server = parseServer(address);
        if (!this.#exposesToken(server)) return server;
        throw new TypeError(`others could read the token on its way to ${server}; use https://`);
    }

    /** Returns the origin of an address from the cluster, unless it must not be used. */
    admit(address: string | null | undefined): string | undefined {
        if (!address || !URL.canParse(address)) return undefined;
        const { origin, protocol } = new URL(address);
        // The members behind a TLS proxy may advertise addresses without TLS.
        const hasOurScheme = this.#configured.some((server) => server.startsWith(protocol));
        return hasOurScheme && !this.#exposesToken(origin) ? origin : undefined;
    }

    setMembers(members: string[], witnesses: string[]): void {
        this.#members = members.slice(0, SERVERS_MAX);
        this.#witnesses = witnesses.slice(0, SERVERS_MAX);
        this.#order = undefined;
        for (const server of this.#failed.keys())
            if (!this.order.includes(server)) this.#failed.delete(server);
    }

    isWitness(server: string): boolean {
        return this.#witnesses.includes(server);
    }

    isAvoided(server: string): boolean {
        return performance.now() < (this.#failed.get(server) ?? 0);
    }

    prefer(server: string): void {
        if (server === this.#preferred) return;
        this.#preferred = server;
        this.#failed.delete(server);
        this.#order = undefined;
    }

    noteAnswer(server: string): void {
        if (this.#failed.delete(server)) this.#order = undefined;
    }

    noteFailure(server: string, hasHung: boolean): void {
        if (server === this.#preferred) this.#preferred = undefined;
        this.#failed.delete(server);
        this.#failed.set(server, hasHung ? performance.now() + AVOID_MS : 0);
        this.#order = undefined;
    }

    #exposesToken(server: string): boolean {
        return this.#hasToken && !isTls(server) && !LOOPBACK.test(new URL(server).hostname);
    }
}
