// Starts the thread that keeps workers' leases while the event loop is blocked. All workers share it.

// Bundles often begin with their own import of this name.
import { createRequire as requireFrom } from "node:module";
import { MessageChannel, type MessagePort, receiveMessageOnPort, Worker } from "node:worker_threads";
import type { Brief, Cover, StandInChannel } from "../standin.js";

/** `null` means that the thread cannot run. For example, a bundle lacks the thread's file. */
let thread: Worker | null | undefined;

export function openStandIn(): StandInChannel | undefined {
    if (thread === undefined) thread = start();
    if (!thread) return undefined;
    const { port1: port, port2: remote } = new MessageChannel();
    thread.postMessage(remote, [remote]);
    return {
        send: (brief: Brief) => port.postMessage(brief),
        receive: () => receive(port),
        close: () => port.close(),
    };
}

/** It does not wait for the event loop, so a handler that has blocked it sees the renewals at once. */
function receive(port: MessagePort): Cover | undefined {
    return receiveMessageOnPort(port)?.message as Cover | undefined;
}

function start(): Worker | null {
    try {
        const file = requireFrom(import.meta.url).resolve("./standin-thread.js");
        // The program's own flags may load its code, or not suit a file.
        const worker = new Worker(file, { execArgv: [] });
        worker.on("error", () => (thread = null));
        worker.unref();
        return worker;
    } catch {
        return null;
    }
}
