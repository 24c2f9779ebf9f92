// Starts the thread that keeps workers' leases while the event loop is blocked. All workers share it.

import { MessageChannel, type MessagePort, receiveMessageOnPort, Worker } from "node:worker_threads";
import { platform } from "../platform.js";
import type { Brief, Cover, DatedBrief, StandInChannel } from "../briefs.js";
import { SOURCE } from "./standin-source.js";

/** `null` means that the thread cannot run. */
let thread: Worker | null | undefined;

export function openStandIn(): StandInChannel | undefined {
    if (thread === undefined) thread = start();
    if (!thread) return undefined;
    const { port1: port, port2: remote } = new MessageChannel();
    thread.postMessage(remote, [remote]);
    return {
        send: (brief: Brief) =>
            port.postMessage({ ...brief, sentNs: process.hrtime.bigint() } satisfies DatedBrief),
        receive: () => receive(port),
        close: () => port.close(),
    };
}

/** It does not wait for the event loop, so a handler that has blocked it sees the renewals at once. */
function receive(port: MessagePort): Cover | undefined {
    return receiveMessageOnPort(port)?.message as Cover | undefined;
}

function start(): Worker | null {
    if (SOURCE === undefined) return null;
    try {
        // The program's own flags may load its code, or not suit this one.
        const env = { ...process.env, NODE_OPTIONS: "" };
        const worker = new Worker(SOURCE, { eval: true, execArgv: [], env });
        worker.on("error", (error) => (thread = giveUp(error)));
        worker.unref();
        return worker;
    } catch (error) {
        return giveUp(error);
    }
}

function giveUp(error: unknown): null {
    platform.warn(
        `the thread that keeps the workers' leases has failed (${String(error)}); ` +
            "handlers that block the event loop can now lose their jobs",
    );
    return null;
}
