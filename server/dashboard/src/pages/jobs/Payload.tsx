import type { Int } from "quorate";

import { query } from "../../client";
import { useLoad } from "../../state/hooks";
import { Dialog } from "../../ui/Dialog";
import { ErrorNote } from "../../ui/Note";
import { TextBlock } from "../../ui/UserText";

/** The text that was submitted as a job, and the traceback of its last failure. */
export function Payload({ id, onClose }: { id: Int; onClose: () => void }) {
    const { data, error } = useLoad(
        (signal) => query<{ payload: string; traceback?: string }>("jobs", "result", { id }, signal),
        [id],
    );
    return (
        <Dialog title={`Payload of job ${id}`} onClose={onClose}>
            <div class="stack">
                {data &&
                    (data.payload ? (
                        <TextBlock text={data.payload} />
                    ) : (
                        <p class="muted">The payload is empty.</p>
                    ))}
                {data?.traceback && (
                    <>
                        <h3>Traceback</h3>
                        <TextBlock text={data.traceback} />
                    </>
                )}
                <ErrorNote error={error} />
                <div class="row end">
                    <button type="button" onClick={onClose}>
                        Close
                    </button>
                </div>
            </div>
        </Dialog>
    );
}
