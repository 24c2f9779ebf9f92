import "./cluster.css";

import { get, hasCode } from "../../client";
import { may } from "../../state/access";
import { useLoad, useStore } from "../../state/hooks";
import { overview } from "../../state/overview";
import { verdict } from "../../state/verdict";
import type { ClusterEvents } from "../../types";
import { Card } from "../../ui/Card";
import { Stale } from "../../ui/Stale";
import { Activity } from "./Activity";
import { Diagnosis, Doctor, Repair } from "./Diagnosis";
import { Events } from "./Events";
import { FailoverTime } from "./FailoverTime";
import { Summary } from "./Summary";
import { Topology } from "./Topology";

async function loadEvents(signal: AbortSignal) {
    return (await get<ClusterEvents>("/v1/cluster/events", { params: { limit: 200 }, signal })).events;
}

export function ClusterPage() {
    const loaded = useStore(overview);
    const events = useLoad(loadEvents, [], 1_000);
    const health = verdict(loaded);
    if (!health) return <p class="empty">Loading…</p>;
    const { data, error } = loaded;
    const isOld = !!error;
    const invitation = data?.dev &&
        data.writable &&
        data.tolerated_failures > 0 &&
        may({ service: "cluster", level: "admin" }) && (
            <span class="muted">Kill the primary, and see how long the failover takes.</span>
        );
    return (
        <>
            <Summary verdict={health} loaded={loaded} />
            {!hasCode(error, "wrong_cluster") && <Diagnosis loaded={loaded} />}
            <div class="columns">
                <div class="stack">
                    {data && (
                        <>
                            <Card title="Servers" aside={isOld ? <Stale of={loaded} /> : invitation}>
                                <FailoverTime
                                    now={data.time_ms}
                                    isWritable={data.writable && !isOld}
                                    events={events.data ?? []}
                                />
                                <Topology overview={data} isOld={isOld} />
                            </Card>
                            <Activity overview={data} events={events.data ?? []} />
                        </>
                    )}
                </div>
                <div class="stack">
                    {data && !isOld && <Repair overview={data} />}
                    <Events loaded={events} />
                    <Doctor />
                </div>
            </div>
        </>
    );
}
