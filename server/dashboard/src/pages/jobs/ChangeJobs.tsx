// The questions before jobs are retried or cancelled.

import { useState } from "preact/hooks";
import type { Int } from "quorate";

import { count, plural } from "../../format";
import { useLoad } from "../../state/hooks";
import { ActionDialog } from "../../ui/Action";
import { Dialog } from "../../ui/Dialog";
import { ErrorNote } from "../../ui/Note";
import { visible } from "../../ui/UserText";
import { changeAll, findAll, type Progress, type Search, type Seen, STATES, type Verb } from "./jobs";

export const WORDS = {
    retry: {
        label: "Retry",
        past: "Retried",
        effect: "Each job returns to the queue, with all its attempts.",
    },
    cancel: {
        label: "Cancel",
        past: "Cancelled",
        effect: "A cancelled job leaves this list, and does not run again.",
    },
};

interface Props {
    verb: Verb;
    search: Search;
    /** Gets what has been done so far, as a sentence. */
    onProgress: (report: string, isPartial: boolean) => void;
    onClose: () => void;
}

/** Counts the matches first. The answer then applies to exactly those jobs. */
export function ChangeMatches(props: Props) {
    const { data: jobs, error } = useLoad((signal) => findAll(props.search, signal), []);
    if (jobs?.length) return <ChangeJobs {...props} jobs={jobs} isAll={!props.search.filter} />;
    return (
        <Dialog title={jobs ? "No job matches" : "Counting the matches…"} onClose={props.onClose}>
            <div class="stack">
                <ErrorNote error={error} />
                <div class="row end">
                    <button type="button" onClick={props.onClose}>
                        Close
                    </button>
                </div>
            </div>
        </Dialog>
    );
}

/** `isAll` says that `jobs` are all jobs of the queue in that state. */
export function ChangeJobs({
    verb,
    search,
    onProgress,
    onClose,
    ...given
}: Props & { jobs: Seen[]; isAll?: boolean }) {
    const [jobs] = useState(given.jobs);
    const ids = jobs.map((job) => job.id);
    const [progress, setProgress] = useState<Progress>({ changed: 0, skipped: 0 });
    const { label, past, effect } = WORDS[verb];
    const report = (progress: Progress) => {
        const { changed, skipped } = progress;
        const done =
            changed === ids.length
                ? plural(changed, "job")
                : `${count(changed)} of ${plural(ids.length, "job")}`;
        setProgress(progress);
        onProgress(
            `${past} ${done}.${skipped > 0 ? ` Somebody else has dealt with ${count(skipped)}.` : ""}`,
            skipped > 0,
        );
    };
    const handled = progress.changed + progress.skipped;
    return (
        <ActionDialog
            title={`${label} ${plural(ids.length, `${STATES[jobs[0]?.state ?? search.state]} job`)} of ${visible(search.queue)}?`}
            label={`${label} ${plural(ids.length, "job")}`}
            destroys={verb === "cancel"}
            run={() => changeAll(verb, jobs, progress, report)}
            onClose={onClose}
            {...commandLine(verb, given.isAll && search.state === "dead" ? search.queue : ids)}
        >
            <p>{effect}</p>
            {handled > 0 && <progress aria-label="Progress" max={ids.length} value={handled} />}
        </ActionDialog>
    );
}

/** The command line for the failed jobs of a queue, or for some ids. */
function commandLine(verb: Verb, target: string | Int[]): { args: string[]; ids?: Int[] } {
    if (typeof target === "string") {
        const flags = verb === "retry" ? [`--dead=${target}`] : [`--queue=${target}`, "--state=dead"];
        return { args: ["jobs", verb, ...flags] };
    }
    return target.length > 1
        ? { args: ["jobs", verb], ids: target }
        : { args: ["jobs", verb, String(target[0])] };
}
