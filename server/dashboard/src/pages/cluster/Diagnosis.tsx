import { useState } from "preact/hooks";

import { post } from "../../client";
import { clock, plural } from "../../format";
import type { Loaded } from "../../state/hooks";
import type { Finding, Findings as Checked, ManagerStatus, Overview } from "../../types";
import { Action } from "../../ui/Action";
import { Card } from "../../ui/Card";
import { Copyable } from "../../ui/CommandLine";
import { Icon } from "../../ui/Icon";
import { ErrorNote } from "../../ui/Note";
import { Findings, Sentences } from "./Findings";
import { servers } from "./servers";

/** What is wrong now, and what to do. A healthy cluster has no such card. */
export function Diagnosis({ loaded: { data, error } }: { loaded: Loaded<Overview> }) {
    if (error || !data) {
        return (
            <Card title="What to do">
                <ErrorNote error={error} />
                <p>
                    Check your network, and whether the servers run. This page recovers by itself. On a
                    server's machine:
                </p>
                <Copyable text={firstCommand(data)} />
                {data && (
                    <p class="row">
                        Or open the page of another server:{" "}
                        {servers(data).map(
                            ({ name, url }) =>
                                url?.startsWith("http") && (
                                    <a key={name} href={`${url}/ui/`}>
                                        {name}
                                    </a>
                                ),
                        )}
                    </p>
                )}
            </Card>
        );
    }
    if (data.findings.length === 0) return null;
    return (
        <Card title="What is wrong, and what to do">
            <Findings findings={data.findings} />
        </Card>
    );
}

/** The command with which to look for the servers. `quorate dev` may need a variable to find them. */
function firstCommand(overview: Overview | undefined): string {
    const [process] = overview?.dev ?? [];
    const [offered] = process?.actions ?? [];
    if (!process || !offered) return "quorate doctor";
    const { action, command } = offered;
    return `${command.slice(0, command.lastIndexOf(` ${action} ${process.name}`))} status`;
}

/** Whether the cluster is settled, and the manager's plan. Without a primary, no manager acts. */
export function Repair({ overview: { cluster, manager } }: { overview: Overview }) {
    if (!cluster.primary || !(cluster.settled || manager)) return null;
    return (
        <Card title="Repair">
            {cluster.settled && <Fine text="Settled: the cluster is ready for the next failure." />}
            {manager && (
                <div>
                    <h3>What the manager does next</h3>
                    <Sentences texts={plan(manager)} />
                </div>
            )}
        </Card>
    );
}

function plan({ doing, next, launch, waits, notes, last, dry_run }: ManagerStatus): string[] {
    const steps = [
        ...(doing ? [`Now: ${doing}`] : []),
        ...launch.map((name) => `Launch ${name}`),
        ...(next ? [`Next: ${next.change}, because ${next.why}`] : []),
        ...waits.map((wait) => `Wait: ${wait}`),
    ];
    return [
        ...(steps.length > 0 ? steps : ["Nothing is planned."]),
        ...notes,
        ...(dry_run ? ["This is a dry run, so it changes nothing."] : []),
        ...(last ? [`Last change: ${last.replace(/^done: /, "")}`] : []),
    ];
}

/** The checks that take seconds, so they run only on request. */
export function Doctor() {
    const [result, setResult] = useState<{ findings: Finding[]; at: number }>();
    const run = async () => {
        const { findings } = await post<Checked>("/v1/cluster/doctor", {});
        setResult({ findings, at: Date.now() });
    };
    const action = (
        <Action
            needs={{ service: "cluster", level: "admin" }}
            title="Run the doctor?"
            label="Run the doctor"
            args={["doctor"]}
            run={run}
        >
            <p>Each server measures its disk and its connections. That takes a few seconds.</p>
        </Action>
    );
    return (
        <Card title="Doctor" aside={action}>
            <p class="muted" role="status">
                {result
                    ? `The check at ${clock(result.at)} found ${plural(result.findings.length, "problem")}.`
                    : "An administrator can also check disks, clocks, links, certificates and backups."}
            </p>
            <Findings findings={result?.findings ?? []} />
        </Card>
    );
}

function Fine({ text }: { text: string }) {
    return (
        <p class="fine ok">
            <Icon name="ok" />
            {text}
        </p>
    );
}
