// Reads `GET /v1/kv/changes`, on which lists, followers and waits are built.

import type { Connection, ReadOptions } from "./connection.js";
import type { Replies } from "./schema.js";
import { KV } from "./writes.js";

export interface Part extends Pick<Replies["kv_list"], "keys" | "revision"> {
    /** Whether it begins a list of all keys. */
    all: boolean;
    next: string | null;
}

/** The refusal for keys that change faster than they arrive. */
export const TOO_FAST = "too_fast";

export type Selector = { prefix: string; after?: string | undefined } | { key: string };

/** The position in the changes of a prefix or of one key. Any server can continue there. */
export class Parts {
    readonly #connection: Connection;
    readonly #selector: Selector;
    #since: number;
    #cursor: string | null = null;

    constructor(connection: Connection, selector: Selector, since = 0) {
        this.#connection = connection;
        this.#selector = selector;
        this.#since = since;
    }

    /** Returns the next part. If it has no `next`, the parts so far are one state. */
    async next(options: ReadOptions): Promise<Part> {
        return this.#advance(await this.#connection.query<Part>(KV, "changes", this.#params(), options));
    }

    /** Like `next`, but the server waits a short while for a change, at most `waitMs`. */
    async poll(waitMs: number, options: { signal: AbortSignal }): Promise<Part> {
        if (waitMs < 1 || this.#since === 0 || this.#cursor !== null) return this.next(options);
        const wait = { ...options, waitMs };
        return this.#advance(await this.#connection.pollOnce<Part>(KV, "changes", this.#params(), wait));
    }

    /** Drops an unfinished state. */
    beginAgain(): void {
        this.#cursor = null;
    }

    #params() {
        return {
            ...this.#selector,
            ...(this.#cursor === null ? { since: this.#since } : { cursor: this.#cursor }),
        };
    }

    #advance(part: Part): Part {
        this.#cursor = part.next;
        if (part.next === null) this.#since = part.revision;
        return part;
    }
}
