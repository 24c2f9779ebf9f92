// Lets the attempts of a renewal overlap, and those that open a session.
//
// A request must soon leave a hung server, so its attempts are short. On a slow cluster, each of them
// would end just before its reply. So an attempt stays open after its time limit, and its reply still counts.

import { type Attempt, silence } from "./attempt.js";
import { follow, within } from "./time.js";

/** The attempts of one request that have outlasted their time limit. */
export class OpenAttempts<T> {
    readonly #ended = new AbortController();
    readonly #unfollow: () => void;
    readonly #onTimeout: (server: string) => void;
    /** Each of these resolves only with a reply. */
    readonly #replies: Promise<Attempt<T>>[] = [];

    constructor(signal: AbortSignal | undefined, onTimeout: (server: string) => void) {
        this.#unfollow = follow(this.#ended, signal);
        this.#onTimeout = onTimeout;
    }

    /** Aborts with the request's own signal, and at `close`. */
    get signal(): AbortSignal {
        return this.#ended.signal;
    }

    /** Waits up to `ms` for the result of `attempt`, or for the reply to an earlier one. */
    async add(server: string, attempt: Promise<Attempt<T>>, ms: number): Promise<Attempt<T>> {
        const first = Promise.race([...this.#replies, attempt]);
        const result = await within(first, { deadline: performance.now() + ms });
        if (result) return result;
        this.#replies.push(
            new Promise((resolve) => {
                attempt.then(
                    (late) => late.kind === "reply" && resolve(late),
                    () => {},
                );
            }),
        );
        this.#onTimeout(server);
        return silence("hung", server, "timed out", true);
    }

    close(): void {
        this.#unfollow();
        this.#ended.abort();
    }
}
