// The addresses that a client can use, and the order in which a request tries them.
//
// A firewall may drop all that is sent to the addresses that the cluster advertises. So a request goes
// to addresses that have answered, or else to the caller's. Probes find out about the others.

import type { Failure } from "./attempt.js";
import { redact } from "./errors.js";
import type { Probes } from "./probes.js";

/** A cluster has a dozen members at most. */
export const SERVERS_MAX = 64;
/** How many addresses from redirects the client remembers. */
const HINTS_MAX = 8;
const CONNECT_MAX_MS = 8_000;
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

/** What the attempts and probes at an address have shown. */
interface Standing {
    /** Whether our cluster has ever answered there. At an address from the caller, any answer counts. */
    isProven: boolean;
    /** Whether it has timed out, and not answered since. Other failures cost a request little time. */
    isSilent: boolean;
    /** Whether its last answer was that of a stranger. */
    isWrong: boolean;
    isProbed: boolean;
    /** Twice the last time limit that ended before a request was sent. It is 0 while the server responds. */
    connectMs: number;
    /** Orders the addresses whose last attempt has failed. It is 0 for the others. */
    failure: number;
}

interface Policy {
    hasToken: boolean;
    /** Whether to use addresses that are not from the caller. */
    discover: boolean;
}

/** The configured servers, which always stay in use, and the members that the cluster reports. */
export class Servers {
    readonly configured: readonly string[];
    readonly #policy: Policy;
    readonly #probes: Probes;
    readonly #standings = new Map<string, Standing>();
    readonly #listeners = new Set<() => void>();
    #members: string[] = [];
    #witnesses: string[] = [];
    #hints: string[] = [];
    #preferred: string | undefined;
    #failures = 0;
    #order: readonly string[] | undefined;

    constructor(configured: string[], policy: Policy, probes: Probes) {
        this.configured = configured;
        this.#policy = policy;
        this.#probes = probes;
        configured.forEach((server) => this.check(server));
    }

    /** All servers by tier. In each: the preferred one first, witnesses late, and the latest to fail last. */
    get order(): readonly string[] {
        if (this.#order) return this.#order;
        const rank = (server: string) =>
            server === this.#preferred ? 0 : 2 * this.#of(server).failure + (this.isWitness(server) ? 2 : 1);
        const all = [this.#preferred ?? [], this.configured, this.#members, this.#witnesses, this.#hints];
        const sorted = [...new Set(all.flat())].sort(
            (a, b) => this.#tier(a) - this.#tier(b) || rank(a) - rank(b),
        );
        return (this.#order = Object.freeze(sorted));
    }

    /** The servers that a request tries: those of the best tier. */
    get usable(): readonly string[] {
        return this.order.filter((server) => this.#tier(server) === this.#tier(this.first));
    }

    /** Whether no address can lead to a server of our cluster. */
    get areAllWrong(): boolean {
        return this.order.every((server) => this.#of(server).isWrong || this.isWitness(server));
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
        if (!this.#policy.discover) return this.configured.find((server) => server === origin);
        // The members behind a TLS proxy may advertise addresses without TLS.
        const hasOurScheme = this.configured.some((server) => server.startsWith(protocol));
        return hasOurScheme && !this.#exposesToken(origin) ? origin : undefined;
    }

    setMembers(members: string[], witnesses: string[]): void {
        this.#members = members.slice(0, SERVERS_MAX);
        this.#witnesses = witnesses.slice(0, SERVERS_MAX);
        this.#order = undefined;
        for (const server of this.#standings.keys())
            if (!this.order.includes(server)) this.#standings.delete(server);
    }

    /** Remembers the address in a redirect, and returns its origin, unless it must not be used. */
    addHint(address: string | null | undefined): string | undefined {
        const server = this.admit(address);
        if (!server || this.order.includes(server)) return server;
        this.#hints = [server, ...this.#hints].slice(0, HINTS_MAX);
        this.#order = undefined;
        return server;
    }

    isWitness(server: string): boolean {
        return this.#witnesses.includes(server);
    }

    isResponsive(server: string): boolean {
        const { isProven, isSilent } = this.#of(server);
        return isProven && !isSilent;
    }

    /** The least time that an attempt needs. Otherwise, each new call would cut a slow handshake short. */
    connectMs(server: string): number {
        return this.#of(server).connectMs;
    }

    noteSlowConnect(server: string, limitMs: number): void {
        this.#update(server, { connectMs: Math.min(2 * limitMs, CONNECT_MAX_MS) });
    }

    /** Calls `listener` whenever a server becomes responsive. Returns a function that cancels this. */
    onResponsive(listener: () => void): () => void {
        this.#listeners.add(listener);
        return () => this.#listeners.delete(listener);
    }

    prefer(server: string): void {
        if (server === this.#preferred) return;
        this.#preferred = server;
        this.#order = undefined;
        this.noteAnswer(server);
    }

    noteAnswer(server: string): void {
        const { isProven, isSilent, isWrong, failure } = this.#of(server);
        if (isProven && !isSilent && !isWrong && failure === 0) return;
        this.#update(server, { isProven: true, isSilent: false, isWrong: false, failure: 0 });
    }

    /** Records a failed attempt, and probes the other servers that requests do not use. */
    noteFailure(server: string, failure: Pick<Failure, "kind" | "status">): void {
        if (failure.kind !== "busy") {
            if (server === this.#preferred) this.#preferred = undefined;
            this.#of(server).failure = ++this.#failures;
        }
        this.#record(server, failure);
        for (const other of this.order)
            if (other !== server && !this.isResponsive(other) && !this.#of(other).isProbed)
                void this.probe(other);
    }

    /** Returns whether a server of our cluster answers at this address. */
    async probe(server: string): Promise<boolean> {
        this.#of(server).isProbed = true;
        const attempt = await this.#probes.check(server);
        this.#of(server).isProbed = false;
        if (attempt.kind === "reply")
            this.#update(server, { isProven: true, isSilent: false, isWrong: false });
        // A request may have got an answer while the probe waited.
        else if (!this.isResponsive(server)) this.#record(server, attempt);
        return attempt.kind === "reply";
    }

    #record(server: string, { kind, status }: Pick<Failure, "kind" | "status">): void {
        const { isProven, isSilent } = this.#of(server);
        this.#update(server, {
            // A proxy may not pass the path of a probe on.
            isProven: isProven || (status > 0 && this.configured.includes(server)),
            isSilent: kind === "hung" || (isSilent && status === 0),
            isWrong: kind === "foreign" || kind === "untrusted",
        });
    }

    #update(server: string, changes: Partial<Standing>): void {
        const wasResponsive = this.isResponsive(server);
        Object.assign(this.#of(server), changes);
        this.#order = undefined;
        if (!this.isResponsive(server)) return;
        this.#of(server).connectMs = 0;
        if (!wasResponsive) this.#listeners.forEach((listener) => listener());
    }

    /** From the best: responsive; proven but silent; configured; only reported. */
    #tier(server: string): number {
        const { isProven, isSilent } = this.#of(server);
        if (isProven) return isSilent ? 1 : 0;
        return this.configured.includes(server) ? 2 : 3;
    }

    #of(server: string): Standing {
        const known = this.#standings.get(server);
        if (known) return known;
        const standing = {
            isProven: false,
            isSilent: false,
            isWrong: false,
            isProbed: false,
            connectMs: 0,
            failure: 0,
        };
        this.#standings.set(server, standing);
        return standing;
    }

    #exposesToken(server: string): boolean {
        return this.#policy.hasToken && !isTls(server) && !LOOPBACK.test(new URL(server).hostname);
    }
}
