import { clock } from "../../format";
import type { ClusterEvent } from "../../types";
import { Icon } from "../../ui/Icon";
import { look } from "./Events";
import { GUTTER } from "./Plot";

interface Props {
    names: string[];
    /** Oldest first, also those before `span`. */
    events: ClusterEvent[];
    span: [number, number];
}

const LEADS = ["elected", "primary_back"];
const FAILS = ["dead", "stopped"];
const RETURNS = ["alive", "started", "relaunched", ...LEADS];

/** About so many characters fit beside a lane. */
const LABEL_LENGTH = 6;

/** Keeps the part of a long name in which it differs from the others: `…-0` of `quorate-0`. */
function label(name: string, names: string[]): string {
    if (name.length <= LABEL_LENGTH) return name;
    const sharedLength = (other: string) => name.split("").findIndex((letter, at) => letter !== other[at]);
    const shared = names.filter((other) => other !== name).map(sharedLength);
    const differsAt = Math.max(0, ...shared.map((length) => (length < 0 ? name.length - 1 : length)));
    return differsAt < LABEL_LENGTH - 2 ? name : `…${name.slice(differsAt - 1)}`;
}

/** A lane for each server: its events, and when it led or was dead. The list of events has the text. */
export function Timeline({ names, events, span: [start, end] }: Props) {
    const percent = (time: number) => Math.min(100, Math.max(0, (100 * (time - start)) / (end - start)));
    const bars = (kind: string, begins: (e: ClusterEvent) => boolean, ends: (e: ClusterEvent) => boolean) =>
        events.map((event, index) => {
            if (!begins(event)) return null;
            const left = percent(event.time_ms);
            const right = percent(events.slice(index + 1).find(ends)?.time_ms ?? end);
            return (
                right > left && (
                    <i key={event.id} class={kind} style={{ left: `${left}%`, width: `${right - left}%` }} />
                )
            );
        });
    return (
        <figure class="plot timeline" aria-hidden="true">
            <figcaption>
                <b>Timeline</b>
                <span class="key led">primary</span>
                <span class="key down">dead</span>
            </figcaption>
            {names.map((name) => {
                const own = (kinds: string[]) => (e: ClusterEvent) =>
                    e.server === name && kinds.includes(e.kind);
                return (
                    <div key={name} class="lane" style={{ gridTemplateColumns: `${GUTTER}px 1fr` }}>
                        <span title={name}>{label(name, names)}</span>
                        <div>
                            {bars(
                                "led",
                                own(LEADS),
                                (e) =>
                                    LEADS.includes(e.kind) || own([...FAILS, "no_primary", "relaunched"])(e),
                            )}
                            {bars("down", own(FAILS), own(RETURNS))}
                            {events
                                .filter((event) => event.server === name && event.time_ms >= start)
                                .map((event) => {
                                    const { tone, icon, title } = look(event);
                                    return (
                                        <span
                                            key={event.id}
                                            class={`mark ${tone}`}
                                            style={{ left: `${percent(event.time_ms)}%` }}
                                            title={`${clock(event.time_ms)} ${title}: ${event.cause}`}
                                        >
                                            <Icon name={icon} />
                                        </span>
                                    );
                                })}
                        </div>
                    </div>
                );
            })}
        </figure>
    );
}
