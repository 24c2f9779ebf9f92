// What the members, the detectors and `quorate dev` say about each server, in one record.

import { duration, plural } from "../../format";
import type { DevProcess, MemberStatus, Overview, ServerProcess, Viewed } from "../../types";
import type { Tone } from "../../ui/Icon";

export interface Server {
    name: string;
    url?: string;
    role: string;
    isPrimary: boolean;
    /** Whether it answers the server that the page asks. */
    isUp: boolean;
    /** Whether leadership can be transferred to it. */
    canLead: boolean;
    /** Whether it gets the primary's log; absent if it should not, or if there is no primary. */
    link?: "live" | "broken";
    state: { tone: Tone; word: string };
    /** Its lag, or for how long it has been silent. */
    detail: string;
    /** Why it is not ready. */
    reason?: string;
    member?: MemberStatus;
    program?: ServerProcess;
    detector?: Viewed;
    process?: DevProcess;
}

/** Sorted by name. A server that the manager has removed stays until it returns or is retired. */
export function servers({ cluster, dev, absent = [], processes: programs }: Overview): Server[] {
    const viewed = cluster.view?.members ?? [];
    const processes = dev?.filter((process) => process.is_server) ?? [];
    const names = [
        ...new Set([...cluster.servers, ...absent, ...viewed, ...processes].map(({ name }) => name)),
    ];
    const isLed = cluster.servers.some(({ name, state }) => name === cluster.primary && state === "alive");
    return names.sort(new Intl.Collator("en", { numeric: true }).compare).map((name) => {
        // While a replica is replaced, its name has two members.
        const replicas = cluster.servers.filter((member) => member.name === name);
        const member = replicas.find(({ state }) => state !== "away") ?? replicas[0];
        const detector = viewed.find((member) => member.name === name);
        const process = processes.find((process) => process.name === name);
        const missing = absent.find((server) => server.name === name);
        const isUp = !!member && member.state !== "away";
        const isPrimary = isLed && name === cluster.primary;
        return {
            name,
            url: member?.url ?? process?.url ?? detector?.url ?? missing?.url,
            role: isPrimary ? "Primary" : role(member),
            isPrimary,
            isUp,
            canLead: member?.role === "backup" && !!member.ready,
            link: isLed && member && !isPrimary ? (member.heard === false ? "broken" : "live") : undefined,
            state: state({ member, process, detector }, !!missing),
            detail: detail(member, isPrimary),
            reason: member?.reason ?? undefined,
            member,
            program: programs?.find((program) => program.name === name),
            detector,
            process,
        };
    });
}

function role(member?: MemberStatus): string {
    if (!member) return "Not a member";
    if (member.role === "witness") return member.voter ? "Witness, votes" : "Witness, no vote";
    if (!member.voter) return "Learner, no vote";
    return member.state === "away" ? "Voter" : "Follower";
}

function state(
    { member, process, detector }: Pick<Server, "member" | "process" | "detector">,
    isMissing: boolean,
): Server["state"] {
    if (process?.state === "paused") return { tone: "bad", word: "Paused" };
    if (process?.state === "down") return { tone: "bad", word: "Dead" };
    const silence = detector && detector.state !== "dead" ? "No answer" : "Dead";
    if (!member) return { tone: "warn", word: isMissing ? silence : "Removed" };
    if (member.state === "away") return { tone: "bad", word: silence };
    if (member.state === "differs") return { tone: "bad", word: "State differs" };
    if (member.state === "fenced") return { tone: "bad", word: "Fenced" };
    if (member.disk_low) return { tone: "bad", word: "Disk full" };
    return member.ready ? { tone: "ok", word: "Ready" } : { tone: "warn", word: "Not ready" };
}

function detail(member: MemberStatus | undefined, isPrimary: boolean): string {
    if (!member) return "Has no vote";
    if (member.state === "away") {
        return member.silent_ms ? `Silent for ${duration(member.silent_ms)}` : "Lag unknown";
    }
    if (isPrimary) return "Orders all writes";
    return member.lag ? `Lag: ${plural(member.lag, "entry", "entries")}` : "No lag";
}
