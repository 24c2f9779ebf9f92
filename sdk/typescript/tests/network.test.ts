// Proxies, firewalls and servers that hang. The servers are functions, and the test moves the clock.

import dns from "node:dns";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test, vi } from "vitest";
import type { Client } from "../src/index.js";
import { ConnectError } from "../src/platform.js";
import {
    A,
    B,
    C,
    connect,
    end,
    hang,
    problem,
    reply,
    type Seen,
    shared,
    stub,
    useFakeClock,
} from "./support.js";

useFakeClock();

const MEMBERS = { primary: "S1", servers: [B, C].map((url, at) => ({ name: `S${at + 1}`, url })) };
const QUEUED = { session: 1, lease: 1, ttl_ms: 600_000, token: null, state: "waiting", leader: null };
const tokenFile = join(shared.project, "network.token");

const reset = () => Promise.reject(new Error("reset"));
const waitOf = ({ path }: Seen) => Number(/wait_ms=(\d+)/.exec(path)?.[1] ?? 0);

function later(seen: Seen, ms: number, answer: () => Response | Promise<Response>): Promise<Response> {
    return Promise.race([hang(seen), new Promise((resolve) => setTimeout(resolve, ms)).then(answer)]);
}

/** A watch that gets `next()` at an interval, unless that is empty. */
function stream({ signal }: Seen, next: () => string, { everyMs = 1_000, isOld = false } = {}): Response {
    let timer: NodeJS.Timeout;
    const body = new ReadableStream({
        start(controller) {
            timer = setInterval(() => next() && controller.enqueue(Buffer.from(next())), everyMs);
            signal.addEventListener("abort", () => {
                clearInterval(timer);
                controller.error(signal.reason);
            });
        },
        cancel: () => clearInterval(timer),
    });
    const headers = {
        "content-type": "text/event-stream",
        ...(!isOld && { "preference-applied": "keep-alive=1" }),
    };
    return new Response(body, { headers });
}

/** How long a call takes that must succeed. */
async function timed(call: Promise<unknown>): Promise<number> {
    const began = performance.now();
    const took = call.then(() => performance.now() - began);
    await end(took);
    return took;
}

test.each(
    Object.entries({
        resets: reset,
        "answers 502": () => new Response("", { status: 502 }),
        "answers 404": () => new Response("", { status: 404 }),
        redirects: () => problem(421, "not_primary", { primary: B }),
    }),
)("no call waits for firewalled members while their proxy %s", async (_, hiccup) => {
    let until = 0;
    const { client, to } = stub((seen) => {
        if (seen.server !== A) return hang(seen);
        return performance.now() < until ? hiccup() : reply({ ...MEMBERS, session: 1 });
    });
    expect(await timed(client.call("counter", "add"))).toBeLessThan(300);
    for (const call of [
        () => client.call("counter", "add"),
        () => client.query("counter", "get"),
        () => client.close(),
    ]) {
        until = performance.now() + 300;
        expect(await timed(call())).toBeLessThanOrEqual(800);
        expect(performance.now()).toBeGreaterThanOrEqual(until);
    }
    expect(to("/v1/").filter(({ server }) => server !== A)).toEqual([]);
});

test("a call leaves its silent server for the first member that answers a probe", async () => {
    let isHung = false;
    const { client } = stub((seen) => {
        if (seen.server === C) return later(seen, 100, () => reply({}));
        return seen.server === B || isHung ? hang(seen) : reply(MEMBERS);
    });
    await end(client.query("counter", "get"));
    isHung = true;
    expect(await timed(client.query("counter", "get"))).toBeLessThan(1_500);
    expect(client.server).toBe(C);
});

test.each([
    ["a command", (client: Client) => client.call("counter", "add")],
    ["a query", (client: Client) => client.query("counter", "get")],
])("%s leaves a primary when another server has replaced it, but not a slow one", async (_, call) => {
    let [primary, delayMs] = ["S1", 0];
    const { client, to } = stub(
        (seen) =>
            later(seen, seen.server === B ? delayMs : 0, () => reply({ ...MEMBERS, primary, session: 1 })),
        [B],
    );
    await timed(call(client));
    const servers = () => to("/v1/counter").map(({ server }) => server);
    delayMs = 900;
    await timed(call(client));
    expect([servers(), to("/v1/status").length]).toEqual([[B, B], 1]);
    primary = "S2";
    await timed(call(client));
    expect(servers()).toEqual([B, B, B, C]);
});

test("any answer to a probe counts at a given address, but only the cluster's at a reported one", async () => {
    const { client, to } = stub(
        ({ server, path }) => {
            if (server === A) return problem(421, "not_primary", { primary: C });
            return path === "/healthz" ? new Response("{}", { status: server === B ? 404 : 200 }) : undefined;
        },
        [A, B],
        { cluster: "a".repeat(32) },
    );
    await end(client.query("counter", "get"));
    expect(to("/v1/counter").map(({ server }) => server)).toEqual([A, B]);
});

test("a member whose certificate is not trusted is rarely probed", async () => {
    let isDown = false;
    const { client, to } = stub(({ server }) => {
        if (server === B) return Promise.reject(new Error("", { cause: new ConnectError("issuer", true) }));
        return server === C || isDown ? reset() : reply(MEMBERS);
    });
    await end(client.query("counter", "get"));
    isDown = true;
    await end(client.query("counter", "get", {}, { timeoutMs: 9_000 }));
    const probes = (member: string) => to("/healthz").filter(({ server }) => server === member).length;
    expect(probes(B)).toBe(2);
    expect(probes(C)).toBeGreaterThan(5);
});

test("without discovery, neither members nor hints are contacted", async () => {
    const { client, to } = stub(
        ({ path }) => (path.includes("/add") ? problem(421, "not_primary", { primary: C }) : reply(MEMBERS)),
        [A],
        { discover: false, timeoutMs: 2_000 },
    );
    expect(await end(client.call("counter", "add"))).toMatchObject({ code: "not_primary" });
    expect(to("").filter(({ server }) => server !== A)).toEqual([]);
});

const POLLS = Object.entries<(client: Client) => Promise<unknown>>({
    lock: (client) => client.lock("a"),
    "long poll": (client) => client.query("locks", "leader", { wait_ms: 60_000 }),
    observer: async (client) => {
        for await (const leader of client.election("a").observe()) if (leader) return;
    },
});

test.each(POLLS)("a %s leaves a server that hangs behind a balancer", async (_, wait) => {
    let isHung = false;
    const { client, to } = stub((seen) =>
        isHung
            ? reply({ token: 7, leader: { token: 7 } })
            : later(seen, waitOf(seen), () => (isHung ? hang(seen) : reply(QUEUED))),
    );
    const ended = vi.fn();
    const waiting = wait(client).then(ended);
    while (!to("").some(waitOf)) await vi.advanceTimersByTimeAsync(10);
    await vi.advanceTimersByTimeAsync(3_100);
    expect(ended).not.toHaveBeenCalled();
    isHung = true;
    expect(await timed(waiting)).toBeLessThan(2_200);
});

test("a long poll gets its final answer over a slow link", async () => {
    const { client } = stub((seen) => later(seen, 1_500, () => reply({})));
    expect(await timed(client.longPoll("locks", "leader"))).toBeLessThan(6_000);
});

test("a long poll that is the first call learns the members before it waits", async () => {
    const hangsAt = performance.now() + 500;
    const { client } = stub((seen) =>
        seen.server === A && performance.now() + waitOf(seen) > hangsAt ? hang(seen) : reply(MEMBERS),
    );
    expect(await timed(client.longPoll("locks", "leader"))).toBeLessThan(3_000);
});

test("many long polls have longer slices, and still leave a server that hangs", async () => {
    using random = vi.spyOn(Math, "random");
    random.mockReturnValue(1);
    const { client, to } = stub((seen) => (seen.server === A ? hang(seen) : undefined), [A, B]);
    await end(client.request("GET", "/", { server: B }));
    client.prefer(A);
    const polls = Promise.all(Array.from({ length: 120 }, () => client.longPoll("locks", "leader")));
    expect(await timed(polls)).toBeLessThan(3_000);
    expect(Math.max(...to("").map(waitOf))).toBeGreaterThan(2_000);
});

test("only a time limit from the caller includes the first lookup", async () => {
    using lookup = vi.spyOn(dns, "lookup");
    let answer: (error: Error) => void = () => {};
    lookup.mockImplementation((...args: unknown[]) => void (answer = args[2] as never));
    const [client, ended] = [connect({ timeoutMs: undefined }, "late.invalid:1"), vi.fn()];
    const patient = client.counter("a").get().catch(ended);
    expect(await end(client.counter("a").get({ timeoutMs: 6_000 }))).toMatchObject({ code: "unreachable" });
    expect(ended).not.toHaveBeenCalled();
    answer(new Error("no such name"));
    expect(await timed(patient)).toBeGreaterThanOrEqual(5_000);
});

test.each([
    ["behind a balancer", false],
    ["and knows no keep-alive", true],
])("a watch leaves a server that hangs %s", async (_, isOld) => {
    let isHung = false;
    const { client, to } = stub(
        (seen) => {
            if (isOld && isHung && seen.server === A) return hang(seen);
            if (!seen.path.startsWith("/v1/watch")) return undefined;
            if (isHung) return stream(seen, () => "id: 6.0\ndata: 1\n\n", { everyMs: 1 });
            return stream(seen, () => (isHung ? "" : "id: 5\n\n"), { isOld, everyMs: isOld ? 5_000 : 1_000 });
        },
        isOld ? [A, B] : [A],
    );
    const next = client.watch("s", { from: 0 }).next();
    await vi.advanceTimersByTimeAsync(10_050);
    expect(to("/v1/watch")).toHaveLength(1);
    isHung = true;
    expect(await timed(next)).toBeLessThan(2_500);
    expect(to("/v1/watch").at(-1)?.headers).toMatchObject({ "last-event-id": "5", prefer: "keep-alive=1" });
});

test("a slow link does not starve a watch", async () => {
    const { client } = stub((seen) => stream(seen, () => "id: 6.0\ndata: 1\n\n", { everyMs: 5_000 }));
    expect(await timed(client.watch("s", { from: 0 }).next())).toBeLessThan(10_000);
});

test("a session and a new watch outlast each rotation of the token", async () => {
    let valid = "first";
    writeFileSync(tokenFile, valid);
    const { client, to } = stub(
        (seen) => {
            if (seen.headers.authorization !== `Bearer ${valid}`) return problem(401, "unauthenticated");
            return seen.path.startsWith("/v1/watch") ? stream(seen, () => "id: 6.0\ndata: 1\n\n") : undefined;
        },
        [A],
        { tokenFile, sessionTtlMs: 9_000 },
    );
    await timed(client.call("counter", "add"));
    for (valid of ["second", "third"]) {
        for (const [at, text] of ["", valid.slice(0, 2), valid].entries())
            setTimeout(() => writeFileSync(tokenFile, text), at * 2_000);
        await timed(client.watch("s", { from: 0 }).next());
        await timed(client.call("counter", "add"));
    }
    expect(to("/v1/counter").map(({ headers }) => headers["quorate-session"])).toEqual(["1", "1", "1"]);
});

test("a worker waits for the first answer, and warns once", async () => {
    using warn = vi.spyOn(console, "warn").mockReturnValue();
    const until = performance.now() + 3_000;
    const answer = () =>
        performance.now() < until ? reset() : reply({ standing: {}, jobs: [], queues: [] });
    const { client } = stub(answer, [A], { timeoutMs: 500 });
    await timed(client.queue("a").work(() => {}, { untilEmpty: true }));
    expect(warn).toHaveBeenCalledOnce();
});

test("without a wait, a lock gives up only if no server has ever answered", async () => {
    const { client } = stub(reset, [A], { timeoutMs: 500 });
    const tookMs = await timed(client.lock("a").catch(() => {}));
    expect(Math.floor(tookMs / 10_000)).toBe(6);

    let isDown = false;
    const known = stub(() => (isDown ? reset() : undefined), [A], { timeoutMs: 500 }).client;
    await timed(known.call("counter", "add"));
    isDown = true;
    const stop = new AbortController();
    setTimeout(() => stop.abort("still waiting"), 90_000);
    expect(await end(known.lock("a", { signal: stop.signal }))).toBe("still waiting");
    await end(known.close());
});

test("a take that waits keeps its number through an outage", async () => {
    const until = performance.now() + 3_000;
    const answer = ({ path }: Seen) =>
        path.endsWith("/take") && performance.now() < until ? reset() : undefined;
    const { client, to } = stub(answer, [A], { timeoutMs: 500 });
    await timed(client.limit("a", { rate: 1, perMs: 1 }).take(1, { waitMs: 10_000 }));
    expect(to("/v1/quorate-limits").at(-1)?.headers["quorate-sequence"]).toBe("1");
});

test("the wait for a job outlasts an outage and lost events", async () => {
    const began = performance.now();
    const { client } = stub(
        ({ path }) => {
            if (performance.now() < began + 2_000) return reset();
            if (path.startsWith("/v1/watch")) return problem(410, "compacted");
            return reply({ id: 1, revision: 1, state: performance.now() < began + 4_000 ? "ready" : "done" });
        },
        [A],
        { timeoutMs: 500 },
    );
    expect(await end(client.queue("a").wait(1))).toMatchObject({ state: "done" });
});

test.each(["an abort", "close"])("%s leaves no request, timer or lease behind", async (how) => {
    const { client, to } = stub(
        (seen) => {
            if (seen.path.endsWith("/create_lease")) return later(seen, 900, () => reply(QUEUED));
            if (seen.path.endsWith("/take"))
                return problem(429, "refused", {
                    refusal: "rate_limited",
                    current: { retry_after_ms: 50_000 },
                });
            if (/counter|watch|leader/.test(seen.path)) return hang(seen);
            return reply({ ...QUEUED, id: 1, revision: 1 });
        },
        [A],
        { timeoutMs: 2_000 },
    );
    const stop = new AbortController();
    const { signal } = stop;
    const calls = [];
    for (const call of [
        () => client.limit("a", { rate: 1, perMs: 1 }).take(1, { waitMs: 60_000, signal }),
        () => client.longPoll("locks", "leader", {}, { signal }),
        () => client.queue("a").wait(1, { signal }),
        () => client.counter("a").get({ signal, timeoutMs: Infinity }),
        () => client.counter("a").add(1, { signal }),
        () => client.lock("a", { signal }),
    ]) {
        calls.push(call().catch((error) => error));
        for (let turn = 0; turn < 5; turn++) await vi.advanceTimersByTimeAsync(10);
    }
    if (how === "close") await end(client.close());
    else stop.abort();
    expect(await timed(Promise.all(calls))).toBeLessThanOrEqual(250);
    const hung = ["/v1/counter", "/v1/watch", "/v1/locks"].flatMap(to);
    expect(hung.filter(({ signal }) => !signal.aborted)).toEqual([]);
    await end(client.close());
    expect(to("/v1/quorate-locks/revoke_lease")).toHaveLength(1);
    expect(vi.getTimerCount()).toBe(0);
});

test("the time to connect grows across calls that are as short as renewals", async () => {
    const cause = new ConnectError("timed out", false);
    const { client } = stub((seen) =>
        later(seen, 2_000, () => reply({})).catch(() => Promise.reject(new Error("aborted", { cause }))),
    );
    const get = () => client.query("counter", "get", {}, { timeoutMs: 2_500 });
    expect(await end(get())).toMatchObject({ code: "unreachable" });
    expect(await end(get())).toEqual({});
});
