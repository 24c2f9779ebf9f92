// Measures a failover as a client feels it: the longest pause between two acknowledged writes.

import type { Int } from "quorate";

import { hasCode, post } from "../../client";
import { Store } from "../../store";
import { sleep } from "../../time";

export const WRITE_EVERY_MS = 10;
export const GIVE_UP_MS = 15_000;

export interface Measurement {
    /** What the user has done, such as `killed`. */
    deed: string;
    /** The name of the server. */
    name: string;
    hitsPrimary: boolean;
    /** A time shortly before the action, on the clock of the events. */
    since: number;
    /** Absent while it is measured; `Infinity` if writes have not resumed in time. */
    pauseMs?: number;
}

/** The last measurement. It stays when the user visits another page. */
export const measurement = new Store<Measurement | undefined>(undefined);

/**
 * Runs `action` while it writes to each of `origins`, and returns when the action is done. The
 * measurement continues until a write that was sent after that is acknowledged.
 */
export async function measure(about: Measurement, origins: string[], action: () => Promise<unknown>) {
    // Without the permission to write, the action runs unmeasured.
    const opened = await post<{ session: Int }>("/v1/sessions", { ttl_ms: 5_000 }).catch(() => undefined);
    if (!opened) return action();
    // This write changes no data, and the session expires by itself.
    const renewal = `/v1/sessions/${opened.session}/keepalive`;

    const end = new AbortController();
    let lastAck = performance.now();
    let pauseMs = 0;
    let doneAt = Infinity;
    const finish = (pauseMs: number) => {
        if (!end.signal.aborted && measurement.value === about) measurement.set({ ...about, pauseMs });
        end.abort();
    };
    // One writer for each server, so that the time does not include the search for a live one.
    const keepWriting = async (origin: string) => {
        while (!end.signal.aborted) {
            const sentAt = performance.now();
            try {
                await post(renewal, {}, { server: origin, signal: end.signal });
                pauseMs = Math.max(pauseMs, performance.now() - lastAck);
                lastAck = performance.now();
                if (sentAt > doneAt) finish(pauseMs);
            } catch (error) {
                if (hasCode(error, "unreachable")) await sleep(200);
            }
            await sleep(WRITE_EVERY_MS);
        }
    };
    for (const origin of origins) void keepWriting(origin);
    try {
        await action();
    } catch (error) {
        end.abort();
        throw error;
    }
    measurement.set(about);
    doneAt = performance.now();
    setTimeout(finish, GIVE_UP_MS, Infinity);
}
