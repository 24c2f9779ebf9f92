// Combines the reads of single keys that begin in the same turn of the event loop into one request.
//
// Invariant: a read joins a group only before the group's request is first sent. So the server confirms its state
// after each of the reads has begun, and each stays linearizable. No timer delays a read.
//
// A read whose answer is an error is sent again alone. It so gets the error and the retries that it would have had.

import { RefusedError } from "./errors.js";
import { type HttpRequest, type Params, withParams } from "./http.js";
import { platform } from "./platform.js";
import { onAbort, type Patience } from "./time.js";

/** The maximum number of reads in a request. Their paths are well below a server's limit for a body. */
const GROUP_MAX = 500;
const API = "/v1/";

/** What the reads of a group have in common. */
export interface GroupOptions {
    timeoutMs?: number | undefined;
    read?: string | undefined;
    maxAgeMs?: number | undefined;
}

interface Get {
    /** Without the read level. */
    path: string;
    /** For a read that is sent alone. */
    headers: HttpRequest["headers"];
    signal: AbortSignal | undefined;
    resolve: (answer: unknown) => void;
    reject: (error: unknown) => void;
}

interface Group {
    options: GroupOptions;
    gets: Get[];
}

export interface Reader {
    /** Runs `call` with its time limit, as a call for which `close` waits. */
    begin(options: GroupOptions, call: (patience: Patience) => Promise<void>): Promise<void>;
    read<T>(request: HttpRequest, patience: Patience): Promise<T>;
}

export class Gets {
    readonly #reader: Reader;
    /** The groups that are not sent yet. */
    #open: Group[] = [];

    constructor(reader: Reader) {
        this.#reader = reader;
    }

    get(
        path: string,
        options: GroupOptions & { signal?: AbortSignal | undefined },
        headers?: HttpRequest["headers"],
    ): Promise<unknown> {
        const { signal } = options;
        signal?.throwIfAborted();
        const { gets } = this.#groupFor(options);
        const answer = new Promise((resolve, reject) =>
            gets.push({ path, headers, signal, resolve, reject }),
        );
        return signal ? untilAborted(answer, signal) : answer;
    }

    /** Sends the open groups. */
    flush(): void {
        const groups = this.#open;
        this.#open = [];
        for (const group of groups) {
            const send = async () =>
                this.#reader.begin(group.options, (patience) => this.#send(group, patience));
            send().catch((error: unknown) => group.gets.forEach((get) => get.reject(error)));
        }
    }

    #groupFor({ timeoutMs, read, maxAgeMs }: GroupOptions): Group {
        const fits = ({ options, gets }: Group) =>
            gets.length < GROUP_MAX &&
            options.timeoutMs === timeoutMs &&
            options.read === read &&
            options.maxAgeMs === maxAgeMs;
        const found = this.#open.find(fits);
        if (found) return found;
        const group = { options: { timeoutMs, read, maxAgeMs }, gets: [] };
        if (this.#open.push(group) === 1) platform.defer(() => this.flush());
        return group;
    }

    async #send({ options, gets }: Group, patience: Patience): Promise<void> {
        const level = { read: options.read, max_age_ms: options.maxAgeMs };
        const answers = gets.length > 1 ? await this.#sendTogether(gets, level, patience) : [];
        const repeats: Promise<void>[] = [];
        gets.forEach((get, at) => {
            const answer = answers[at];
            if (answer?.revision !== undefined) return get.resolve(answer);
            const request = { method: "GET", path: withParams(get.path, level), headers: get.headers };
            const repeat = this.#reader.read(request, { ...patience, signal: get.signal });
            repeats.push(repeat.then(get.resolve, get.reject));
        });
        await Promise.all(repeats);
    }

    /** Returns no answers if the request is refused, as by a proxy that passes only `GET`. */
    async #sendTogether(
        gets: Get[],
        level: Params,
        patience: Patience,
    ): Promise<({ revision?: number } | null)[]> {
        const body = JSON.stringify(gets.map(({ path }) => path.slice(API.length)));
        const request = { method: "POST", path: withParams(`${API}batch/read`, level), body };
        try {
            const answers = await this.#reader.read<unknown>(request, patience);
            return Array.isArray(answers) && answers.length === gets.length ? (answers as object[]) : [];
        } catch (error) {
            if (error instanceof RefusedError) return [];
            throw error;
        }
    }
}

/** The request continues for the other reads of its group. */
function untilAborted(answer: Promise<unknown>, signal: AbortSignal): Promise<unknown> {
    return new Promise((resolve, reject) => {
        const cancel = onAbort(signal, () => reject(signal.reason as Error));
        void answer.then(resolve, reject).finally(cancel);
    });
}
