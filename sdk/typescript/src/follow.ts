// What `kv.follow` needs besides its watch.

import type { Connection } from "./connection.js";
import { QuorateError } from "./errors.js";

export const FOLLOW_PAUSE_MS = 200;

export interface FollowOptions {
    /** Stops following: the iteration throws the signal's reason. */
    signal?: AbortSignal | undefined;
}

/** The new values of some keys, by name. `null` means that the key was deleted, or has expired. */
export type KeyChanges = Map<string, string | Uint8Array | null>;

export function mayPass(connection: Connection, error: unknown): boolean {
    // A page that has too many watches gets this error from the client itself.
    if (error instanceof QuorateError && error.code === "overloaded" && error.status === 0) return false;
    return (error instanceof QuorateError && error.code === "compacted") || connection.isTemporary(error);
}

export function isSame(a: string | Uint8Array | undefined, b: string | Uint8Array | undefined): boolean {
    if (typeof a !== "object" || typeof b !== "object") return a === b;
    return a.length === b.length && a.every((byte, at) => byte === b[at]);
}
