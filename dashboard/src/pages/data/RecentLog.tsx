import { useState } from "preact/hooks";

import { get, hasQuorum } from "../../api/client";
import { type Int, type Json, toJson } from "../../api/json";
import { clock } from "../../format";
import { useLoad, useStore } from "../../state/hooks";
import { Badge } from "../../ui/Badge";
import { Card } from "../../ui/Card";
import { POLL_MS } from "../../ui/Listing";
import { ErrorNote } from "../../ui/Note";
import { Stale } from "../../ui/Stale";
import { type Column, Table } from "../../ui/Table";
import { UserText, visible } from "../../ui/UserText";

const ROWS = 15;

/** A command in the log. One that the token may not read has only its revision. */
interface Delta {
    revision: Int;
    time_ms?: Int;
    service?: string;
    command?: Json;
    principal?: string;
    hidden?: boolean;
}

const COLUMNS: Column<Delta>[] = [
    { title: "Revision", kind: "number", cell: (delta) => String(delta.revision) },
    { title: "Time", cell: (delta) => (delta.time_ms ? clock(delta.time_ms) : null) },
    {
        title: "Service",
        cell: ({ service, principal }) => (
            <>
                {service}
                {principal && <span class="muted"> by {visible(principal)}</span>}
            </>
        ),
    },
    {
        title: "Command",
        kind: "text",
        cell: ({ hidden, command }) =>
            hidden ? (
                <span class="muted">hidden from your token</span>
            ) : (
                <UserText text={toJson(command ?? null)} />
            ),
    },
];

/** The newest commands, newest first. Under load, each poll is a sample of the log. */
async function readNewest(signal: AbortSignal): Promise<Delta[]> {
    const { revision } = await get<{ revision: Int }>("/v1/status", {}, { signal });
    const deltas: Delta[] = [];
    // A page ends early if its commands are long.
    for (let from = Math.max(1, Number(revision) - ROWS + 1); from <= revision;) {
        const params = { from, limit: ROWS - deltas.length };
        const page = await get<{ deltas: Delta[]; next: Int }>("/v1/log", params, { signal });
        deltas.push(...page.deltas);
        if (page.deltas.length === 0 || deltas.length >= ROWS) break;
        from = Number(page.next);
    }
    return deltas.reverse();
}

export function RecentLog() {
    const [paused, setPaused] = useState<Delta[]>();
    const log = useLoad(readNewest, [], POLL_MS);
    const isCurrent = useStore(hasQuorum);
    const aside = (
        <>
            {isCurrent ? <Stale of={log} /> : <Badge tone="warn">may be old</Badge>}
            <button
                type="button"
                aria-pressed={paused !== undefined}
                onClick={() => setPaused(paused ? undefined : log.data)}
            >
                Pause
            </button>
        </>
    );
    return (
        <Card title="Recent log" aside={aside}>
            {log.error && !log.data ? (
                <ErrorNote error={log.error} />
            ) : (
                <div class="log">
                    <Table
                        label="Recent log"
                        columns={COLUMNS}
                        rows={paused ?? log.data}
                        rowKey={(delta) => String(delta.revision)}
                        empty="This server has no commands in its log."
                    />
                </div>
            )}
        </Card>
    );
}
