// Keys with their revisions.

import { valueOf } from "./writes.js";

/** A key in a list. */
export interface KeyRow {
    key: string;
    /** A string, which has the digits of a number, or bytes if the value is not UTF-8. */
    value: string | Uint8Array;
    /** The revision of the key's last write, for `ifRevision`. It is `null` before cluster version 7. */
    modRevision: number | null;
}

/** A key with its revision and its expiry. */
export interface Entry extends KeyRow {
    /** The time until the key expires, by its TTL or its lease, or `null` if it does not. */
    ttlMs: number | null;
    /** The id of the lease to which the key belongs, if any. */
    lease: number | null;
}

/** What the answer to the query `get` and the result of a transaction's `get` have in common. */
export interface FoundKey {
    exists?: boolean;
    value?: Parameters<typeof valueOf>[0];
    mod_revision?: number | null;
    ttl_ms?: number | null;
    lease?: number | null;
}

export function entryOf(key: string, found: FoundKey): Entry | null {
    const value = valueOf(found.value);
    if (value === null || found.exists === false) return null;
    return {
        key,
        value,
        modRevision: revisionOf(found),
        ttlMs: found.ttl_ms ?? null,
        lease: found.lease ?? null,
    };
}

export function revisionOf(reply: Pick<FoundKey, "mod_revision">): number | null {
    return reply.mod_revision ?? null;
}
