// The health of the cluster, which every page shows.

import { client, get, hasQuorum } from "../client";
import { Store } from "../store";
import { sleep } from "../time";
import type { Overview } from "../types";
import type { Loaded } from "./hooks";
import { renewPolicy } from "./policy";

const PATH = "/v1/cluster/overview";
const CALM_POLL_MS = 1_000;
const BUSY_POLL_MS = 300;
/** A hidden tab needs the health only for its title. */
const HIDDEN_POLL_MS = 5_000;
/** Trying many paused servers takes long. After this time, the page marks its data as old meanwhile. */
const LATE_MS = 5_000;
export const SILENCE = new Error("The servers are silent.");

export const overview = new Store<Loaded<Overview>>({});

let pause = new AbortController();
let isSearching = false;

/** Polls until the returned function is called. It polls faster during a failover or a repair. */
export function followOverview(): () => void {
    overview.set({});
    const end = new AbortController();
    document.addEventListener("visibilitychange", refreshOverview, { signal: end.signal });
    void poll(end.signal);
    return () => end.abort();
}

async function poll(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
        pause = new AbortController();
        const late = setTimeout(fail, LATE_MS, SILENCE);
        try {
            accept(await get<Overview>(PATH, { signal }));
        } catch (error) {
            if (!signal.aborted) fail(error);
        }
        clearTimeout(late);
        const { data, error } = overview.value;
        const isChanging = !error && !(data?.writable && data.cluster.repaired !== false);
        const visibleMs = isChanging ? BUSY_POLL_MS : CALM_POLL_MS;
        await sleep(document.hidden ? HIDDEN_POLL_MS : visibleMs, pause.signal);
    }
}

/** Polls at once, because an action has changed the cluster. */
export function refreshOverview(): void {
    pause.abort();
}

function fail(error: unknown): void {
    hasQuorum.set(false);
    overview.set({ ...overview.value, error });
}

function accept(data: Overview): void {
    const { servers, primary } = data.cluster;
    // A full disk stops writes, but not linearizable reads.
    const isLed = servers.some(({ name, ready }) => name === primary && ready);
    hasQuorum.set(data.writable || isLed);
    overview.set({ data, at: Date.now() });
    void renewPolicy(data);
    if (!data.writable) void searchMajority();
}

/** The current server may be cut off from a majority that still works. If so, moves there. */
async function searchMajority(): Promise<void> {
    if (isSearching) return;
    isSearching = true;
    const ask = async (origin: string) => {
        if ((await get<Overview>(PATH, { server: origin })).writable && !overview.value.data?.writable) {
            client.value.prefer(origin);
        }
    };
    await sleep(2_000);
    const others = client.value.servers.filter((origin) => origin !== client.value.server);
    if (!overview.value.data?.writable) await Promise.allSettled(others.map(ask));
    isSearching = false;
}
