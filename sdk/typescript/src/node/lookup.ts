// Resolves host names. A name server may be slower than any attempt, so a lookup outlives the
// connection that began it, and all clients of the process share its answer.

import dns, { type LookupAddress } from "node:dns";
import { isIP, type LookupFunction } from "node:net";
import { within } from "../time.js";

/** How long a lookup may take before connections use the name's previous addresses. */
const REFRESH_MS = 50;
const NAMES_MAX = 1_024;

type Addresses = [LookupAddress, ...LookupAddress[]];

const pending = new Map<string, { answer: Promise<Addresses>; began: number }>();
/** The last answer for each name, the oldest first. */
const known = new Map<string, Addresses>();

/** Replaces `dns.lookup` in the options of a socket. */
export const lookup: LookupFunction = (name, { all, hints }, callback) => {
    resolve(name, hints).then(
        (found) => (all ? callback(null, found) : callback(null, found[0].address, found[0].family)),
        (error: Error) => callback(error, []),
    );
};

export async function lookUp(servers: string[]): Promise<void> {
    const names = servers.map((server) => new URL(server).hostname);
    if (names.some((name) => isIP(name) || name.startsWith("[") || known.has(name))) return;
    // The attempt to connect reports a failure.
    await Promise.any(names.map((name) => resolve(name, undefined))).catch(() => {});
}

async function resolve(name: string, hints: number | undefined): Promise<Addresses> {
    const current = pending.get(name) ?? { answer: ask(name, hints), began: performance.now() };
    pending.set(name, current);
    const previous = known.get(name);
    if (!previous) return current.answer;
    const fresh = current.answer.catch(() => undefined);
    return (await within(fresh, { deadline: current.began + REFRESH_MS })) ?? previous;
}

async function ask(name: string, hints: number | undefined): Promise<Addresses> {
    const [first, ...others] = await new Promise<LookupAddress[]>((resolve, reject) =>
        dns.lookup(name, { all: true, hints }, (error, found) => (error ? reject(error) : resolve(found))),
    ).finally(() => pending.delete(name));
    if (!first) throw new Error(`${name} has no address`);
    const addresses: Addresses = [first, ...others];
    known.delete(name);
    const [oldest = name] = known.keys();
    if (known.size >= NAMES_MAX) known.delete(oldest);
    known.set(name, addresses);
    return addresses;
}
