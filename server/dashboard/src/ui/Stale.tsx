import { duration } from "../format";
import { type Loaded, useNow } from "../state/hooks";
import { Icon } from "./Icon";

/**
 * Marks old data with its age: if the last request has failed, or if the answer is a stale read
 * (`data.age_ms`). Otherwise it shows nothing.
 */
export function Stale({ of: { data, error, at } }: { of: Loaded<object> }) {
    const ageMs = data && "age_ms" in data && data.age_ms != null ? Number(data.age_ms) : undefined;
    if (at === undefined || (!error && ageMs === undefined)) return null;
    return <Age since={at - (ageMs ?? 0)} />;
}

/** The mark itself, for data that was current at `since`, by `Date.now()`. */
export function Age({ since }: { since: number }) {
    const seconds = Math.max(1, Math.round((useNow() - since) / 1_000));
    return (
        <span class="badge warn stale">
            <Icon name="clock" />
            {duration(seconds * 1_000)} old
        </span>
    );
}
