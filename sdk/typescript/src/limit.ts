import { type Caller, type CallOptions, type Connection, pauseAfter } from "./connection.js";
import { isRefusal } from "./errors.js";
import type { Replies } from "./schema.js";
import { duration, msUntil, sleep } from "./time.js";

/** How long one command of a wait is retried. Its repetitions count once, so they waste no tokens. */
const TAKE_MAX_MS = 60_000;
/** The longest pause of a wait, because a reset may fill the bucket sooner. */
const PAUSE_MAX_MS = 5_000;

/** A bucket gains `rate` tokens in `perMs`. All its callers should state the same numbers. */
export interface Rate {
    rate: number;
    perMs: number;
    /** How many tokens the bucket holds. By default, `rate`. */
    burst?: number | undefined;
}

export interface TakeOptions extends CallOptions {
    /** How long to wait for the tokens, also through an outage. By default, not at all. There is no queue. */
    waitMs?: number | undefined;
}

/** A rate limit: a token bucket that all clients share. */
export class Limit {
    readonly #client: Caller;
    readonly #connection: Connection;
    readonly #rate: Rate;
    readonly name: string;

    /** @internal */
    constructor(client: Caller, connection: Connection, name: string, rate: Rate) {
        this.#client = client;
        this.#connection = connection;
        this.#rate = rate;
        this.name = name;
    }

    /** Takes tokens, and returns how many are left. Too few tokens are refused with `rate_limited`. */
    async take(amount = 1, options: TakeOptions = {}): Promise<number> {
        const { waitMs: given, ...call } = options;
        const waitMs = duration("waitMs", given ?? 0);
        if (waitMs === 0) return this.#take(amount, call);
        const deadline = performance.now() + waitMs;
        const leastMs = duration("timeoutMs", options.timeoutMs ?? this.#connection.timeoutMs);
        return this.#connection.untilClosed(options.signal, async (signal) => {
            for (;;) {
                try {
                    const timeoutMs = Math.max(leastMs, Math.min(msUntil(deadline), TAKE_MAX_MS));
                    return await this.#take(amount, { ...call, timeoutMs, signal });
                } catch (error) {
                    const pauseMs = this.#pauseAfter(error);
                    if (pauseMs === undefined || pauseMs > msUntil(deadline) || signal.aborted) throw error;
                    await sleep(Math.min(pauseMs, PAUSE_MAX_MS), signal);
                }
            }
        });
    }

    /** Fills the bucket. */
    async reset(options?: CallOptions): Promise<void> {
        await this.#client.call("quorate-limits", "reset", { name: this.name }, options);
    }

    async #take(amount: number, options: CallOptions): Promise<number> {
        const { rate, perMs, burst } = this.#rate;
        const fields = { name: this.name, rate, per_ms: perMs, burst, amount };
        type Taken = Replies["limits_take"];
        return (await this.#client.call<Taken>("quorate-limits", "take", fields, options)).remaining;
    }

    /** The time until another take may succeed. One with an unknown outcome can only have wasted tokens. */
    #pauseAfter(error: unknown): number | undefined {
        if (isRefusal(error, "rate_limited")) return error.retryAfterMs;
        return this.#connection.isTemporary(error) ? pauseAfter(error) : undefined;
    }
}
