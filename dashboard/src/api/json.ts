// JSON in which 64-bit integers stay exact.

/** An integer of the API. It is a `bigint` only if a `number` would round it. */
export type Int = number | bigint;

export type Json = null | boolean | string | Int | Json[] | { [field: string]: Json | undefined };

// A large integer passes through the native parser as a string with this random prefix.
const MARK = `int${crypto.getRandomValues(new Uint32Array(4)).join("x")}:`;
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
const MARKED = new RegExp(`"${MARK}(-?\\d+)"`, "g");

/** Like `JSON.parse`, and throws the same errors. */
export function parseJson(text: string): Json {
    const rounded = JSON.parse(text) as Json;
    if (!/\d{16}/.test(text)) return rounded;
    const marked = text.replace(STRING_OR_NUMBER, (token) =>
        /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? `"${MARK}${token}"` : token,
    );
    return JSON.parse(marked, (_, value: unknown) =>
        typeof value === "string" && value.startsWith(MARK) ? BigInt(value.slice(MARK.length)) : value,
    ) as Json;
}

/** Like `JSON.stringify`, but writes a `bigint` as a number. */
export function toJson(value: unknown, indent?: number): string {
    const mark = (_: string, part: unknown) => (typeof part === "bigint" ? `${MARK}${part}` : part);
    return JSON.stringify(value, mark, indent).replace(MARKED, "$1");
}
