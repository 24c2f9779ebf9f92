import type { Int } from "quorate";

import { query } from "../../client";
import { useLoad } from "../../state/hooks";
import { Dialog } from "../../ui/Dialog";
import { ErrorNote, Note } from "../../ui/Note";
import { TextBlock } from "../../ui/UserText";

interface Texts {
    payload: string;
    /** Null until the job is done. */
    result: string | null;
    /** Why a job that is done has no result. */
    result_error?: string;
    traceback?: string;
}

/** The text that was submitted as a job, its result, and the traceback of its last failure. */
export function Payload({ id, onClose }: { id: Int; onClose: () => void }) {
    const { data, error } = useLoad((signal) => query<Texts>("jobs", "result", { id }, signal), [id]);
    return (
        <Dialog title={`Job ${id}`} onClose={onClose}>
            <div class="stack">
                {data && <Section title="Payload" text={data.payload} />}
                {data?.result != null && <Section title="Result" text={data.result} />}
                {data?.result_error && (
                    <Note tone="warn">
                        The job is done, but its result was not stored: {data.result_error}.
                    </Note>
                )}
                {data?.traceback && <Section title="Traceback" text={data.traceback} />}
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

function Section({ title, text }: { title: string; text: string }) {
    return (
        <>
            <h3>{title}</h3>
            {text ? <TextBlock text={text} /> : <p class="muted">The {title.toLowerCase()} is empty.</p>}
        </>
    );
}
