// Turns what the user has typed into the fields of a request, or throws an error for the user.

import { type Fields, type Json, parseJson } from "quorate/json";

import { isObject } from "../../call";
import type { Field } from "./description";

/** The text of each control, by the name of its field. */
export type Texts = ReadonlyMap<string, string>;

/** An empty control leaves an optional field out. For a required one, it means null or the empty text. */
export function parseForm(fields: Field[], texts: Texts): Fields {
    const entries = fields.flatMap((field): [string, Json][] => {
        const text = texts.get(field.name) ?? "";
        if (text !== "") return [[field.name, parseField(field, text)]];
        if (!field.isRequired) return [];
        if (field.isNullable) return [[field.name, null]];
        if (field.control === "text") return [[field.name, ""]];
        throw new Error(`${field.name} needs a value.`);
    });
    return Object.fromEntries(entries);
}

function parseField({ name, control }: Field, text: string): Json {
    switch (control) {
        case "text":
        case "choice":
            return text;
        case "boolean":
            return text === "true";
        case "integer":
            if (/^\s*[-+]?\d+\s*$/.test(text)) return BigInt(text);
            throw new Error(`${name} must be a whole number.`);
        case "number":
            if (text.trim() && Number.isFinite(Number(text))) return Number(text);
            throw new Error(`${name} must be a number.`);
        case "json":
            return parse(name, text);
    }
}

export function parseObject(text: string): Fields {
    const value = parse("The request", text);
    if (isObject(value)) return value;
    throw new Error('The request must be a JSON object, such as {"name":"visits"}.');
}

function parse(what: string, text: string): Json {
    try {
        return parseJson(text);
    } catch (cause) {
        throw new Error(`${what} is not JSON. A text needs double quotes. (${String(cause)})`, { cause });
    }
}
