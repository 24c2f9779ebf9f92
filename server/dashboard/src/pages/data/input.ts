// Converts between the editor's fields and values. A parser throws an error for the user.

import { parseJson, toJson } from "quorate/json";

import { isObject } from "../../call";
import { type Key, type Kind, type Value } from "./keys";

const UNIT_MS: Record<string, number> = { ms: 1, s: 1_000, m: 60_000, h: 3_600_000, d: 86_400_000 };

/** How the editor shows a value. */
export type Format = "number" | "text" | "json";

/** A text area cannot hold bytes, and changes carriage returns. JSON keeps both. */
export function formatOf(kind: Kind, value: Value | undefined): Format {
    if (kind === "counter") return "number";
    return typeof value === "object" || (typeof value === "string" && /[\r\0]/.test(value)) ? "json" : "text";
}

export function valueText(format: Format, value: Value | undefined): string {
    if (value === undefined) return "";
    return format === "text" && typeof value === "string" ? value : toJson(value);
}

export function parseValue(format: Format, text: string): Value {
    if (format === "text") return text;
    return format === "number" ? parseCounter(text) : parseRegister(text);
}

function parseCounter(text: string): bigint {
    const value = /^\s*[-+]?\d+\s*$/.test(text) ? BigInt(text) : undefined;
    if (value !== undefined && BigInt.asIntN(64, value) === value) return value;
    throw new Error("The value must be a whole number from -9223372036854775808 to 9223372036854775807.");
}

function parseRegister(text: string): Value {
    const value = parseJson(text);
    if (typeof value === "string") return value;
    if (isObject(value) && typeof value.base64 === "string") {
        return { base64: value.base64 };
    }
    throw new Error('The value must be a text in double quotes, or {"base64":"…"}.');
}

export function ttlText({ ttl_ms, lease }: Key): string {
    if (lease !== undefined) return `lease ${lease}`;
    return ttl_ms === undefined ? "" : `${Math.max(1, Math.ceil(ttl_ms / 1_000))}s`;
}

export function parseTtl(text: string): number | undefined {
    if (!text.trim()) return undefined;
    const [, number, unit = ""] = /^\s*(\d{1,12})\s*(ms|[smhd])\s*$/.exec(text) ?? [];
    const unitMs = UNIT_MS[unit];
    if (unitMs === undefined)
        throw new Error("The TTL needs a number and a unit, such as 90s, 10m, 12h or 7d.");
    return Number(number) * unitMs;
}
