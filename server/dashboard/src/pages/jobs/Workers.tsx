import type { components } from "quorate/schema";

import { query } from "../../client";
import { count, duration } from "../../format";
import { useLoad } from "../../state/hooks";
import { Card } from "../../ui/Card";
import { CommandLine } from "../../ui/CommandLine";
import { POLL_MS } from "../../ui/Listing";
import { ErrorNote } from "../../ui/Note";
import { Stale } from "../../ui/Stale";
import { type Column, Table } from "../../ui/Table";
import { UserText, visible } from "../../ui/UserText";

type Worker = components["schemas"]["jobs.MemberRow"];

export function Workers({ queue }: { queue: string }) {
    const ring = useLoad(
        (signal) => query<{ workers: Worker[]; now_ms: number }>("jobs", "ring", { queue }, signal),
        [queue],
        POLL_MS,
    );
    const now = ring.data?.now_ms ?? 0;
    const columns: Column<Worker>[] = [
        { title: "Worker", kind: "text", cell: (worker) => <UserText text={worker.name} /> },
        { title: "Job", cell: ({ job }) => (job == null ? <span class="muted">idle</span> : String(job)) },
        { title: "Progress", kind: "text", cell: ({ progress }) => progress && <UserText text={progress} /> },
        { title: "Done", kind: "number", cell: (worker) => count(worker.done) },
        { title: "Lease left", kind: "number", cell: (worker) => duration(worker.until_ms - now) },
    ];
    const empty = (
        <div class="hint">
            This queue has no worker. To start one, replace COMMAND with the program that does a job:
            <CommandLine args={["jobs", "work", `--queue=${queue}`, "--", "COMMAND"]} />
        </div>
    );
    return (
        <Card title={`Workers of ${visible(queue)}`} aside={<Stale of={ring} />}>
            {ring.error && !ring.data ? (
                <ErrorNote error={ring.error} />
            ) : (
                <Table
                    label="Workers"
                    columns={columns}
                    rows={ring.data?.workers}
                    rowKey={(worker) => worker.name}
                    empty={empty}
                />
            )}
        </Card>
    );
}
