import type { LockOptions } from "./acquire.js";
import type { CallOptions, Connection } from "./connection.js";
import { CALL, checkOptions } from "./options.js";
import type { Replies } from "./schema.js";
import { follow } from "./time.js";

const POLL_MS = 10_000;

type Answer = Replies["locks_leader"];

export interface Leader {
    /** What the leader has passed to `campaign`. */
    value: string;
    /** The fencing token of its term. */
    token: number;
}

export type CampaignOptions = Pick<LockOptions, "ttlMs" | "waitMs" | "signal">;

/** A lock whose holder, the leader, has a value that others read. */
export class LockElection<Lock> {
    readonly name: string;
    readonly #connection: Connection;
    readonly #lock: (options: LockOptions) => Promise<Lock>;

    /** @internal */
    constructor(connection: Connection, name: string, lock: (options: LockOptions) => Promise<Lock>) {
        this.name = name;
        this.#connection = connection;
        this.#lock = lock;
    }

    /** Waits until this client is the leader. To resign, release the lock. */
    campaign(value: string, options?: CampaignOptions): Promise<Lock> {
        return this.#lock({ ...options, waitMs: options?.waitMs ?? Infinity, value });
    }

    async leader(options?: CallOptions): Promise<Leader | null> {
        checkOptions(options, CALL);
        return leaderOf(
            await this.#connection.query("quorate-locks", "leader", { name: this.name }, options),
        );
    }

    /** Yields the leader, and then each change, also through an outage. It may skip a short term. */
    async *observe(options: Pick<CallOptions, "signal"> = {}): AsyncGenerator<Leader | null, void> {
        checkOptions(options, ["signal"]);
        const [connection, stop] = [this.#connection, new AbortController()];
        const { signal } = stop;
        const unfollow = follow(stop, options.signal, connection.closing);
        try {
            const patience = { deadline: Infinity, signal };
            let known = await connection.persist(patience, () => this.leader({ signal }));
            yield known;
            const poll = () =>
                connection.pollOnce<Answer>(
                    "quorate-locks",
                    "leader",
                    { name: this.name, known: known?.token },
                    { waitMs: POLL_MS, signal },
                );
            for (;;) {
                const leader = leaderOf(await connection.persist(patience, poll));
                if (leader?.token !== known?.token) yield (known = leader);
            }
        } catch (error) {
            // The end of the client ends this without an error.
            if (error !== connection.closing.reason) throw error;
        } finally {
            unfollow();
        }
    }
}

function leaderOf({ leader }: Answer): Leader | null {
    return leader && { value: leader.value, token: leader.token };
}
