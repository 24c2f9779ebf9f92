// What an administrator can do to a server.

import { client, get, hasCode, post } from "../../client";
import { may } from "../../state/access";
import { refreshOverview } from "../../state/overview";
import type { Overview } from "../../types";
import type { ActionDialogProps } from "../../ui/Action";
import { Note } from "../../ui/Note";
import { measure, measurement } from "./failover";
import type { Server } from "./servers";

/** The words for each action of `quorate dev`. Those with a `deed` are measured. */
const DEV_ACTIONS: Record<string, { label: string; effect: string; deed?: string }> = {
    kill: { label: "Kill", deed: "killed", effect: "Its process gets SIGKILL, as in a crash." },
    kill_stay: {
        label: "Stop",
        deed: "stopped",
        effect: "Its process gets SIGKILL, and stays down until you start it.",
    },
    pause: {
        label: "Pause",
        deed: "paused",
        effect: "Its process gets SIGSTOP, so it hangs without an answer.",
    },
    resume: { label: "Resume", effect: "Its process gets SIGCONT, and catches up." },
    start: { label: "Start", effect: "Its process starts again, and catches up." },
};

/** Fails with the remedy if the browser may not trust the server's certificate. It tells no page that. */
async function checkReachable(url: string): Promise<void> {
    if (!url.startsWith("https:")) return;
    try {
        await get("/v1/status", { server: url });
    } catch (error) {
        if (!hasCode(error, "unreachable")) throw error;
        const remedy = `Open ${url}/ui/ in another tab, accept its certificate, and try again.`;
        throw new Error(`Nothing was done, because the browser cannot reach another server. ${remedy}`, {
            cause: error,
        });
    }
}

/** The actions that fit the state of `target`; none for a token that may not use them. */
export function actions(target: Server, all: Server[], overview: Overview): ActionDialogProps[] {
    if (!may({ service: "cluster", level: "admin" })) return [];
    const { name } = target;
    const { cluster, writable } = overview;
    const measured =
        (deed: string | undefined, hitsPrimary: boolean, action: () => Promise<unknown>) => () => {
            const origins = all.flatMap((server) =>
                server.isPrimary || server.canLead ? (server.url ?? []) : [],
            );
            const about = deed && writable && { deed, name, hitsPrimary, since: overview.time_ms };
            measurement.set(undefined);
            return (about ? measure(about, origins, action) : action()).finally(refreshOverview);
        };

    const transfer: ActionDialogProps = {
        title: `Make ${name} the primary?`,
        label: "Make primary",
        args: ["cluster", "transfer", name],
        children: (
            <p>{cluster.primary} transfers its leadership. Writes wait for a moment, and none is lost.</p>
        ),
        run: measured("transferred the leadership to", true, () =>
            post("/v1/cluster/transfer", { to: name }),
        ),
    };

    // A server cannot report its own end, so another one acts.
    const others = all.filter((server) => server.isUp && server !== target);
    const helper = (others.find((server) => server.name === overview.server) ?? others[0])?.url;
    const isVoter = cluster.membership.voters.includes(name);
    const devActions = Object.entries(DEV_ACTIONS).flatMap(([action, { label, effect, deed }]) => {
        const command = target.process?.actions.find((offered) => offered.action === action)?.command;
        if (!command || !helper) return [];
        const send = async () => {
            await checkReachable(helper);
            if (deed && overview.server === name) client.value.prefer(helper);
            return post("/v1/cluster/dev", { action, name }, { server: helper });
        };
        const children = (
            <>
                <p>
                    {effect} {action === "kill" && target.detector && "The detectors will relaunch it. "}
                    {deed && target.isPrimary && "An election follows, and this page measures the time."}
                </p>
                {deed && writable && isVoter && target.isUp && overview.tolerated_failures === 0 && (
                    <Note tone="warn">Without {name}, the cluster has no majority, and cannot write.</Note>
                )}
            </>
        );
        const run = measured(deed, target.isPrimary, send);
        return { title: `${label} ${name}?`, label, line: command, destroys: !!deed, children, run };
    });
    return [...devActions, ...(writable && target.canLead ? [transfer] : [])];
}
