import { useState } from "preact/hooks";
import type { Int } from "quorate";

import { clock } from "../../format";
import { useLoad } from "../../state/hooks";
import { useParam } from "../../state/route";
import { Card } from "../../ui/Card";
import { POLL_MS } from "../../ui/Listing";
import { ErrorNote, Note } from "../../ui/Note";
import { Pager, useTrail } from "../../ui/Pager";
import { Stale } from "../../ui/Stale";
import { type Column, Table } from "../../ui/Table";
import { UserText, visible } from "../../ui/UserText";
import { WriteButton } from "../../ui/WriteButton";
import { ChangeJobs, ChangeMatches, WORDS } from "./ChangeJobs";
import { type Job, listFailed, type Verb } from "./jobs";
import { Payload } from "./Payload";

const VERBS: Verb[] = ["retry", "cancel"];
/** A filter reads thousands of jobs, so it polls less often. */
const FILTERED_POLL_MS = 10_000;

export function FailedJobs({ queue }: { queue: string }) {
    const [filter, setFilter] = useParam("filter");
    const search = { queue, filter };
    const trail = useTrail<Int>([filter]);
    const page = useLoad(
        (signal) => listFailed(search, trail.after, signal),
        [filter, trail.after],
        filter ? FILTERED_POLL_MS : POLL_MS,
    );
    /** Without `id`, the action applies to all matches. */
    const [task, setTask] = useState<{ verb: Verb; id?: Int }>();
    const [report, setReport] = useState("");
    const [shownPayload, showPayload] = useState<Int>();

    const buttons = (id?: Int) =>
        VERBS.map((verb) => (
            <WriteButton
                key={verb}
                label={WORDS[verb].label + (id !== undefined ? "" : filter ? " all matches" : " all")}
                subject={id === undefined ? undefined : `job ${id}`}
                needs={{ service: "jobs", level: "write", name: queue }}
                onClick={() => {
                    setReport("");
                    setTask({ verb, id });
                }}
            />
        ));
    const columns: Column<Job>[] = [
        {
            title: "Job",
            cell: ({ id }) => (
                <button type="button" class="inline" aria-haspopup="dialog" onClick={() => showPayload(id)}>
                    {String(id)}
                </button>
            ),
        },
        { title: "Error", kind: "text", cell: (job) => <UserText text={job.error ?? ""} /> },
        { title: "Key", kind: "text", cell: (job) => job.key && <UserText text={job.key} /> },
        { title: "Worker", kind: "text", cell: (job) => job.worker && <UserText text={job.worker} /> },
        { title: "Attempts", kind: "number", cell: (job) => job.attempts },
        { title: "Failed at", kind: "number", cell: (job) => job.ended_ms && clock(job.ended_ms) },
        { title: "Actions", kind: "actions", cell: (job) => buttons(job.id) },
    ];
    const isOnlyPage = trail.after === undefined && !page.data?.next;
    const aside = (
        <>
            <Stale of={page} />
            {!(isOnlyPage && page.data?.jobs.length === 0) && buttons()}
        </>
    );
    const dialog = {
        search,
        onProgress: setReport,
        onClose: () => {
            setTask(undefined);
            page.reload();
        },
    };
    const empty = !isOnlyPage
        ? "This page has no match. Try the other pages."
        : filter
          ? "No failed job matches the filter."
          : "No job of this queue has used up its attempts.";

    return (
        <Card title={`Failed jobs of ${visible(queue)}`} aside={aside}>
            <div class="toolbar">
                <label class="row">
                    Filter
                    <input
                        type="search"
                        placeholder="error, key, worker or id"
                        maxLength={256}
                        value={filter}
                        onInput={(event) => setFilter(event.currentTarget.value)}
                    />
                </label>
                <Pager nouns="failed jobs" trail={trail} next={page.data?.next} />
            </div>
            {report && <Note tone="ok">{report}</Note>}
            {page.error && !page.data ? (
                <ErrorNote error={page.error} />
            ) : (
                <div class="failed-jobs">
                    <Table
                        label="Failed jobs"
                        columns={columns}
                        rows={page.data?.jobs}
                        rowKey={(job) => String(job.id)}
                        empty={empty}
                    />
                </div>
            )}
            {task &&
                (task.id === undefined ? (
                    <ChangeMatches verb={task.verb} {...dialog} />
                ) : (
                    <ChangeJobs verb={task.verb} ids={[task.id]} {...dialog} />
                ))}
            {shownPayload !== undefined && (
                <Payload id={shownPayload} onClose={() => showPayload(undefined)} />
            )}
        </Card>
    );
}
