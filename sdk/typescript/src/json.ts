// JSON in which 64-bit integers stay exact.

/** An integer of the API. It is a `bigint` only if a `number` would round it. */
export type Int = number | bigint;

export type Json = null | boolean | string | Int | readonly Json[] | Fields;

/** A JSON object. Fields that are `undefined` are left out. */
export type Fields = { readonly [field: string]: Json | undefined };

// A large integer passes through the native parser as a string with this random prefix.
const MARK = `int${crypto.getRandomValues(new Uint32Array(4)).join("x")}:`;
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
const MARKED = new RegExp(`"${MARK}(-?\\d+)"`, "g");

/** Like `JSON.parse`, and throws the same errors. */
export function parseJson(text: string): Json {
    const rounded = JSON.parse(text) as Json;
    if (!hasLargeNumber(rounded)) return rounded;
    const marked = text.replace(STRING_OR_NUMBER, (token) =>
        /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? `"${MARK}${token}"` : token,
    );
    return JSON.parse(marked, (_, value: unknown) =>
        typeof value === "string" && value.startsWith(MARK) ? BigInt(value.slice(MARK.length)) : value,
    ) as Json;
}

/** This skips the strings, which a search in the text would have to read. */
function hasLargeNumber(json: Json): boolean {
    const open: unknown[] = [json];
    while (open.length > 0) {
        const value = open.pop();
        if (typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER) return true;
        if (typeof value === "object" && value !== null)
            for (const inner of Object.values(value)) open.push(inner);
    }
    return false;
}

/** Like `JSON.stringify`, but writes a `bigint` as a number, and throws where that would lose a value. */
export function toJson(value: unknown, indent?: number): string {
    return JSON.stringify(value, mark, indent).replace(MARKED, "$1");
}

function mark(this: Record<string, unknown>, field: string, converted: unknown): unknown {
    // Many programs define `BigInt.prototype.toJSON`, which runs before this function.
    const value = "toJSON" in BigInt.prototype && typeof this[field] === "bigint" ? this[field] : converted;
    if (typeof value === "number" && !Number.isFinite(value))
        throw new RangeError(`${field} is ${value}, which JSON cannot express`);
    // The native writer turns a `Map`, a `Blob`, an `Error` and their like into `{}`.
    const kind = typeof value === "object" ? Object.prototype.toString.call(value).slice(8, -1) : "Object";
    if (!["Object", "Array", "Null"].includes(kind))
        throw new TypeError(`${field || "the value"} has the type ${kind}, which JSON cannot express`);
    // The native writer ends a large number with zeros: 2 ** 60 would change by 24.
    const isLarge = typeof value === "number" && Math.abs(value) > 2 ** 53 && Math.abs(value) <= 2 ** 64;
    return typeof value === "bigint" || isLarge ? `${MARK}${BigInt(value)}` : value;
}
