// Counters and registers, and transactions on them.

import type { Caller, CallOptions, ReadOptions } from "./connection.js";
import { isRefusal } from "./errors.js";
import type { Fields, Int } from "./json.js";
import type { components, Replies } from "./schema.js";
import type { TopicOptions, WatchEvent, WatchOptions } from "./watch.js";
import {
    type Bounds,
    checkName,
    counterWrite,
    exact,
    type Expiry,
    registerWrite,
    valueOf,
    type Write,
} from "./writes.js";

type Schemas = components["schemas"];
type Outcome = Replies["keys_set"];
/** The value of a key, as the API writes it. */
export type Value = Outcome["value"];

interface Watcher extends Caller {
    watch<T>(service: string, options: TopicOptions): AsyncGenerator<WatchEvent<T>, void>;
}

export interface WriteOptions extends CallOptions, Expiry {}

/** `ttlMs` and `lease` apply only if the counter has neither yet. */
export interface AddOptions extends WriteOptions, Bounds {}

/** A key at one revision. */
export interface Reading<T> {
    value: T;
    exists: boolean;
    /** The time until the key expires, or `null` if it does not. */
    ttlMs: number | null;
    /** A watch from here misses no later change. */
    revision: number;
}

export interface Change<T> {
    /** The new value. Reading it throws unless `hasValue`. */
    value: T;
    /** False if the event omits a register's value, because that is binary or longer than 1 KiB. */
    hasValue: boolean;
    /** Whether the key was deleted, or has expired. */
    deleted: boolean;
    expired: boolean;
    /** Pass it as `from` to continue after this change. */
    position: string;
}

/** Runs `then` if all conditions in `if` hold, and otherwise `else`. The fields are the HTTP API's. */
export interface Transaction {
    if?: readonly Schemas["keys.Condition"][];
    then?: readonly Schemas["keys.Operation"][];
    else?: readonly Schemas["keys.Operation"][];
    on_error?: Schemas["keys.OnError"];
}

export type TransactionReply = Replies["keys_transaction"];

export function counterValue(value: Value): bigint {
    return BigInt((value ?? 0) as Int);
}

/** What counters and registers have in common. */
abstract class Key {
    readonly #client: Watcher;
    readonly #service: "counter" | "register";
    readonly name: string;

    /** @internal */
    constructor(client: Watcher, service: "counter" | "register", name: string) {
        this.#client = client;
        this.#service = service;
        this.name = checkName(service, name);
    }

    async delete(options?: CallOptions): Promise<void> {
        await this.call("delete", {}, options);
    }

    /** Lets the key expire after `ttlMs`. It must exist. */
    async expire(ttlMs: number, options?: CallOptions): Promise<void> {
        await this.callKeys("expire", { ttl_ms: ttlMs }, options);
    }

    /** Removes the key's TTL or lease. It must exist. */
    async persist(options?: CallOptions): Promise<void> {
        await this.callKeys("persist", {}, options);
    }

    /** @internal */
    protected send<T>([write, options]: readonly [Write, CallOptions]): Promise<T> {
        return this.#client.call(...write, options);
    }

    /** @internal */
    protected call<T>(command: string, fields: Fields, options?: CallOptions): Promise<T> {
        return this.#client.call(this.#service, command, exact({ name: this.name, ...fields }), options);
    }

    /** @internal */
    protected callKeys(command: string, fields: Fields, options?: CallOptions): Promise<Outcome> {
        return this.#client.call(
            "quorate-keys",
            command,
            exact({ [this.#service]: this.name, ...fields }),
            options,
        );
    }

    /** @internal */
    protected query<T>(options?: ReadOptions): Promise<T> {
        return this.#client.query(this.#service, "get", { name: this.name }, options);
    }

    /** @internal */
    protected async reading<T>(convert: (value: Value) => T, options?: ReadOptions): Promise<Reading<T>> {
        const key = await this.#client.query<Outcome>(
            "quorate-keys",
            "get",
            { [this.#service]: this.name },
            options,
        );
        return {
            value: convert(key.value),
            exists: key.exists,
            ttlMs: key.ttl_ms ?? null,
            revision: key.revision,
        };
    }

    /** @internal */
    protected async swap(fields: Fields, options?: CallOptions): Promise<boolean> {
        try {
            await this.call("compare_and_set", fields, options);
            return true;
        } catch (error) {
            if (isRefusal(error, "compare_failed")) return false;
            throw error;
        }
    }

    /** @internal */
    protected events<T>(options?: WatchOptions) {
        return this.#client.watch<T & { expired?: boolean }>(this.#service, {
            ...options,
            topics: [this.name],
        });
    }
}

/** A signed 64-bit number. An absent counter is 0. */
export class Counter extends Key {
    async get(options?: ReadOptions): Promise<bigint> {
        return BigInt((await this.query<Replies["counter_get"]>(options)).value);
    }

    /** Like `get`, with the TTL and the revision. */
    read(options?: ReadOptions): Promise<Reading<bigint>> {
        return this.reading(counterValue, options);
    }

    /** Returns the new value. */
    add(amount: Int = 1, options: AddOptions = {}): Promise<bigint> {
        return this.#write("add", { amount }, options);
    }

    /** Returns the new value. */
    minus(amount: Int = 1, options: AddOptions = {}): Promise<bigint> {
        return this.#write("minus", { amount }, options);
    }

    /** Replaces the value, and the TTL or lease. */
    async set(value: Int, options: WriteOptions = {}): Promise<void> {
        await this.#write("set", { value }, options);
    }

    /** Sets the value if it is `expect`. Returns whether it was. */
    compareAndSet(expect: Int, value: Int, options?: CallOptions): Promise<boolean> {
        return this.swap({ expect, value }, options);
    }

    async *watch(options?: WatchOptions): AsyncGenerator<Change<bigint>, void> {
        for await (const { data, position } of this.events<{ value: Int; deleted?: boolean }>(options))
            yield {
                value: BigInt(data.value),
                hasValue: true,
                deleted: !!data.deleted,
                expired: !!data.expired,
                position,
            };
    }

    async #write(command: string, fields: Fields, options: AddOptions): Promise<bigint> {
        const reply = await this.send<Outcome>(counterWrite(this.name, command, fields, options));
        return BigInt(reply.value as Int);
    }
}

/** A text. An absent register is `null`. */
export class Register extends Key {
    /** A value that is not UTF-8 is refused with `binary`; `read` returns it. */
    async get(options?: ReadOptions): Promise<string | null> {
        return (await this.query<Replies["register_get"]>(options)).text;
    }

    /** Like `get`, with the TTL and the revision. A value that is not UTF-8 comes as bytes. */
    read(options?: ReadOptions): Promise<Reading<string | Uint8Array | null>> {
        return this.reading(valueOf, options);
    }

    /** Replaces the text, and the TTL or lease. */
    async set(text: string, options: WriteOptions = {}): Promise<void> {
        await this.send(registerWrite(this.name, text, options));
    }

    async append(text: string, options?: CallOptions): Promise<void> {
        await this.call("append", { text }, options);
    }

    /** Sets the text if it is `expect`, or absent for `null`. Returns whether it was. */
    compareAndSet(expect: string | null, text: string, options?: CallOptions): Promise<boolean> {
        return this.swap({ expect, text }, options);
    }

    /** If a value is binary or exceeds 1 KiB, `hasValue` is false, and reading `value` throws. */
    async *watch(options?: WatchOptions): AsyncGenerator<Change<string | null>, void> {
        for await (const { data, position } of this.events<{ text: string | null; length: number | null }>(
            options,
        )) {
            const deleted = data.length === null;
            const hasValue = deleted || data.text !== null;
            const change = { value: data.text, hasValue, deleted, expired: !!data.expired, position };
            yield hasValue ? change : withoutValue(change, this.name);
        }
    }
}

/** A missing value would pass for a delete. */
function withoutValue<T extends object>(change: T, name: string): T {
    const get = () => {
        const cause = `the event has no value, because ${JSON.stringify(name)} is binary or longer than 1 KiB`;
        throw new RangeError(`${cause}. It was not deleted; read the key, or use kv.follow`);
    };
    return Object.defineProperty(change, "value", { get, enumerable: false });
}
