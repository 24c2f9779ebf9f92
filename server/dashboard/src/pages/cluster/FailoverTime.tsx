import { count, duration } from "../../format";
import { useStore } from "../../state/hooks";
import type { ClusterEvent } from "../../types";
import { GIVE_UP_MS, type Measurement, measurement, WRITE_EVERY_MS } from "./failover";

/** How long the card stays after the action. */
const SHOWN_MS = 60_000;

interface Props {
    events: ClusterEvent[];
    /** The time on the clock of the events. */
    now: number;
    isWritable: boolean;
}

/** The result of the last kill, pause or transfer, until it is old or no longer describes the cluster. */
export function FailoverTime({ events, now, isWritable }: Props) {
    const measured = useStore(measurement);
    const isOutdated = ({ since, pauseMs }: Measurement) =>
        now - since > SHOWN_MS || (pauseMs !== undefined && Number.isFinite(pauseMs) !== isWritable);
    if (!measured || isOutdated(measured)) return <div role="status" class="failover" />;
    const { deed, name, since, pauseMs, hitsPrimary } = measured;
    const winner = events.find(({ kind, time_ms }) => kind === "elected" && time_ms >= since)?.server;
    const isBack = winner === name && deed === "killed";
    const successor = isBack
        ? "It was relaunched in time to win the election."
        : winner && `${winner} won the election.`;
    const [tone, value, text] =
        pauseMs === undefined
            ? ["info", "…", "Waiting for the next acknowledged write."]
            : pauseMs === Infinity
              ? ["bad", `> ${duration(GIVE_UP_MS)}`, "No write was acknowledged in that time."]
              : [
                    "info",
                    `${count(Math.round(pauseMs))} ms`,
                    hitsPrimary ? successor : "It was not the primary.",
                ];
    return (
        <div role="status" class={`failover ${tone}`}>
            <dl>
                <dt>{hitsPrimary ? "Failover time" : "Longest pause"}</dt>
                <dd>{value}</dd>
            </dl>
            <div>
                <p>
                    <strong>
                        You {deed} {name}.
                    </strong>{" "}
                    {text}
                </p>
                <p class="muted">
                    Measured as the longest pause between acknowledged writes. This page sent one to each
                    server every {WRITE_EVERY_MS} ms; they change no data.
                </p>
            </div>
        </div>
    );
}
