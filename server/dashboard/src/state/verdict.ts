// The health of the cluster in a few words.

import { hasCode } from "../client";
import { list, plural } from "../format";
import type { Overview } from "../types";
import type { Loaded } from "./hooks";
import { SILENCE } from "./overview";

export interface Verdict {
    tone: "ok" | "warn" | "bad";
    /** For the header and the tab's title. */
    word: string;
    headline: string;
    detail: string;
}

export function verdict({ data, error }: Loaded<Overview>): Verdict | undefined {
    if (hasCode(error, "wrong_cluster")) {
        const detail = "The cluster that this page shows is gone. Reload the page to see the new one.";
        return { tone: "bad", word: "Another cluster", headline: "Another cluster has this address", detail };
    }
    if (error) {
        const headline =
            hasCode(error, "unreachable") || error === SILENCE ? "No server answers" : "No server is ready";
        const detail = "This page cannot get the state of the cluster from any server. It keeps trying.";
        return { tone: "bad", word: "No connection", headline, detail };
    }
    if (!data) return undefined;
    const { primary, servers, membership, settled, repaired, view } = data.cluster;
    const voters = membership.voters;
    const silent = voters.filter(
        (voter) => !servers.some((s) => s.name === voter && s.voter && s.state === "alive"),
    );
    const absence = absences(silent, data);
    if (!data.writable) {
        const [present, majority] = [voters.length - silent.length, Math.floor(voters.length / 2) + 1];
        const full = servers.filter(({ disk_low }) => disk_low).map(({ name }) => name);
        const detail =
            present < majority
                ? `It needs ${majority} of its ${plural(voters.length, "voter")}, and has ${present}. ${absence}`
                : primary && full.length > 0
                  ? `The disk is full on ${list(full.sort())}. ${absence}`
                  : primary && !silent.includes(primary)
                    ? `The primary ${primary} cannot commit. ${absence}`
                    : `It has a majority, but has not elected a primary yet. ${absence}`;
        return { tone: "bad", word: "Cannot write", headline: "The cluster cannot write", detail };
    }
    const witness = servers.find(({ role, voter }) => role === "witness" && voter);
    const leads = `${primary} is the primary.`;
    if (settled !== false && silent.length === 0 && data.findings.length === 0) {
        const detail = `${leads} ${voters.length > 1 ? `All ${voters.length} voters answer.` : "It is the only voter."}`;
        return { tone: "ok", word: "Healthy", headline: "The cluster is healthy and can write", detail };
    }
    // A server that the manager has replaced is no longer a member.
    const dead = [
        ...(view?.members.filter(({ state }) => state === "dead") ?? []),
        ...(data.absent ?? []),
    ].map(({ name }) => name);
    const standIn = witness ? `The witness ${witness.name} has been given a vote.` : "";
    const detail = `${leads} ${absences([...dead, ...silent], data)} ${standIn}`;
    if (repaired === false && view) {
        const headline = "The cluster can write, and is being repaired";
        return { tone: "warn", word: "Repairing", headline, detail };
    }
    const headline = "The cluster can write, but needs attention";
    return { tone: "warn", word: "Needs attention", headline, detail };
}

/** A server that does not answer is dead, unless its detector knows better. */
function absences(servers: string[], { cluster }: Overview): string {
    const runs = (name: string) =>
        cluster.view?.members.some((it) => it.name === name && it.state !== "dead");
    const say = (names: string[], one: string, many: string) =>
        names.length > 0 ? [`${list(names)} ${names.length === 1 ? one : many}.`] : [];
    const names = [...new Set(servers)].sort();
    const dead = names.filter((name) => !runs(name));
    return [
        ...say(dead, "is dead", "are dead"),
        ...say(names.filter(runs), "does not answer", "do not answer"),
    ].join(" ");
}
