import { useRef } from "preact/hooks";

import { duration } from "../../format";
import { useLoad, useNow } from "../../state/hooks";
import { type Key, readExpiry } from "./keys";

/** A list has no TTLs, so each key takes a query. Between those, the page counts down by itself. */
const REFRESH_MS = 5_000;

/** An expiry as it was at `at`, by `Date.now()`. */
type Reading = Omit<Key, "name"> & { at: number; age_ms?: number };

/** The expiries of the keys of a page, by name. */
export function useExpiries(keys: Key[] = []) {
    const known = useRef(new Map<string, Reading>());
    const names = keys.map((key) => key.name);
    const { reload } = useLoad(
        async (signal) => {
            const readings = known.current;
            for (const name of readings.keys()) if (!names.includes(name)) readings.delete(name);
            // The oldest first, so that all get their turn although the names keep changing.
            const readAt = ({ name }: Key) => readings.get(name)?.at ?? 0;
            for (const key of keys.toSorted((a, b) => readAt(a) - readAt(b))) {
                readings.set(key.name, { ...(await readExpiry(key, signal)), at: Date.now() });
            }
        },
        [names.join("\n")],
        REFRESH_MS,
    );
    return { of: (name: string) => known.current.get(name), reload };
}

export function Ttl({ reading }: { reading: Reading | undefined }) {
    const now = useNow();
    if (!reading) return null;
    const { ttl_ms, lease, at, age_ms } = reading;
    if (ttl_ms === undefined) return <span class="muted">none</span>;
    // A stale answer means an outage. That stops leases, but not TTLs.
    const isStopped = age_ms !== undefined && lease !== undefined;
    const left = isStopped ? ttl_ms : ttl_ms - (age_ms ?? 0) - (now - at);
    return (
        <>
            {lease !== undefined && <span class="muted">lease, </span>}
            {countdown(left)}
        </>
    );
}

/** `42 s`, `9 min 05 s`; from two hours on, `5 h` or `12 d`. */
function countdown(ms: number): string {
    const seconds = Math.max(0, Math.ceil(ms / 1_000));
    if (seconds >= 7_200) return duration(ms);
    if (seconds < 60) return `${seconds} s`;
    return `${Math.floor(seconds / 60)} min ${String(seconds % 60).padStart(2, "0")} s`;
}
