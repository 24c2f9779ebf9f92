import { useState } from "preact/hooks";
import type { Int } from "quorate";

import { zonedClock } from "../../format";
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
import { type Job, listJobs, type Seen, seen, type State, STATES, type Verb } from "./jobs";
import { Payload } from "./Payload";

const VERBS: Partial<Record<State, Verb[]>> = { dead: ["retry", "cancel"], cancelled: ["retry"], done: [] };
/** The time that matters in each state. */
const TIMES: Partial<Record<State, [string, "ended_ms" | "claimed_ms"]>> = {
    dead: ["Failed at", "ended_ms"],
    done: ["Done at", "ended_ms"],
    cancelled: ["Cancelled at", "ended_ms"],
    running: ["Started at", "claimed_ms"],
};
/** A filter reads thousands of jobs, so it polls less often. */
const FILTERED_POLL_MS = 10_000;

/** The jobs of a queue in one state. */
export function JobList({ queue }: { queue: string }) {
    const [filter, setFilter] = useParam("filter");
    const [chosen, setState] = useParam("state", "dead");
    const state = Object.hasOwn(STATES, chosen) ? (chosen as State) : "dead";
    const word = STATES[state];
    const title = `${word.charAt(0).toUpperCase()}${word.slice(1)} jobs`;
    const [timeTitle, time] = TIMES[state] ?? (["Due at", "due_ms"] as const);
    const search = { queue, state, filter };
    const trail = useTrail<Int>([state, filter]);
    const page = useLoad(
        (signal) => listJobs(search, trail.after, signal),
        [state, filter, trail.after],
        filter ? FILTERED_POLL_MS : POLL_MS,
    );
    /** Without `job`, the action applies to all matches. */
    const [task, setTask] = useState<{ verb: Verb; job?: Seen }>();
    const [report, setReport] = useState<{ text: string; isPartial: boolean }>();
    const [shownPayload, showPayload] = useState<Int>();

    const buttons = (job?: Job) =>
        (VERBS[state] ?? ["cancel" as const]).map((verb) => (
            <WriteButton
                key={verb}
                label={WORDS[verb].label + (job ? "" : filter ? " all matches" : " all")}
                subject={job && `job ${job.id}`}
                needs={{ service: "jobs", level: "write", name: queue }}
                onClick={() => {
                    setReport(undefined);
                    setTask({ verb, job: job && seen(job) });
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
        { title: timeTitle, kind: "number", cell: ({ [time]: ms }) => ms && zonedClock(ms) },
        { title: "Actions", kind: "actions", cell: (job) => buttons(job) },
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
        onProgress: (text: string, isPartial: boolean) => setReport({ text, isPartial }),
        onClose: () => {
            setTask(undefined);
            page.reload();
        },
    };
    const empty = !isOnlyPage
        ? "This page has no match. Try the other pages."
        : filter
          ? `No ${word} job matches the filter.`
          : `This queue has no ${word} jobs.`;

    return (
        <Card title={`${title} of ${visible(queue)}`} aside={aside}>
            <div class="toolbar">
                <label class="row">
                    State
                    <select value={state} onChange={(event) => setState(event.currentTarget.value)}>
                        {Object.entries(STATES).map(([value, word]) => (
                            <option key={value} value={value}>
                                {word}
                            </option>
                        ))}
                    </select>
                </label>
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
                <Pager nouns={`${word} jobs`} trail={trail} next={page.data?.next} />
            </div>
            {report && <Note tone={report.isPartial ? "warn" : "ok"}>{report.text}</Note>}
            {page.error && !page.data ? (
                <ErrorNote error={page.error} />
            ) : (
                <div class="job-list">
                    <Table
                        label={title}
                        columns={columns}
                        rows={page.data?.jobs}
                        rowKey={(job) => String(job.id)}
                        empty={empty}
                    />
                </div>
            )}
            {task &&
                (task.job === undefined ? (
                    <ChangeMatches verb={task.verb} {...dialog} />
                ) : (
                    <ChangeJobs verb={task.verb} jobs={[task.job]} {...dialog} />
                ))}
            {shownPayload !== undefined && (
                <Payload id={shownPayload} onClose={() => showPayload(undefined)} />
            )}
        </Card>
    );
}
