import type { ScheduleRecord } from "quorate";

import { command, query } from "../../client";
import { exactDuration, zonedClock } from "../../format";
import { may } from "../../state/access";
import { useLoad } from "../../state/hooks";
import { Badge } from "../../ui/Badge";
import { Card } from "../../ui/Card";
import { Pager, useTrail } from "../../ui/Pager";
import { Stale } from "../../ui/Stale";
import { type Column, Table } from "../../ui/Table";
import { UserText, visible } from "../../ui/UserText";
import { Command } from "./Command";

/** A page contains the payloads of its schedules, so it polls less often than other lists. */
const POLL_MS = 3_000;

type Page = { schedules: ScheduleRecord[]; next: string | null };

function NextSlot({ of: { error, paused, next_ms } }: { of: ScheduleRecord }) {
    if (error) {
        return (
            <>
                <Badge tone="bad">stopped</Badge> <UserText text={error} />
            </>
        );
    }
    return paused ? (
        <Badge tone="warn">paused</Badge>
    ) : (
        <span class="unbroken">{next_ms && zonedClock(next_ms)}</span>
    );
}

const ACTIONS = {
    run: { label: "Run", effect: "Its job is submitted now. The next slot stays as it is." },
    pause: { label: "Pause", effect: "It submits no job until you resume it." },
    resume: { label: "Resume", effect: "It continues with its next slot, with the rights of your token." },
};

function Actions({ of: { name, job, paused, revision } }: { of: ScheduleRecord }) {
    const queue = job.queue ?? "default";
    return (["run", paused ? "resume" : "pause"] as const).map((verb, at) => (
        <Command
            key={at}
            queue={queue}
            label={ACTIONS[verb].label}
            subject={`the schedule ${name}`}
            args={["jobs", "schedule", verb, `--queue=${queue}`, "--", name]}
            run={() =>
                command("quorate-schedules", "change", { name, queue, action: verb, revision, paused })
            }
        >
            <p>{ACTIONS[verb].effect}</p>
        </Command>
    ));
}

const COLUMNS: Column<ScheduleRecord>[] = [
    { title: "Schedule", kind: "text", cell: ({ name }) => <UserText text={name} /> },
    { title: "Queue", kind: "text", cell: ({ job }) => <UserText text={job.queue ?? ""} /> },
    {
        title: "When",
        kind: "text",
        cell: ({ timing: { cron, tz, every_ms } }) =>
            cron ? <UserText text={`${cron} (${tz ?? "UTC"})`} /> : `every ${exactDuration(every_ms ?? 0)}`,
    },
    { title: "Last slot", cell: ({ last_ms }) => last_ms && zonedClock(last_ms) },
    { title: "Next slot", kind: "text", cell: (schedule) => <NextSlot of={schedule} /> },
    { title: "Actions", kind: "actions", cell: (schedule) => <Actions of={schedule} /> },
];

/** All schedules, or those of `chosen` if the token may read only some queues. It is absent if there are none. */
export function Schedules({ chosen }: { chosen: string }) {
    const queue = may({ service: "jobs", level: "read" }) ? undefined : chosen;
    const trail = useTrail<string>([queue]);
    const page = useLoad(
        async (signal) =>
            queue === ""
                ? undefined
                : query<Page>("quorate-schedules", "list", { queue, after: trail.after }, signal),
        [queue, trail.after],
        POLL_MS,
    );
    if (!page.data?.schedules.length && trail.after === undefined) return null;
    const aside = (
        <>
            <Stale of={page} />
            <Pager nouns="schedules" trail={trail} next={page.data?.next} />
        </>
    );
    return (
        <Card title={queue ? `Schedules of ${visible(queue)}` : "Schedules"} aside={aside}>
            <Table
                label="Schedules"
                columns={COLUMNS}
                rows={page.data?.schedules}
                rowKey={({ name }) => name}
                empty="No schedules are left on this page."
            />
        </Card>
    );
}
