import "./topology.css";

import { useState } from "preact/hooks";

import type { Overview, Viewed } from "../../types";
import { ActionDialog, type ActionDialogProps } from "../../ui/Action";
import { Badge } from "../../ui/Badge";
import { Icon, type Tone } from "../../ui/Icon";
import { actions } from "./actions";
import { Resources } from "./Resources";
import { type Server, servers } from "./servers";
import { useWidth } from "./useWidth";

/** With less room for each server, they stand in a column. */
const MIN_SERVER_WIDTH = 170;

/**
 * The servers, the primary's replication to each of them, and their detectors. Each server keeps its
 * place, so that an election shows as a change of the lines.
 */
export function Topology({ overview, isOld }: { overview: Overview; isOld: boolean }) {
    const [ref, width] = useWidth();
    const [opened, setOpened] = useState<ActionDialogProps>();
    const all = servers(overview);
    // The cluster can change while the dialog is open, for example by an election.
    const offered = all.flatMap((server) => actions(server, all, overview));
    const dialog = opened && (offered.find(({ title }) => title === opened.title) ?? opened);
    const isColumn = width < all.length * MIN_SERVER_WIDTH;
    return (
        <div ref={ref} class={`topology ${isColumn ? "in-column" : "in-row"} ${isOld ? "old" : ""}`}>
            <Links all={all} isColumn={isColumn} />
            <ul>
                {all.map((server) => (
                    <li key={server.name} aria-label={server.name}>
                        <Box
                            server={server}
                            actions={isOld ? [] : actions(server, all, overview)}
                            open={setOpened}
                        />
                        {server.detector && <Detector viewed={server.detector} />}
                    </li>
                ))}
            </ul>
            <Supervisors overview={overview} />
            {dialog && <ActionDialog {...dialog} onClose={() => setOpened(undefined)} />}
        </div>
    );
}

/** An arc from the primary to each member. The boxes say the same in words. */
function Links({ all, isColumn }: { all: Server[]; isColumn: boolean }) {
    const from = all.findIndex((server) => server.isPrimary);
    const point = (index: number, height: number) => {
        const along = (100 * (index + 0.5)) / all.length;
        return isColumn ? `${100 - height},${along}` : `${along},${100 - height}`;
    };
    const arc = (to: number) => {
        const height = 45 + (80 * Math.abs(to - from)) / Math.max(from, all.length - 1 - from);
        return `M${point(from, 0)}C${point(from, height)} ${point(to, height)} ${point(to, 0)}`;
    };
    return (
        <div class="links">
            <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">
                {all.map(({ name, link }, index) => link && <path key={name} class={link} d={arc(index)} />)}
            </svg>
            {!isColumn && from < 0 && <p class="muted">No primary, so nothing is replicated</p>}
        </div>
    );
}

interface BoxProps {
    server: Server;
    actions: ActionDialogProps[];
    open: (action: ActionDialogProps) => void;
}

function Box({ server, actions, open }: BoxProps) {
    const { name, url, role, isPrimary, isUp, link, state, detail, reason } = server;
    return (
        <div class={`server ${isPrimary ? "leads" : ""} ${isUp ? "" : "absent"} ${link ?? ""}`}>
            <header>
                <h3>{name}</h3>
                <span title={reason}>
                    <Badge tone={state.tone}>{state.word}</Badge>
                </span>
            </header>
            <p class="role">
                {isPrimary && <Icon name="crown" />}
                {role}
            </p>
            <p class="muted">{detail}</p>
            <p class="muted address">{url?.replace(/^\w+:\/\//, "")}</p>
            {isUp && <Resources server={server} />}
            {actions.length > 0 && (
                <div class="row">
                    {actions.map((action) => (
                        <button
                            key={action.label}
                            class={!isUp && !action.destroys ? "primary" : undefined}
                            aria-label={`${action.label} ${name}`}
                            onClick={() => open(action)}
                        >
                            {action.label}
                        </button>
                    ))}
                </div>
            )}
        </div>
    );
}

function Detector({ viewed: { lfd, lfd_silent, state, held } }: { viewed: Viewed }) {
    if (lfd_silent) return <Chip tone="bad" name={lfd} text="is silent" />;
    if (held) return <Chip tone="warn" name={lfd} text="holds it down" />;
    const tone = state === "alive" ? "ok" : state === "suspect" ? "warn" : "bad";
    return <Chip tone={tone} name={lfd} text={state === "suspect" ? "suspects it" : `sees it ${state}`} />;
}

function Supervisors({ overview: { cluster, manager, dev } }: { overview: Overview }) {
    if (!cluster.view && !manager && !dev?.some((process) => !process.is_server)) {
        return <p class="supervisors muted">No fault detector reports on these servers.</p>;
    }
    return (
        <div class="supervisors">
            <p class="muted">LFD: a server's local fault detector</p>
            <Chip
                tone={cluster.view ? "ok" : "bad"}
                name="Global detector"
                text={cluster.view ? "answers" : "is silent"}
            />
            {(manager ?? dev) && (
                <Chip tone={manager ? "ok" : "bad"} name="Manager" text={manager ? "answers" : "is silent"} />
            )}
        </div>
    );
}

function Chip({ tone, name, text }: { tone: Tone; name: string; text: string }) {
    return (
        <p class={`chip ${tone}`}>
            <Icon name={tone} />
            <span>
                <b>{name}</b> {text}
            </span>
        </p>
    );
}
