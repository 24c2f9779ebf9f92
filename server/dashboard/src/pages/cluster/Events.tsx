import { useState } from "preact/hooks";

import { clock } from "../../format";
import type { Loaded } from "../../state/hooks";
import type { ClusterEvent } from "../../types";
import { Card } from "../../ui/Card";
import { Icon, type Tone } from "../../ui/Icon";
import { ErrorNote } from "../../ui/Note";
import { Stale } from "../../ui/Stale";
import { Sentence } from "./Findings";

const KINDS: Record<string, [Tone, string]> = {
    elected: ["info", "was elected"],
    primary_back: ["info", "leads again"],
    no_primary: ["bad", "has no primary"],
    suspected: ["warn", "is suspected"],
    dead: ["bad", "is dead"],
    alive: ["ok", "is alive again"],
    started: ["ok", "started"],
    stopped: ["warn", "stopped"],
    relaunched: ["ok", "was relaunched"],
    joined: ["neutral", "joined"],
    promoted: ["neutral", "was promoted"],
    demoted: ["neutral", "was demoted"],
    replaced: ["warn", "was replaced"],
    removed: ["warn", "was removed"],
    rebuilt: ["neutral", "was rebuilt"],
    gave_way: ["warn", "gave way"],
    setting_changed: ["neutral", "changed a setting"],
    backup_done: ["ok", "wrote a backup"],
    backup_failed: ["bad", "failed to write a backup"],
    hash_differs: ["bad", "has another state hash"],
    hash_agrees: ["ok", "has the right state hash again"],
};

/** How an event looks in the list and on the timeline. */
export function look({ kind, server }: ClusterEvent) {
    const [tone, phrase] = KINDS[kind] ?? ["neutral", kind.replaceAll("_", " ")];
    return { tone, icon: tone === "info" ? ("crown" as const) : tone, title: `${server} ${phrase}` };
}

const FIRST_SHOWN = 8;

export function Events({ loaded }: { loaded: Loaded<ClusterEvent[]> }) {
    const [shown, setShown] = useState(FIRST_SHOWN);
    const events = loaded.data?.toReversed() ?? [];
    return (
        <Card title="Events" aside={<Stale of={loaded} />}>
            {!loaded.data && <ErrorNote error={loaded.error} />}
            <ol class="events">
                {events.slice(0, shown).map((event) => {
                    const { tone, icon, title } = look(event);
                    return (
                        <li key={event.id} class={tone}>
                            <Icon name={icon} />
                            <b>{title}</b>
                            <time>
                                {clock(event.time_ms)}.{String(event.time_ms % 1_000).padStart(3, "0")}
                            </time>
                            <p class="muted">
                                <Sentence text={event.cause} />
                            </p>
                        </li>
                    );
                })}
            </ol>
            {events.length > shown && (
                <button type="button" class="quiet" onClick={() => setShown(shown + 24)}>
                    Show older events
                </button>
            )}
        </Card>
    );
}
