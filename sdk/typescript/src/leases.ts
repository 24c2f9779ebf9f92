import type { Caller, CallOptions, ReadOptions } from "./connection.js";
import { RefusedError } from "./errors.js";
import type { Replies } from "./schema.js";

/** The API's limit for a page. */
const PAGE_MAX = 1_000;

export interface ListOptions extends ReadOptions {
    /** The `next` of the page before. */
    after?: number | undefined;
    /** Returns one page of 1 to 1,000 leases. By default, the call returns all. */
    limit?: number | undefined;
}

export interface ShowOptions extends ReadOptions {
    /** Only locks and keys whose names begin with this text, as the token's permissions may require. */
    prefix?: string | undefined;
}

/** Leases in the order of their ids. The fields are the HTTP API's. */
export type LeasePage = Replies["locks_leases"];

/** A lease with its claims, and the names of its keys. A list that the token may not read is `null`. */
export type LeaseRecord = Replies["locks_lease"] & {
    locks: Replies["locks_lease_locks"]["locks"] | null;
    counters: string[] | null;
    registers: string[] | null;
};

/** The leases of all clients. */
export class Leases {
    readonly #client: Caller;

    /** @internal */
    constructor(client: Caller) {
        this.#client = client;
    }

    async list({ after, limit, ...options }: ListOptions = {}): Promise<LeasePage> {
        const read = (after: number | undefined): Promise<LeasePage> =>
            this.#client.query("quorate-locks", "leases", { after, limit: limit ?? PAGE_MAX }, options);
        const found = await read(after);
        while (limit === undefined && found.next !== null) {
            const page = await read(found.next);
            found.leases.push(...page.leases);
            found.next = page.next;
        }
        return found;
    }

    /** Takes several reads, so it is no snapshot. An unknown lease is refused with `lease_ended`. */
    async show(lease: number, { prefix, ...options }: ShowOptions = {}): Promise<LeaseRecord> {
        type Keys = Replies["locks_lease_counters"];
        const [found, locks, counters, registers] = await Promise.all([
            this.#client.query<Replies["locks_lease"]>("quorate-locks", "lease", { lease }, options),
            this.#pages<Replies["locks_lease_locks"]>("lease_locks", lease, prefix, options),
            this.#pages<Keys>("lease_counters", lease, prefix, options),
            this.#pages<Keys>("lease_registers", lease, prefix, options),
        ]);
        return {
            ...found,
            locks: locks && locks.flatMap((page) => page.locks),
            counters: counters && counters.flatMap((page) => page.names),
            registers: registers && registers.flatMap((page) => page.names),
        };
    }

    /** Ends anybody's lease, with its locks and keys. It needs `locks=admin`. Returns whether it was live. */
    async revoke(lease: number, options?: CallOptions): Promise<boolean> {
        type Revoked = Replies["locks_force_revoke"];
        return (await this.#client.call<Revoked>("quorate-locks", "force_revoke", { lease }, options)).ended;
    }

    async #pages<T extends { next: string | null }>(
        query: string,
        lease: number,
        prefix: string | undefined,
        options: ReadOptions,
    ) {
        const pages: T[] = [];
        try {
            do {
                const params = { lease, prefix, after: pages.at(-1)?.next, limit: PAGE_MAX };
                pages.push(await this.#client.query<T>("quorate-locks", query, params, options));
            } while (typeof pages.at(-1)?.next === "string");
            return pages;
        } catch (error) {
            if (error instanceof RefusedError && error.code === "forbidden") return null;
            throw error;
        }
    }
}
