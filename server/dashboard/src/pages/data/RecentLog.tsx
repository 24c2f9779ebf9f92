import { useMemo, useState } from "preact/hooks";
import { type Int, type Json, toJson } from "quorate/json";
import type { components } from "quorate/schema";

import { isObject } from "../../call";
import { get, hasQuorum } from "../../client";
import { clock, count } from "../../format";
import { useLoad, useStore } from "../../state/hooks";
import { Badge } from "../../ui/Badge";
import { Card } from "../../ui/Card";
import { POLL_MS } from "../../ui/Listing";
import { ErrorNote } from "../../ui/Note";
import { Stale } from "../../ui/Stale";
import { type Column, Table } from "../../ui/Table";
import { UserText, visible } from "../../ui/UserText";

const ROWS = 15;
/** How many of the newest revisions the first poll reads. On a quiet cluster, most are ticks. */
const FIRST_WINDOW = 1_000;
/** The same for later polls. Under load, they skip the revisions in between. */
const WINDOW = 50;
/** How many commands of an atomic batch its row shows. */
const BATCH_LINES = 5;

/** A command in the log. One that the token may not read has only its revision. */
type Delta = components["schemas"]["LoggedDelta"] & { command?: Json };

interface Tail {
    /** The newest first. */
    deltas: Delta[];
    /** The first revision that was not read. */
    next: number;
}

const COLUMNS: Column<Delta>[] = [
    { title: "Revision", cell: (delta) => String(delta.revision) },
    { title: "Time", cell: (delta) => (delta.time_ms ? clock(delta.time_ms) : null) },
    { title: "Command", kind: "text", cell: (delta) => <Entry delta={delta} /> },
];

function Entry({ delta: { service, command, principal } }: { delta: Delta }) {
    const sender = principal && <span class="muted"> by {visible(principal)}</span>;
    const items = service === "batch" && isObject(command) && command.atomic;
    if (!Array.isArray(items))
        return (
            <>
                <Command service={service} command={command} />
                {sender}
            </>
        );
    const commands = (items as Json[]).filter(isObject).flatMap((item) => Object.entries(item));
    return (
        <>
            <b>atomic batch</b>
            {sender}
            {commands.slice(0, BATCH_LINES).map(([service, command], at) => (
                <div key={at}>
                    <Command service={service} command={command} />
                </div>
            ))}
            {commands.length > BATCH_LINES && (
                <div class="muted">and {count(commands.length - BATCH_LINES)} more</div>
            )}
        </>
    );
}

/** Shows `{"add":{"amount":1}}` of the service `counter` as `counter add amount=1`. */
function Command({ service, command }: Pick<Delta, "service" | "command">) {
    const [name = "", fields] = (isObject(command) && Object.entries(command)[0]) || ["", command];
    const words = isObject(fields)
        ? Object.entries(fields).flatMap(([key, value]) => (value === null ? [] : `${key}=${toJson(value)}`))
        : [toJson(fields ?? null)];
    return (
        <>
            <b>{visible(`${service} ${name}`.trimEnd())}</b> <UserText text={words.join(" ")} />
        </>
    );
}

/** The commands that only keep the cluster, a lease or a worker going. All those of sessions do. */
const HOUSEKEEPING = new Set([
    "system tick",
    "system checkpoint",
    "system allocate_node_id",
    "system set_detectors",
    "system begin_backup",
    "system end_backup",
    "system archive",
    "quorate-locks renew_lease",
    "jobs heartbeat",
    "jobs acknowledge",
    "quorate-queues renew",
    "quorate-queues take",
]);

function isHousekeeping({ service, command }: Delta): boolean {
    const name = isObject(command) ? Object.keys(command)[0] : command;
    return service === "session" || (typeof name === "string" && HOUSEKEEPING.has(`${service} ${name}`));
}

/** Adds the newest commands to `tail`. */
async function advance(tail: Tail | undefined, showsAll: boolean, signal: AbortSignal): Promise<Tail> {
    const { revision } = await get<{ revision: Int }>("/v1/status", { signal });
    if (tail && tail.next > revision) return tail;
    const limit = tail ? WINDOW : FIRST_WINDOW;
    const from = Math.max(tail?.next ?? 1, Number(revision) - limit + 1);
    const page = await get<{ deltas: Delta[]; next: Int }>("/v1/log", { params: { from, limit }, signal });
    const isShown = (delta: Delta) => delta.service !== undefined && (showsAll || !isHousekeeping(delta));
    const deltas = [...page.deltas.filter(isShown).reverse(), ...(tail?.deltas ?? [])].slice(0, ROWS);
    return { deltas, next: Math.max(from, Number(page.next)) };
}

export function RecentLog() {
    const [showsAll, setShowsAll] = useState(false);
    const tail = useMemo<{ current?: Tail }>(() => ({}), [showsAll]);
    const log = useLoad(
        async (signal) => (tail.current = await advance(tail.current, showsAll, signal)),
        [tail],
        POLL_MS,
    );
    const [paused, setPaused] = useState<Tail>();
    const isCurrent = useStore(hasQuorum);
    const aside = (
        <>
            {isCurrent ? <Stale of={log} /> : <Badge tone="warn">may be old</Badge>}
            <button
                type="button"
                aria-pressed={showsAll}
                onClick={() => {
                    setShowsAll(!showsAll);
                    setPaused(undefined);
                }}
            >
                Housekeeping
            </button>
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
            <p class="muted">
                The newest commands{!showsAll && ", except housekeeping such as ticks, sessions and renewals"}
                .
            </p>
            {log.error && !log.data ? (
                <ErrorNote error={log.error} />
            ) : (
                <div class="log">
                    <Table
                        label="Recent log"
                        columns={COLUMNS}
                        rows={(paused ?? log.data)?.deltas}
                        rowKey={(delta) => String(delta.revision)}
                        empty="There are no recent commands."
                    />
                </div>
            )}
        </Card>
    );
}
