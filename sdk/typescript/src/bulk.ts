// Reads of many keys: by a prefix, or by their names.

import { servicePath } from "./batch.js";
import type { CallOptions, Connection, ReadOptions } from "./connection.js";
import { isRefusal } from "./errors.js";
import type { Params } from "./http.js";
import { toJson } from "./json.js";
import { counterValue, type Value } from "./keys.js";
import { CALL, checkOptions, READ } from "./options.js";
import type { Replies } from "./schema.js";
import { valueOf } from "./writes.js";

/** The API's limit for a page. */
export const PAGE_MAX = 1_000;
/** The API's limit for a transaction. */
const OPERATIONS_MAX = 128;

export type Service = "counter" | "register";

/** The time limit applies to each page. */
export interface KeyListOptions extends ReadOptions {
    /** Only names that begin with this text. */
    prefix?: string | undefined;
    /** Only names after this one. */
    after?: string | undefined;
}

export async function* listCounters(
    connection: Connection,
    options: KeyListOptions,
): AsyncGenerator<[string, bigint], void> {
    for await (const page of pages(connection, "counter", options))
        for (const { name, value } of page.counters) yield [name, counterValue(value)];
}

export async function* listRegisters(
    connection: Connection,
    options: KeyListOptions,
): AsyncGenerator<[string, string | Uint8Array], void> {
    for await (const { registers, binary = [] } of pages(connection, "register", options)) {
        const rows = [...registers.map(({ name, text }) => ({ name, value: text })), ...binary];
        if (binary.length > 0) rows.sort((a, b) => compareNames(a.name, b.name));
        for (const { name, value } of rows) yield [name, valueOf(value) ?? ""];
    }
}

/** Returns the values of `names`, in their order. */
export async function getMany(
    connection: Connection,
    service: Service,
    names: Iterable<string>,
    options?: CallOptions,
): Promise<Value[]> {
    checkOptions(options, CALL);
    const keys = Array.from(names, (name) => ({ [service]: name }));
    if (typeof names === "string" || keys.some((key) => typeof key[service] !== "string"))
        throw new TypeError("expected a list of names, each a string");
    const values: Value[] = [];
    for (let count = OPERATIONS_MAX; values.length < keys.length;) {
        const chunk = keys.slice(values.length, values.length + count);
        try {
            values.push(...(await getChunk(connection, chunk, options)));
            count = Math.min(2 * count, OPERATIONS_MAX);
        } catch (error) {
            if (!isRefusal(error, "too_large") || chunk.length === 1) throw error;
            count = Math.ceil(chunk.length / 2);
        }
    }
    return values;
}

async function getChunk(
    connection: Connection,
    keys: Record<string, string>[],
    options?: CallOptions,
): Promise<Value[]> {
    const [first, second] = keys;
    // Unlike a transaction, this query returns a value of any size.
    if (first && !second)
        return [(await connection.query<{ value: Value }>("quorate-keys", "get", first, options)).value];
    const body = toJson({ then: keys.map((get) => ({ get })) });
    const request = { method: "POST", path: servicePath("quorate-keys", "transaction"), body };
    const { results } = await connection.read<Replies["keys_transaction"]>(request, options);
    return results.map(({ value }) => value);
}

export async function* pages<S extends Service>(
    connection: Connection,
    service: S,
    options: KeyListOptions,
): AsyncGenerator<Replies[`${S}_list`], void> {
    if (typeof options !== "object") throw new TypeError('expected options such as { prefix: "stock/" }');
    checkOptions(options, [...READ, "prefix", "after"]);
    let after: string | null | undefined = options.after;
    do {
        const params: Params = { prefix: options.prefix, after, limit: PAGE_MAX };
        const page: Replies[`${S}_list`] = await connection.query(service, "list", params, options);
        yield page;
        after = page.next;
    } while (typeof after === "string");
}

/** Compares by code points, as servers do. `<` compares units of UTF-16. */
function compareNames(a: string, b: string): number {
    let at = 0;
    while (at < a.length && a[at] === b[at]) at++;
    return (a.codePointAt(at) ?? -1) - (b.codePointAt(at) ?? -1);
}
