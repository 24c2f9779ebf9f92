// Records the calls of the usual methods, for an atomic batch or the completion of a job.

import { toItem } from "./atomic.js";
import { type Entry, entryOf, type FoundKey, revisionOf } from "./entry.js";
import type { Fields, Int, Json } from "./json.js";
import type { Rate } from "./limit.js";
import { checkOptions } from "./options.js";
import type { Replies } from "./schema.js";
import {
    type Bounds,
    checkName,
    counterWrite,
    type DeleteConditions,
    exact,
    type Expiry,
    type JobOptions,
    jobWrite,
    keyDelete,
    type KeyOptions,
    type KeyValue,
    keyWrite,
    KV,
    registerWrite,
    type Submitted,
    submitted,
    valueOf,
    type Write,
} from "./writes.js";

/** The result of a call in a pipeline. */
export interface Pending<T> {
    /** What the call would have returned outside a pipeline. It throws until the pipeline has been applied. */
    readonly value: T;
}

/** The keys in a pipeline. */
export interface PipelineKv {
    /** Reads a value of up to 32 KiB, as the earlier calls have left it. */
    get(key: string): Pending<string | Uint8Array | null>;
    /** Like `get`, with the revision and the TTL. It needs cluster version 7. */
    entry(key: string): Pending<Entry | null>;
    /** If a condition does not hold, the whole pipeline is refused with `compare_failed`. */
    set(key: string, value: KeyValue, options?: KeyOptions): Pending<boolean>;
    /** Like `set`, but the result is the key's new `modRevision`. */
    put(key: string, value: KeyValue, options?: KeyOptions): Pending<number | null>;
    /** If a condition does not hold, the whole pipeline is refused with `compare_failed`. */
    delete(key: string, options?: DeleteConditions): Pending<boolean>;
    /** In a pipeline, it is the same as `delete`. */
    remove(key: string, options?: DeleteConditions): Pending<boolean>;
}

/** A counter or a register in a pipeline. */
export interface PipelineKey {
    delete(): Pending<void>;
    expire(ttlMs: number): Pending<void>;
    persist(): Pending<void>;
}

export interface PipelineCounter extends PipelineKey {
    add(amount?: Int, options?: Expiry & Bounds): Pending<bigint>;
    minus(amount?: Int, options?: Expiry & Bounds): Pending<bigint>;
    set(value: Int, options?: Expiry): Pending<void>;
    /** If the value is not `expect`, the whole pipeline is refused with `compare_failed`. */
    compareAndSet(expect: Int, value: Int): Pending<void>;
}

export interface PipelineRegister extends PipelineKey {
    set(text: string, options?: Expiry): Pending<void>;
    append(text: string): Pending<void>;
    /** If the text is not `expect`, the whole pipeline is refused with `compare_failed`. */
    compareAndSet(expect: string | null, text: string): Pending<void>;
}

/** A unique key that is taken does not refuse the other commands. */
export interface PipelineQueue {
    submit(payload: unknown, options?: JobOptions): Pending<number>;
    enqueue(payload: unknown, options?: JobOptions): Pending<Submitted>;
    cancel(id: number): Pending<void>;
}

const nothing = () => {};

/** Has the client's methods for writes, but only records them. If one is refused, none is applied. */
export class Writes {
    /** @internal The commands, as JSON. */
    readonly items: string[] = [];
    /** @internal Why nothing more can be recorded. */
    closed: string | undefined;
    /** @internal */
    protected replies: unknown[] | undefined;
    /** @internal */
    protected readonly results: (() => unknown)[] = [];

    get kv(): PipelineKv {
        const changed = (reply: Replies["kv_delete"]) => reply.changed;
        const value = (reply: Replies["kv_get_Query"]) => valueOf(reply.value);
        const remove = (key: string, options: DeleteConditions = {}) =>
            this.#record(checked(keyDelete(key, options)), changed);
        return {
            get: (key) => this.#record([KV, "get", { key: checkName("key", key) }], value),
            // Unlike the command `get`, a transaction reports the expiry.
            entry: (key) =>
                this.#record(
                    ["quorate-keys", "transaction", { then: [{ get: { key: checkName("key", key) } }] }],
                    ({ results }: { results: [FoundKey] }) => entryOf(key, results[0]),
                ),
            set: (key, value, options = {}) => this.#record(checked(keyWrite(key, value, options)), changed),
            put: (key, value, options = {}) =>
                this.#record(checked(keyWrite(key, value, options)), revisionOf),
            delete: remove,
            remove,
        };
    }

    counter(name: string): PipelineCounter {
        const write = <T>(
            command: string,
            fields: Fields,
            options: Expiry,
            read: (reply: { value: Int }) => T,
        ) => this.#record(checked(counterWrite(name, command, fields, options)), read);
        const number = ({ value }: { value: Int }) => BigInt(value);
        return {
            ...this.#key("counter", name),
            add: (amount = 1, options = {}) => write("add", { amount }, options, number),
            minus: (amount = 1, options = {}) => write("minus", { amount }, options, number),
            set: (value, options = {}) => write("set", { value }, options, nothing),
            compareAndSet: (expect, value) => write("compare_and_set", { expect, value }, {}, nothing),
        };
    }

    register(name: string): PipelineRegister {
        const write = (command: string, fields: Fields) =>
            this.#record(["register", command, { name, ...fields }], nothing);
        return {
            ...this.#key("register", name),
            set: (text, options = {}) => this.#record(checked(registerWrite(name, text, options)), nothing),
            append: (text) => write("append", { text }),
            compareAndSet: (expect, text) => write("compare_and_set", { expect, text }),
        };
    }

    limit(name: string, { rate, perMs, burst }: Rate): { take(amount?: number): Pending<number> } {
        const remaining = (reply: { remaining: number }) => reply.remaining;
        const bucket = { name, rate, per_ms: perMs, burst };
        return {
            take: (amount = 1) => this.#record(["quorate-limits", "take", { ...bucket, amount }], remaining),
        };
    }

    queue(name: string): PipelineQueue {
        checkName("queue", name);
        const job = (payload: unknown, options: JobOptions = {}) => checked(jobWrite(name, payload, options));
        return {
            submit: (payload, options) => this.#record(job(payload, options), ({ id }: { id: number }) => id),
            enqueue: (payload, options) => this.#record(job(payload, options), submitted),
            cancel: (id) => this.#record(["jobs", "cancel", { id }], nothing),
        };
    }

    /** Records a command of any service. `T` is your claim about the reply; nothing checks it. */
    call<T = { [field: string]: Json | undefined }>(
        service: string,
        command: string,
        fields: Fields = {},
    ): Pending<T> {
        return this.#record([service, command, fields], (reply: T) => reply);
    }

    /** @internal */
    checkOpen(): void {
        if (this.closed) throw new Error(this.closed);
    }

    #key(service: "counter" | "register", name: string): PipelineKey {
        checkName(service, name);
        const write = (command: string, fields: Fields) =>
            this.#record(["quorate-keys", command, exact({ [service]: name, ...fields })], nothing);
        return {
            delete: () => this.#record([service, "delete", { name }], nothing),
            expire: (ttlMs) => write("expire", { ttl_ms: ttlMs }),
            persist: () => write("persist", {}),
        };
    }

    #record<R, T>([service, command, fields]: Write, read: (reply: R) => T): Pending<T> {
        this.checkOpen();
        const index = this.items.push(toItem({ [service]: { [command]: fields } })) - 1;
        const result = () => {
            if (!this.replies)
                throw new Error("this call has no result, because its pipeline has not been applied");
            return read(this.replies[index] as R);
        };
        this.results.push(result);
        return {
            get value() {
                return result();
            },
        };
    }
}

/** Records calls until `execute` applies all or none of them. */
export class Pipeline extends Writes {
    readonly #send: (items: readonly string[]) => Promise<unknown[]>;

    /** @internal */
    constructor(send: (items: readonly string[]) => Promise<unknown[]>) {
        super();
        this.#send = send;
    }

    /** Returns the results of the calls, in their order. If one is refused, the error has its `index`. */
    async execute(...unused: never[]): Promise<unknown[]> {
        if (unused.length > 0) throw new TypeError("execute takes no options; nothing was sent");
        this.checkOpen();
        this.closed = "this pipeline was already executed; create a new one";
        this.replies = await this.#send(this.items);
        return this.results.map((result) => result());
    }
}

/** Warns of the options that a write has not used. */
function checked([write, rest]: readonly [Write, object]): Write {
    checkOptions(rest, []);
    return write;
}
