// Combines the commands that are in flight at the same time into one request.
//
// Each server has a lane with a few requests in flight. Further commands wait, and leave together when
// one of those ends. So batches grow with the load, and no timer delays them. Only an attempt is
// combined: each command keeps its own number, fences, time limit, retries and error.
//
// Invariant: a caller that gives up leaves the lane before it settles its number. So `acked` is below
// all numbers of the request that carries it.

import { fenceField } from "./atomic.js";
import { type Attempt, judge, silence, stranger } from "./attempt.js";
import type { Problem } from "./errors.js";
import type { Http, HttpRequest, Limit } from "./http.js";
import { platform } from "./platform.js";
import type { Numbered, Session } from "./session.js";
import { after, msUntil, onAbort } from "./time.js";

/** The number of requests that a lane has in flight. */
const REQUESTS_MAX = 2;
/** The maximum length of the commands in a batch. In UTF-8, that is well below a server's limit. */
const BATCH_MAX = 1 << 20;

export interface Command extends Numbered {
    service: string;
    name: string;
    /** The fields, as JSON. */
    body: string;
    fences: readonly number[];
}

interface Waiting {
    command: Command;
    deadline: number;
    /** Whether it needs a request of its own. */
    isAlone: boolean;
    finish(attempt: Attempt<unknown>): void;
    isFinished: boolean;
    canAbort: boolean;
    /** Tells the request in flight that this caller has gone. */
    onAbort?: (() => void) | undefined;
}

export function servicePath(service: string, name: string): string {
    return `/v1/${encodeURIComponent(service)}/${encodeURIComponent(name)}`;
}

/** The request for one command. */
export function single({ session, sequence, service, name, body, fences }: Command): HttpRequest {
    const [path, headers] = [servicePath(service, name), numbers(session, String(sequence))];
    if (fences.length === 0) return { method: "POST", path, body, headers };
    // With `?fenced`, the server refuses the command if a proxy has dropped the header.
    return {
        method: "POST",
        path: `${path}?fenced`,
        body,
        headers: { ...headers, "quorate-fence": fences.join() },
    };
}

/** The request for several commands of one session, in the order of their numbers. */
function combined(session: Session, commands: Command[]): HttpRequest {
    const ranges: [number, number][] = [];
    const items = commands.map(({ sequence, service, name, body, fences }) => {
        const last = ranges.at(-1);
        if (last?.[1] === sequence - 1) last[1] = sequence;
        else ranges.push([sequence, sequence]);
        return `{${JSON.stringify(service)}:{${JSON.stringify(name)}:${body}}${fenceField(fences)}}`;
    });
    const headers = numbers(session, ranges.map((range) => range.join("-")).join());
    return { method: "POST", path: "/v1/batch", body: `[${items.join()}]`, headers };
}

/** The headers that place a request in its session. */
export function numbers({ id, acked }: Session, sequence: string): Record<string, string> {
    return { "quorate-session": `${id}`, "quorate-sequence": sequence, "quorate-acked": `${acked}` };
}

/** The result of one command in the reply to a batch. */
function outcome(item: { revision?: number; refused?: Problem } | null): Attempt<unknown> {
    if (item?.revision !== undefined || !item?.refused) return { kind: "reply", value: item };
    return judge(item.refused.status ?? 409, item.refused);
}

/** Aborts when all callers of a request have aborted. It then frees its socket, and its place in the lane. */
function whenAbandoned(batch: Waiting[]): AbortSignal | undefined {
    if (!batch.every(({ canAbort }) => canAbort)) return undefined;
    const controller = new AbortController();
    let callers = batch.length;
    const leave = () => {
        if (--callers === 0) controller.abort();
    };
    for (const each of batch) each.onAbort = leave;
    return controller.signal;
}

/** The commands on their way to one server. */
export class Lane {
    readonly #http: Http;
    readonly #server: string;
    readonly #waiting = new Set<Waiting>();
    #requests = 0;
    #isScheduled = false;

    constructor(http: Http, server: string) {
        this.#http = http;
        this.#server = server;
    }

    attempt(command: Command, { ms, signal }: Limit): Promise<Attempt<unknown>> {
        return new Promise((resolve) => {
            const finish = (attempt: Attempt<unknown>) => {
                waiting.isFinished = true;
                cancels.forEach((cancel) => cancel());
                resolve(attempt);
            };
            const giveUp = () =>
                finish(silence("hung", this.#server, "timed out", !this.#waiting.delete(waiting)));
            const waiting: Waiting = {
                command,
                deadline: performance.now() + ms,
                isAlone: false,
                finish,
                isFinished: false,
                canAbort: signal !== undefined,
            };
            const cancels = [after(ms, giveUp)];
            this.#waiting.add(waiting);
            if (signal)
                cancels.push(
                    onAbort(signal, () => {
                        giveUp();
                        waiting.onAbort?.();
                    }),
                );
            this.#schedule();
        });
    }

    #schedule(): void {
        if (this.#isScheduled || this.#waiting.size === 0) return;
        this.#isScheduled = true;
        platform.defer(() => {
            this.#isScheduled = false;
            for (const first of this.#waiting) {
                if (this.#requests === REQUESTS_MAX) break;
                void this.#send(first, this.#takeWith(first));
            }
        });
    }

    /** Removes `first` from the lane, with all commands that can share its request. */
    #takeWith(first: Waiting): Waiting[] {
        const batch = [first];
        this.#waiting.delete(first);
        let length = first.command.body.length;
        for (const next of first.isAlone ? [] : this.#waiting) {
            if (next.isAlone || next.command.session !== first.command.session) continue;
            length += next.command.body.length;
            if (length > BATCH_MAX) break;
            this.#waiting.delete(next);
            batch.push(next);
        }
        return batch.sort((a, b) => a.command.sequence - b.command.sequence);
    }

    async #send(first: Waiting, batch: Waiting[]): Promise<void> {
        const commands = batch.map(({ command }) => command);
        const request =
            batch.length === 1 ? single(first.command) : combined(first.command.session, commands);
        const ms = msUntil(Math.max(...batch.map(({ deadline }) => deadline)));
        this.#requests++;
        const limit = { ms, signal: whenAbandoned(batch), mayLeave: true };
        const attempt = await this.#http.json(this.#server, request, limit);
        this.#requests--;
        if (batch.length === 1) first.finish(attempt);
        else this.#distribute(batch, attempt);
        this.#schedule();
    }

    #distribute(batch: Waiting[], attempt: Attempt<unknown>): void {
        if (attempt.kind === "reply") {
            const items = attempt.value;
            const fits = Array.isArray(items) && items.length === batch.length;
            batch.forEach((each, at) =>
                each.finish(fits ? outcome(items[at] as object) : stranger(this.#server, 200)),
            );
        } else if (attempt.kind === "refused" && attempt.status !== 401 && !attempt.mayBeApplied) {
            // One command may be the cause. Alone, each gets its own reply or error.
            for (const each of batch) {
                each.isAlone = true;
                if (!each.isFinished) this.#waiting.add(each);
            }
        } else {
            batch.forEach((each) => each.finish(attempt));
        }
    }
}
