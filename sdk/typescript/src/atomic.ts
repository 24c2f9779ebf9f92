// Atomic batches: commands of any services that are applied together, or not at all.

import type { HttpRequest } from "./http.js";
import { type Fields, toJson } from "./json.js";

const IDEMPOTENCY_KEY = /^[!-~]([ -~]{0,254}[!-~])?$/;

/** A command as the HTTP API writes it in a batch, such as `{ counter: { add: { amount: 1 } } }`. */
export type BatchCommand = {
    readonly [service: string]: { readonly [command: string]: Fields | undefined } | undefined;
};

/** Checks the shape of a command, and returns its JSON. */
export function toItem(command: BatchCommand): string {
    if (isObject(onlyField(onlyField(command)))) return toJson(command);
    throw new TypeError("expected a command such as { counter: { add: { amount: 1 } } }");
}

/** The field that fences an item, with its comma. */
export function fenceField(fences: readonly number[]): string {
    if (fences.length === 0) return "";
    return `,"Quorate-Fence":${JSON.stringify(fences)}`;
}

export function atomicRequest(
    items: readonly string[],
    fences: readonly number[],
    key?: string,
): HttpRequest {
    if (key !== undefined && !(typeof key === "string" && IDEMPOTENCY_KEY.test(key)))
        throw new TypeError(
            "idempotencyKey must have 1 to 256 printable ASCII characters, and no space at either end",
        );
    // With this marker, a server that does not get or know the header refuses the whole batch.
    const marked = items.map((item, at) =>
        at === 0 ? `${item.slice(0, -1)},"Quorate-Atomic":true${fenceField(fences)}}` : item,
    );
    const headers = {
        "quorate-atomic": "true",
        ...(key === undefined ? {} : { "quorate-idempotency-key": key }),
    };
    return { method: "POST", path: "/v1/batch", body: `[${marked.join()}]`, headers };
}

function isObject(value: unknown): value is Record<string, unknown> {
    return typeof value === "object" && value !== null && !Array.isArray(value);
}

function onlyField(value: unknown): unknown {
    const fields = isObject(value) ? Object.values(value).filter((field) => field !== undefined) : [];
    return fields.length === 1 ? fields[0] : undefined;
}
