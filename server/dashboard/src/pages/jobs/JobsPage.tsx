import { Fragment } from "preact";
import { useEffect } from "preact/hooks";

import { command } from "../../client";
import { count, exactDuration } from "../../format";
import { useParam } from "../../state/route";
import { Badge } from "../../ui/Badge";
import { Card } from "../../ui/Card";
import { CommandLine } from "../../ui/CommandLine";
import { Listing, useListing } from "../../ui/Listing";
import { Stale } from "../../ui/Stale";
import { type Column, Table } from "../../ui/Table";
import { visible } from "../../ui/UserText";
import { Command } from "./Command";
import { JobList } from "./JobList";
import "./jobs.css";
import { listQueues, type Queue } from "./jobs";
import { Schedules } from "./Schedules";
import { Workers } from "./Workers";

const COUNTS: Column<Queue>[] = [
    { title: "Ready", kind: "number", cell: ({ jobs }) => count(jobs.ready) },
    { title: "Waiting", kind: "number", cell: ({ jobs }) => count(jobs.waiting) },
    { title: "Delayed", kind: "number", cell: ({ jobs }) => count(jobs.delayed) },
    { title: "Running", kind: "number", cell: ({ jobs }) => count(jobs.running) },
    { title: "Done", kind: "number", cell: ({ jobs }) => count(jobs.done) },
    {
        title: "Failed",
        kind: "number",
        cell: ({ jobs }) => (jobs.dead > 0 ? <Badge tone="bad">{count(jobs.dead)}</Badge> : 0),
    },
    {
        title: "Workers",
        kind: "number",
        cell: ({ jobs, workers }) =>
            workers === 0 && jobs.ready > 0 ? <Badge tone="warn">none</Badge> : workers,
    },
    { title: "Rate limit", cell: rateLimit },
    { title: "Actions", kind: "actions", cell: (queue) => <Pause of={queue} /> },
];

/** `100 per 1 s, 10 per 1 min for each key`. */
function rateLimit({ rates }: Queue) {
    const limits = [
        [rates?.limit, ""],
        [rates?.key_limit, " for each key"],
    ] as const;
    const texts = limits.flatMap(([limit, scope]) =>
        limit ? [`${count(limit.rate)} per ${exactDuration(limit.per_ms)}${scope}`] : [],
    );
    return texts.join(", ") || <span class="muted">none</span>;
}

function Pause({ of: { name, paused } }: { of: Queue }) {
    const verb = paused ? "resume" : "pause";
    return (
        <Command
            queue={name}
            label={paused ? "Resume" : "Pause"}
            subject={`the queue ${name}`}
            args={["jobs", verb, `--queue=${name}`]}
            run={() => command("quorate-queues", verb, { queue: name })}
        >
            <p>
                {paused
                    ? "Its jobs start again."
                    : "No further job starts. The queue still accepts new ones."}
            </p>
        </Command>
    );
}

export function JobsPage() {
    const listing = useListing("jobs", listQueues);
    const queues = listing.page.data?.queues;
    const [chosen, choose] = useParam("queue");
    // The choice goes into the address, so it stays when the queue has no failed jobs left.
    const suggested = (queues?.find((queue) => queue.jobs.dead > 0) ?? queues?.[0])?.name;
    useEffect(() => {
        if (!chosen && suggested) choose(suggested);
    }, [chosen, suggested]);

    const name: Column<Queue> = {
        title: "Queue",
        kind: "text",
        cell: ({ name, paused }) => (
            <>
                <button
                    type="button"
                    class="queue"
                    aria-pressed={name === chosen}
                    onClick={() => choose(name)}
                >
                    {visible(name)}
                </button>
                {paused && (
                    <>
                        {" "}
                        <Badge tone="warn">paused</Badge>
                    </>
                )}
            </>
        ),
    };
    const hint = (
        <>
            There are no queues yet. The first job creates one:
            <CommandLine args={["jobs", "submit", "--queue", "mails", "to: ada"]} />
        </>
    );
    return (
        <>
            <Card title="Queues" aside={<Stale of={listing.page} />}>
                <Listing of={listing} nouns="queues" isEmpty={queues?.length === 0} hint={hint}>
                    <div class="queues">
                        <Table
                            label="Queues"
                            columns={[name, ...COUNTS]}
                            rows={queues}
                            rowKey={(queue) => queue.name}
                            empty=""
                        />
                    </div>
                </Listing>
            </Card>
            <Schedules chosen={chosen} />
            {chosen && (
                <Fragment key={chosen}>
                    <Workers queue={chosen} />
                    <JobList queue={chosen} />
                </Fragment>
            )}
        </>
    );
}
