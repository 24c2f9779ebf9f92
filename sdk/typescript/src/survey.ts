// Checks that the configured addresses belong to one cluster.
//
// Otherwise the first answer would choose the cluster, and two programs with the same list could each hold "the
// same" lock. So before its first request, a client asks all addresses at once. Those that are down do not count.

import { RefusedError } from "./errors.js";
import type { Http } from "./http.js";
import type { Servers } from "./servers.js";
import { msUntil, type Patience, within } from "./time.js";

/** How long the first request waits for an address that hangs. */
const LIMIT_MS = 500;

export class Survey {
    readonly #http: Http;
    readonly #servers: Servers;
    #hasPassed: boolean;
    #asking: Promise<void> | undefined;
    /** Each address with its cluster, if there are several clusters. */
    #mixed: string | undefined;

    constructor(http: Http, servers: Servers) {
        this.#http = http;
        this.#servers = servers;
        this.#hasPassed = http.clusterId !== undefined || new Set(servers.configured).size === 1;
    }

    get hasPassed(): boolean {
        return this.#hasPassed;
    }

    /** Throws if the addresses belong to several clusters. It leaves the request half of its time. */
    async check(patience: Patience): Promise<void> {
        if (this.#mixed === undefined) {
            const limitMs = Math.min(LIMIT_MS, msUntil(patience.deadline) / 2);
            this.#asking ??= this.#askAll(limitMs).finally(() => (this.#asking = undefined));
            await within(this.#asking, patience);
        }
        if (this.#mixed === undefined) return;
        const detail = `the list of servers mixes clusters: ${this.#mixed}. Correct it, or set the option cluster`;
        throw new RefusedError({ code: "wrong_cluster", detail, outcome: "not_applied" }, 409);
    }

    async #askAll(limitMs: number): Promise<void> {
        const ask = async (server: string) => ({
            server,
            cluster: await this.#http.clusterAt(server, limitMs),
        });
        const found = (await Promise.all(this.#servers.configured.map(ask))).filter(({ cluster }) => cluster);
        if (new Set(found.map(({ cluster }) => cluster)).size > 1) {
            this.#mixed = found
                .map(({ server, cluster }) => `${server} belongs to cluster ${cluster}`)
                .join("; ");
            return;
        }
        // Requests then begin at an address that answers.
        found.forEach(({ server }) => this.#servers.noteAnswer(server));
        this.#hasPassed = found.length > 0 || this.#http.hasAnswered;
    }
}
