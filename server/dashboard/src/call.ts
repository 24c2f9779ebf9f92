// The arguments of `quorate call` and `quorate query` for a request.

import { type Fields, type Json, toJson } from "quorate/json";

export function isObject(value: Json | undefined): value is Fields {
    return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** `call SERVICE NAME key=value…`, or with one JSON argument if a value has no such form. */
export function callArgs(service: string, name: string, fields: Fields, asJson = false): string[] {
    const isPlain = !asJson && Object.values(fields).every(fitsPair);
    return ["call", service, name, ...(isPlain ? pairs(fields) : [toJson(fields)])];
}

export function queryArgs(service: string, name: string, fields: Fields): string[] {
    return ["query", service, name, ...pairs(fields)];
}

/** The fields as texts, for a URL or a command line. Null means absent. */
export function asTexts(fields: Fields): Record<string, string> {
    const given = Object.entries(fields).filter(([, value]) => value != null);
    return Object.fromEntries(
        given.map(([key, value]) => [key, typeof value === "string" ? value : toJson(value)]),
    );
}

function pairs(fields: Fields): string[] {
    return Object.entries(asTexts(fields)).map(([key, text]) => `${key}=${text}`);
}

/** An argument cannot contain a zero byte, and `key=null` could be read as no value. */
function fitsPair(value: Json | undefined): boolean {
    return typeof value === "string" ? !value.includes("\0") && value !== "null" : typeof value !== "object";
}
