// The thread of the stand-ins. Each repeats its worker's last heartbeat while the next one is overdue.

import { setTimeout as sleep } from "node:timers/promises";
import { type MessagePort, parentPort } from "node:worker_threads";
import type { Standing } from "../link.js";
import type { Brief, Cover, DatedBrief, Heartbeat } from "../briefs.js";
import { Client, QuorateError, RefusedError } from "./index.js";

/** The pause after a failed renewal. */
const PAUSE_MS = 200;

parentPort?.on("message", (port: MessagePort) => {
    let current = new AbortController();
    port.on("close", () => current.abort());
    port.on("message", (brief: DatedBrief) => {
        current.abort();
        current = new AbortController();
        void standIn(brief, port, current.signal);
    });
});

/** Runs until the next brief aborts `signal`, the brief's limit has passed, or the cluster refuses it. */
async function standIn(brief: DatedBrief, port: MessagePort, signal: AbortSignal): Promise<void> {
    const ageMs = () => Number(process.hrtime.bigint() - brief.sentNs) / 1e6;
    const { number, leaseMs, limitMs, heartbeat } = brief;
    let client: Client | undefined;
    try {
        for (let dueMs = leaseMs / 2; dueMs <= limitMs;) {
            await sleep(Math.max(dueMs - ageMs(), 0), undefined, { signal });
            client ??= connect(brief);
            const sentMs = ageMs();
            // After a whole lease, the keys that have not begun move to other workers.
            const takes_jobs = heartbeat.takes_jobs && dueMs < leaseMs;
            const standing = await renew(client, { ...heartbeat, takes_jobs }, signal);
            if (standing) port.postMessage({ number, forMs: sentMs + standing.left_ms } satisfies Cover);
            dueMs = standing ? sentMs + leaseMs / 2 : ageMs() + PAUSE_MS;
        }
    } catch (error) {
        // The worker meets a refusal too, and reports it.
        if (!signal.aborted && !(error instanceof RefusedError)) throw error;
    } finally {
        await client?.close();
    }
}

function connect({ access, fences: [fence, ...more], leaseMs }: Brief): Client {
    const client = new Client(access.servers, { ...access.options, timeoutMs: leaseMs / 2 });
    return fence === undefined ? client : client.fenced(fence, ...more);
}

/** Returns `undefined` after a failure that may pass. */
async function renew(
    client: Client,
    heartbeat: Heartbeat,
    signal: AbortSignal,
): Promise<Standing | undefined> {
    try {
        let { standing } = await client.call<{ standing: Standing }>("quorate-queues", "renew", heartbeat, {
            signal,
        });
        // The lease of a worker that holds up a resize of its queue is not extended.
        while (standing.asked) {
            const { member, epoch, phase } = standing;
            standing = await client.call<Standing>(
                "jobs",
                "acknowledge",
                { member, epoch, phase, token: 0 },
                { signal },
            );
        }
        return standing;
    } catch (error) {
        if (error instanceof QuorateError && !(error instanceof RefusedError)) return undefined;
        throw error;
    }
}
