// The fences of the locks and jobs under which this process runs, as `quorate lock run` and `jobs work` pass
// them on. They belong to the client and not to a handle, so no command can miss them.
//
// - `QUORATE_FENCES` lists them, outermost first: `CLUSTER:TOKEN:lock` for a lock, `CLUSTER:TOKEN` for a job.
// - `QUORATE_FENCE` is the token of the innermost lock. A script leaves its fences by clearing this variable,
//   so a list with a lock counts only while it is set. If the list has no lock, the token's cluster is unknown,
//   so it goes to any cluster.
// - `QUORATE_JOB` is the number of the innermost job.

import { ignoreFailure, isRefusal, RefusedError } from "./errors.js";
import type { Replies } from "./schema.js";
import type { Patience } from "./time.js";
import type { Transport } from "./transport.js";

export const FENCES_MAX = 16;

const ENTRY = /^([0-9a-f]{32}):(\d+)(:lock)?$/;
const OF_LOCKS = ["renew_lease", "revoke_lease", "collect", "release", "cancel"];
const RENEWALS_AND_RELEASES = new Map([
    ["locks", OF_LOCKS],
    ["quorate-locks", OF_LOCKS],
    ["jobs", ["heartbeat", "acknowledge", "fail", "leave"]],
    ["quorate-queues", ["renew", "postpone"]],
    ["chat", ["logout"]],
]);

/** A token means nothing in another cluster than the one that granted it. */
export interface InheritedFence {
    cluster: string | undefined;
    token: number;
    isLock: boolean;
    /** The number of the innermost job. */
    job?: string | undefined;
}

export function readFences(environment: Record<string, string | undefined>): InheritedFence[] {
    const fences = environment.QUORATE_FENCES ? environment.QUORATE_FENCES.split(",").map(parseEntry) : [];
    const innermost = environment.QUORATE_FENCE;
    if (fences.some(({ isLock }) => isLock)) {
        if (!innermost) return [];
    } else if (innermost) fences.push({ cluster: undefined, token: parseToken(innermost), isLock: true });
    const innermostJob = fences.filter(({ isLock }) => !isLock).at(-1);
    if (innermostJob) innermostJob.job = environment.QUORATE_JOB;
    return fences;
}

function parseEntry(entry: string): InheritedFence {
    const [, cluster, token, lock] = ENTRY.exec(entry.toLowerCase()) ?? [];
    return { cluster, token: parseToken(token), isLock: lock !== undefined };
}

function parseToken(text = ""): number {
    if (/^[1-9]\d*$/.test(text) && Number.isSafeInteger(Number(text))) return Number(text);
    throw new TypeError(
        "QUORATE_FENCES or QUORATE_FENCE is malformed; leave both as `quorate lock run` and " +
            "`quorate jobs work` set them, or unset them",
    );
}

/**
 * Whether a command only keeps or returns what the process holds. It must work after an outer lock is lost, or
 * an inner one would pass on while its work still ends, or stay taken for its whole TTL.
 */
export function renewsOrReleases(service: string, name: string): boolean {
    return RENEWALS_AND_RELEASES.get(service)?.includes(name) ?? false;
}

export class Inheritance {
    readonly #transport: Transport;
    #fences: readonly InheritedFence[];

    constructor(transport: Transport, fences: readonly InheritedFence[]) {
        this.#transport = transport;
        this.#fences = fences;
    }

    get isEmpty(): boolean {
        return this.#fences.length === 0;
    }

    /** Calls `send` with a handle's own fences and the inherited ones. The cluster must be known. */
    async send<T>(
        own: readonly number[],
        patience: Patience,
        send: (fences: readonly number[]) => Promise<T>,
    ): Promise<T> {
        const job = this.#applicable.find((fence) => fence.job);
        try {
            return await send(this.#addTo(own));
        } catch (error) {
            if (!job || !isRefusal(error, "fenced") || !(await this.#isCompleted(job, patience))) throw error;
        }
        // This very attempt has completed the job, so the process is a daemon that the job has started.
        this.#fences = this.#fences.filter((fence) => fence !== job);
        return send(this.#addTo(own));
    }

    get #applicable(): InheritedFence[] {
        // A proxy may hide the id. That cluster may be the one that granted the token.
        const { clusterId } = this.#transport.http;
        return this.#fences.filter(({ cluster }) => !clusterId || !cluster || cluster === clusterId);
    }

    #addTo(own: readonly number[]): number[] {
        const tokens = [...new Set([...own, ...this.#applicable.map(({ token }) => token)])];
        if (tokens.length <= FENCES_MAX) return tokens;
        const cause = `the command would carry ${tokens.length} fencing tokens, but the limit is ${FENCES_MAX}`;
        const detail = `${cause}; nest fewer locks and jobs`;
        throw new RefusedError({ code: "bad_request", detail, outcome: "not_applied" }, 400);
    }

    async #isCompleted({ job = "", token }: InheritedFence, patience: Patience): Promise<boolean> {
        const request = { method: "GET", path: `/v1/jobs/status?id=${encodeURIComponent(job)}` };
        const status = await this.#transport
            .json<Replies["jobs_status"]>(request, { ...patience, effect: "none" })
            .catch(ignoreFailure);
        return status?.state === "done" && status.token === token;
    }
}
