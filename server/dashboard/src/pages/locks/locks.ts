// The requests for locks.

import type { components } from "quorate/schema";

import { callArgs } from "../../call";
import { command, hasCode, query } from "../../client";
import type { Range } from "../../ui/Listing";

/** The full name. The short one can belong to a user's service. */
export const LOCKS = "quorate-locks";

type Holder = components["schemas"]["locks.Holder"];

/** A holder, or a waiter, which has no fencing token. */
export type Claim = Holder | (components["schemas"]["locks.Waiter"] & { token?: undefined });

export interface Lock {
    name: string;
    held: number;
    waiting: number;
    /** The oldest 100. */
    holders: Holder[];
    /** The first 100. */
    waiters: Claim[];
}

/** A list has only counts, so each lock takes a query of its own. */
export async function listLocks(range: Range, signal: AbortSignal) {
    const page = await query<{ locks: { name: string }[]; next: string | null }>(
        LOCKS,
        "list",
        range,
        signal,
    );
    const locks = await Promise.all(page.locks.map(({ name }) => showLock(name, signal)));
    return { ...page, locks: locks.filter((lock) => lock.held + lock.waiting > 0) };
}

export function showLock(name: string, signal?: AbortSignal) {
    return query<Lock>(LOCKS, "show", { name }, signal);
}

/**
 * Ends the grants of a lock as the user saw it. The command is fenced with the token of one of
 * them, so the cluster refuses it if the lock has passed on.
 */
export function forceRelease({ name, held, holders }: Lock, token: number) {
    const run = async () => {
        const changed = new Error(
            "Nothing was released: the lock's holders have changed. Close this, and look again.",
        );
        // A fence cannot see that others have joined a shared lock or a semaphore.
        const now = await showLock(name);
        const isShown = (holder: Claim) => holders.some((shown) => shown.token === holder.token);
        if (now.held > held || !now.holders.every(isShown)) throw changed;
        try {
            await command(LOCKS, "force_release", { name }, token);
        } catch (error) {
            throw hasCode(error, "fenced") ? changed : error;
        }
    };
    return { args: [...callArgs(LOCKS, "force_release", { name }), "--fence", String(token)], run };
}
