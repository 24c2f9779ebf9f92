// The thread of the stand-ins. Each repeats its worker's last heartbeat while the next one is overdue.

import { setTimeout as sleep } from "node:timers/promises";
import { type MessagePort, parentPort } from "node:worker_threads";
import type { Standing } from "../link.js";
import type { Brief, Cover } from "../stand-in.js";
import { Client, QuorateError } from "./index.js";

/** The pause after a failed renewal. */
const PAUSE_MS = 200;

parentPort?.on("message", (port: MessagePort) => {
    let current = new AbortController();
    port.on("close", () => current.abort());
    port.on("message", (brief: Brief) => {
        current.abort();
        current = new AbortController();
        void standIn(brief, port, current.signal);
    });
});

/** Runs until the next brief aborts `signal`, or the brief's limit has passed. */
async function standIn(brief: Brief, port: MessagePort, signal: AbortSignal): Promise<void> {
    const received = performance.now();
    const { number, leaseMs, limitMs, access } = brief;
    let client: Client | undefined;
    try {
        for (let dueMs = leaseMs / 2; dueMs <= limitMs;) {
            await sleep(Math.max(received + dueMs - performance.now(), 0), undefined, { signal });
            client ??= new Client(access.servers, { ...access.options, timeoutMs: leaseMs / 2 });
            const sentMs = performance.now() - received;
            const standing = await renew(client, brief, signal);
            if (standing) port.postMessage({ number, forMs: sentMs + standing.left_ms } satisfies Cover);
            dueMs = standing ? sentMs + leaseMs / 2 : performance.now() - received + PAUSE_MS;
        }
    } catch (error) {
        if (!signal.aborted) throw error;
    } finally {
        await client?.close();
    }
}

/** Returns `undefined` after a failure. If that lasts, the worker meets it too, and reports it. */
async function renew(client: Client, { heartbeat }: Brief, signal: AbortSignal) {
    const post = <T>(path: string, body: Brief["heartbeat"] | Record<string, number>) =>
        client.request<T>("POST", path, { body, signal });
    try {
        let { standing } = await post<{ standing: Standing }>("/v1/quorate-queues/renew", heartbeat);
        // The lease of a worker that holds up a resize of its queue is not extended.
        while (standing.asked) {
            const { member, epoch, phase } = standing;
            standing = await post<Standing>("/v1/jobs/acknowledge", { member, epoch, phase, token: 0 });
        }
        return standing;
    } catch (error) {
        if (error instanceof QuorateError) return undefined;
        throw error;
    }
}
