import { client } from "../client";
import { useStore } from "../state/hooks";
import { Store } from "../store";
import { ErrorNote } from "./Note";

/** The actions that have failed after the user closed their dialog. Each stays until it is dismissed. */
export const lateFailures = new Store<{ title: string; error: unknown }[]>([]);
client.subscribe(() => lateFailures.set([]));

/** The frame shows these, and so does each dialog, because it covers the frame. */
export function LateFailures() {
    const failures = useStore(lateFailures);
    if (failures.length === 0) return null;
    return (
        <div class="late-failures stack">
            {failures.map(({ title, error }, index) => (
                <div key={index}>
                    <strong>An earlier action has failed: {title}</strong>
                    <ErrorNote error={error} />
                </div>
            ))}
            <div class="row end">
                <button type="button" onClick={() => lateFailures.set([])}>
                    Dismiss
                </button>
            </div>
        </div>
    );
}
