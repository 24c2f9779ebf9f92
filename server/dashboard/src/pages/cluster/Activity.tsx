import "./activity.css";

import { useMemo, useRef } from "preact/hooks";

import { get } from "../../client";
import { duration } from "../../format";
import { may } from "../../state/access";
import { useLoad } from "../../state/hooks";
import { useParam } from "../../state/route";
import type { Activity as Samples, ActivitySample, ClusterEvent, Overview } from "../../types";
import { Card } from "../../ui/Card";
import { Stale } from "../../ui/Stale";
import { Plot } from "./Plot";
import { servers } from "./servers";
import { Timeline } from "./Timeline";

type Sample = Partial<ActivitySample> & { time_ms: number };

const MINUTES = ["1", "3", "10"];
const KEPT_SAMPLES = 600;
const compact = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 3 });

/** The timeline of events over the plots of throughput and latency. */
export function Activity({ overview, events }: { overview: Overview; events: ClusterEvent[] }) {
    const [chosen, choose] = useParam("minutes", "1");
    const minutes = MINUTES.includes(chosen) ? chosen : "1";
    const mayRead = may({ service: "cluster", level: "read" });
    const loaded = useSamples(mayRead);
    const samples = loaded.data;
    const span: [number, number] = [overview.time_ms - Number(minutes) * 60_000, overview.time_ms];

    const times = useMemo(() => samples?.map((sample) => sample.time_ms) ?? [], [samples]);
    const marks = events.filter((e) => e.kind === "elected" && e.time_ms >= span[0]).map((e) => e.time_ms);
    const shared = { times, span, marks };
    const series = (label: string, value: (sample: Sample) => number | null | undefined) => ({
        label,
        values: samples?.map((sample) => value(sample) ?? null) ?? [],
    });
    const aside = (
        <>
            <Stale of={loaded} />
            {MINUTES.map((option) => (
                <button
                    key={option}
                    type="button"
                    aria-pressed={option === minutes}
                    onClick={() => choose(option)}
                >
                    {option} min
                </button>
            ))}
        </>
    );
    return (
        <Card title="Activity" aside={aside}>
            <Timeline names={servers(overview).map(({ name }) => name)} events={events} span={span} />
            {mayRead ? (
                <>
                    <Plot
                        {...shared}
                        title="Throughput"
                        series={[series("commands/s", (s) => s.commands)]}
                        format={(value) => compact.format(value)}
                    />
                    <Plot
                        {...shared}
                        title="Commit latency"
                        series={[
                            series("median", (s) => s.commit_p50_us),
                            series("p99", (s) => s.commit_p99_us),
                        ]}
                        format={(us) => duration(us / 1_000)}
                        hasTimeAxis
                    />
                </>
            ) : (
                <p class="muted">
                    The plots need the permission <code>cluster=read</code>.
                </p>
            )}
        </Card>
    );
}

/** Asks only for new samples, so after a failover the plots keep what the former server has measured. */
function useSamples(mayRead: boolean) {
    const kept = useRef<Sample[]>([]);
    const load = async (signal: AbortSignal) => {
        if (!mayRead) return undefined;
        const after = kept.current.at(-1)?.time_ms;
        const { samples } = await get<Samples>("/v1/cluster/activity", { params: { after }, signal });
        // A sample without values interrupts the line where no server has measured.
        const isGap = after !== undefined && (samples[0]?.time_ms ?? 0) > after + 1_000;
        const gap = isGap ? [{ time_ms: after + 1_000 }] : [];
        return (kept.current = [...kept.current, ...gap, ...samples].slice(-KEPT_SAMPLES));
    };
    return useLoad(load, [mayRead], 1_000);
}
