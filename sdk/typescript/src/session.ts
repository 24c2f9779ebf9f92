// The client's session, which makes a repeated command count once.
//
// Each command gets the next number, and holds it until it has its reply or its caller gives up.
// `acked` is the largest number up to which no command does so. The servers delete those replies, and
// refuse a delayed copy of such a command.

import { ignoreFailure, NotAppliedError, notApplied, RefusedError } from "./errors.js";
import type { components } from "./schema.js";
import { Semaphore } from "./semaphore.js";
import { msUntil, type Patience, Stopwatch, unref, within } from "./time.js";
import type { Transport } from "./transport.js";

/** The maximum number of commands above `acked`. Servers keep 1,024 replies. */
const WINDOW = 1_000;
/** The time limit of one try to open a session. Its callers share it, and cannot abort it. */
const OPEN_MS = 5_000;
/** Deadlines that are closer than this count as the same. */
const SLACK_MS = 50;
/** These rounds outlast a short interruption, and hardly delay the end of a program in an outage. */
const FEW_ROUNDS = 6;

type Opened = components["schemas"]["Session"];

/** The place of a command in a session. */
export interface Numbered {
    session: Session;
    sequence: number;
}

export class Session {
    readonly id: number;
    acked = 0;
    isLost = false;
    readonly #transport: Transport;
    readonly #ttlMs: number;
    readonly #window = new Semaphore(WINDOW);
    /** The settled numbers above `acked`. */
    readonly #settled = new Set<number>();
    readonly #tokenGeneration: number;
    readonly #stopRenewals: () => void;
    #next = 1;
    #sinceRenewal = new Stopwatch();

    constructor(transport: Transport, id: number, ttlMs: number) {
        this.#transport = transport;
        this.id = id;
        this.#ttlMs = ttlMs;
        this.#tokenGeneration = transport.http.token.generation;
        this.#stopRenewals = keepAlive(new WeakRef(this), ttlMs / 3);
    }

    /** Whether an earlier token has opened the session. Unless that was rotated, the new one cannot use it. */
    get isOfEarlierToken(): boolean {
        return this.#tokenGeneration !== this.#transport.http.token.generation;
    }

    /** Whether the session may expire before a command arrives, as after a suspend. */
    get isInDoubt(): boolean {
        return this.#sinceRenewal.elapsedMs > 0.75 * this.#ttlMs;
    }

    /** Returns the next number, or `undefined` if the window stays full. */
    async take(patience: Patience): Promise<number | undefined> {
        return this.#window.tryAcquire() || (await this.#window.acquire(patience)) ? this.#next++ : undefined;
    }

    /** Records that nobody waits for the reply to this number any more. */
    settle(sequence: number): void {
        this.#settled.add(sequence);
        while (this.#settled.delete(this.acked + 1)) {
            this.acked++;
            this.#window.release();
        }
    }

    /** Extends the session, or finds that it is lost. */
    async renew(deadline: number, rounds = Infinity): Promise<void> {
        const request = { method: "POST", path: `/v1/sessions/${this.id}/keepalive` };
        try {
            await this.#transport.json(request, { effect: "none", deadline, rounds });
            this.#sinceRenewal = new Stopwatch();
        } catch (error) {
            // A session outlasts the rotation of its token, and the restart of a proxy.
            if (!(error instanceof RefusedError) || ["unauthenticated", "not_a_server"].includes(error.code))
                throw error;
            this.isLost = true;
        }
    }

    /** Ends the session. If that fails, it expires by itself. */
    async close(deadline: number): Promise<void> {
        this.#stopRenewals();
        if (this.isLost) return;
        this.isLost = true;
        const request = { method: "DELETE", path: `/v1/sessions/${this.id}` };
        await this.#transport
            .json(request, { effect: "none", deadline, rounds: FEW_ROUNDS })
            .catch(ignoreFailure);
    }
}

/** Renews a session while its client exists. This keeps neither the client nor the process alive. */
function keepAlive(weak: WeakRef<Session>, intervalMs: number): () => void {
    const timer = setInterval(() => {
        const session = weak.deref();
        if (!session || session.isLost) return clearInterval(timer);
        // After a failure, two more intervals are left.
        void session
            .renew(performance.now() + Math.min(intervalMs, OPEN_MS), FEW_ROUNDS)
            .catch(ignoreFailure);
    }, intervalMs);
    unref(timer);
    return () => clearInterval(timer);
}

/** Opens a session when it is first needed, and replaces it when it is lost. */
export class Sessions {
    readonly #transport: Transport;
    readonly #ttlMs: number;
    #current: Session | undefined;
    #opening: { session: Promise<Session>; deadline: number } | undefined;

    constructor(transport: Transport, ttlMs: number) {
        this.#transport = transport;
        this.#ttlMs = ttlMs;
    }

    /** Returns a number for a command. If this fails, the command was not sent. */
    async take(patience: Patience): Promise<Numbered> {
        for (;;) {
            let session = this.#current;
            if (!session || session.isLost || session.isInDoubt) session = await this.#awaitSession(patience);
            const sequence = await session.take(patience);
            if (sequence === undefined) {
                patience.signal?.throwIfAborted();
                throw notApplied("overloaded", `${WINDOW} earlier commands still wait for their replies`);
            }
            if (!session.isLost) return { session, sequence };
            session.settle(sequence);
        }
    }

    async close(deadline: number): Promise<void> {
        await this.#opening?.session.catch(ignoreFailure);
        await this.#current?.close(deadline);
    }

    async #awaitSession({ deadline, signal }: Patience): Promise<Session> {
        let failure = notApplied(
            "unreachable",
            "no session could be opened in time; check that the cluster runs",
        );
        do {
            const until = Math.min(deadline, performance.now() + OPEN_MS);
            const opening = (this.#opening ??= {
                session: this.#open(until).finally(() => (this.#opening = undefined)),
                deadline: until,
            });
            try {
                // With the slack, the caller gets the error of the request, which says more.
                const session = await within(opening.session, { deadline: deadline + SLACK_MS, signal });
                signal?.throwIfAborted();
                if (session) return session;
            } catch (error) {
                if (!(error instanceof NotAppliedError) || msUntil(opening.deadline) > SLACK_MS) throw error;
                failure = error;
            }
        } while (msUntil(deadline) > SLACK_MS);
        throw failure;
    }

    async #open(deadline: number): Promise<Session> {
        if (this.#current?.isLost === false) await this.#current.renew(deadline);
        if (this.#current?.isLost === false) return this.#current;
        // A retry may leave an unused session, which expires by itself.
        const request = {
            method: "POST",
            path: "/v1/sessions",
            body: JSON.stringify({ ttl_ms: this.#ttlMs }),
        };
        const call = { effect: "none", overlaps: true, deadline } as const;
        const opened = await this.#transport.json<Opened>(request, call);
        // The command needs most of the time that is left.
        await this.#transport.awaitMembers({ deadline: deadline - 0.75 * msUntil(deadline) });
        return (this.#current = new Session(this.#transport, opened.session, opened.ttl_ms ?? this.#ttlMs));
    }
}
