// The rules of retries, with servers that are functions and a clock that the test moves.

import { expect, test, vi } from "vitest";
import { type Lease, NotAppliedError, OutcomeUnknownError, RefusedError } from "../src/node/index.js";
import { A, B, C, end, hang, problem, reply, type Seen, stub, useFakeClock } from "./support.js";

useFakeClock();

const isAdd = ({ path }: Seen) => path.startsWith("/v1/counter/add") || path === "/v1/batch";
const numbers = ({ headers }: Seen) =>
    ["session", "sequence", "acked"].map((name) => headers[`quorate-${name}`]).join(" ");

test("a command leaves a server that hangs, and keeps its number", async () => {
    const { client, to } = stub(
        (seen) => (!isAdd(seen) ? undefined : seen.server === A ? hang(seen) : reply({ value: 1 })),
        [A, B],
    );
    expect(await end(client.counter("a").add())).toBe(1n);
    await end(client.counter("a").add());
    expect(to("/v1/counter").map((seen) => `${seen.server} ${numbers(seen)}`)).toEqual([
        `${A} 1 1 0`,
        `${B} 1 1 0`,
        `${B} 1 2 1`,
    ]);
});

test("only the failed commands of a batch are sent again", async () => {
    const busy = { refused: { status: 503, code: "no_primary", detail: "", outcome: "not_applied" } };
    const done = { value: 1, revision: 1 };
    const replies = [
        [busy, done, busy, busy],
        [done, done, done],
    ];
    const { client, to } = stub((seen) => (isAdd(seen) ? reply(replies.shift()) : undefined), [A, B]);
    expect(await end(Promise.all([1, 2, 3, 4].map(() => client.counter("a").add())))).toEqual([
        1n,
        1n,
        1n,
        1n,
    ]);
    expect(to("/v1/batch").map(numbers)).toEqual(["1 1-4 0", "1 1-1,3-4 0"]);
});

test.each([
    ["no_primary", () => problem(503, "no_primary"), NotAppliedError],
    ["timeout", () => problem(504, "timeout", { outcome: "unknown" }), OutcomeUnknownError],
    ["failed", () => new Response("<html>", { status: 502 }), OutcomeUnknownError],
    ["not_a_server", () => new Response("<html>"), OutcomeUnknownError],
    ["not_a_server", () => new Response("<html>", { status: 404 }), RefusedError],
    ["forbidden", () => problem(403, "forbidden"), RefusedError],
])("the kind of the error for %s (%#)", async (code, answer, kind) => {
    const { client } = stub((seen) => (seen.path.startsWith("/v1/counter") ? answer() : undefined), [A], {
        timeoutMs: 500,
    });
    const error = await end(client.counter("a").add());
    expect(error).toBeInstanceOf(kind);
    expect(error).toMatchObject({ code });
    expect(await end(client.counter("a").get())).not.toBeInstanceOf(OutcomeUnknownError);
});

test("after a lost reply, only a service's refusal is certain", async () => {
    const lost = () => Promise.reject(new Error("reset"));
    const answers = [
        lost,
        () => problem(409, "refused", { refusal: "overflow" }),
        lost,
        () => problem(401, "unauthenticated"),
    ];
    const { client } = stub((seen) => (isAdd(seen) ? answers.shift()?.() : undefined));
    expect(await end(client.counter("a").add())).toBeInstanceOf(RefusedError);
    expect(await end(client.counter("a").add())).toBeInstanceOf(OutcomeUnknownError);
});

test("an abort says whether the command may have been applied", async () => {
    const { client, to } = stub((seen) => (isAdd(seen) ? hang(seen) : undefined));
    const stop = new AbortController();
    const calls = [];
    for (let count = 0; count < 3; count++) {
        calls.push(
            client
                .counter("a")
                .add(1, { signal: stop.signal })
                .catch((error) => error),
        );
        await vi.advanceTimersByTimeAsync(10);
        while (to("/v1/counter").length < Math.min(count + 1, 2)) await vi.advanceTimersByTimeAsync(0);
    }
    stop.abort("enough");
    const unknown = { name: "OutcomeUnknownError", cause: "enough" };
    expect(await Promise.all(calls)).toMatchObject([unknown, unknown, "enough"]);
    await vi.advanceTimersByTimeAsync(5_000);
    expect(to("/v1/counter")).toHaveLength(2);
});

test("the client follows a hint to the primary, but not with its token over plain HTTP", async () => {
    const hints: Record<string, string> = { [A]: "http://primary.invalid:8001", [B]: C };
    const { client, to } = stub(
        ({ server }) => (hints[server] ? problem(421, "not_primary", { primary: hints[server] }) : undefined),
        [A, B],
        { token: "secret" },
    );
    await end(client.query("counter", "get"));
    expect(to("/v1/counter").map(({ server }) => server)).toEqual([A, B, C]);
    expect(client.server).toBe(C);
});

test("the client learns the members, and moves to the primary", async () => {
    const servers = [
        { name: "W", url: B, role: "witness" },
        { name: "S1", url: C },
        { name: "S2", url: "ftp://x" },
    ];
    const { client } = stub(({ path }) =>
        path === "/v1/cluster" ? reply({ primary: "S1", servers }) : undefined,
    );
    await end(client.call("counter", "add"));
    expect(client.servers).toEqual([C, A, B]);
});

test("a request waits for a slow server, and a POST to one that hangs is not repeated", async () => {
    let isPaused = false;
    const slow = () => new Promise<Response>((resolve) => setTimeout(() => resolve(reply("done")), 15_000));
    const { client, to } = stub(
        (seen) => (isPaused ? hang(seen) : seen.path === "/slow" ? slow() : undefined),
        [A, B],
    );
    expect(await end(client.request("POST", "/slow"))).toBe("done");
    isPaused = true;
    expect(await end(client.request("POST", "/slow"))).toBeInstanceOf(OutcomeUnknownError);
    expect(to("/slow")).toHaveLength(2);
});

test("a session is kept alive, and one that expired in a suspend is replaced without an error", async () => {
    let hasExpired = false;
    const { client, to } = stub(({ path }) =>
        hasExpired && path.endsWith("keepalive") ? problem(410, "session_expired") : undefined,
    );
    await end(client.call("counter", "add"));
    await vi.advanceTimersByTimeAsync(70_000);
    expect(to("/v1/sessions/1/keepalive")).toHaveLength(3);
    hasExpired = true;
    vi.setSystemTime(Date.now() + 3_600_000);
    await end(client.call("counter", "add"));
    expect(to("/v1/counter").map(numbers)).toEqual(["1 1 0", "2 1 0"]);
});

test("a lock's timer counts from before the request that renewed it", async () => {
    let renewedAt = 0;
    let isCutOff = false;
    const { client } = stub((seen) => {
        if (isCutOff) return hang(seen);
        if (!seen.path.includes("locks")) return undefined;
        if (seen.path.endsWith("renew_lease")) renewedAt = performance.now();
        const late = reply({ lease: 1, ttl_ms: 9_000, token: 7, held: true });
        return new Promise((resolve) => setTimeout(() => resolve(late), 800));
    });
    const locking = client.lock("a");
    await end(locking);
    const { signal } = await locking;
    await vi.advanceTimersByTimeAsync(30_000);
    isCutOff = true;
    await vi.advanceTimersByTimeAsync(renewedAt + 8_800 - performance.now());
    expect(signal.aborted).toBe(false);
    await vi.advanceTimersByTimeAsync(150);
    expect(signal.aborted).toBe(true);
    await vi.advanceTimersByTimeAsync(60_000);
    isCutOff = false;
    await end(client.close());
});

test("a watch resumes after its last position, repeats nothing, and fails in a long outage", async () => {
    const events = (text: string) => new Response(text, { headers: { "content-type": "text/event-stream" } });
    const streams = [
        "id: 5.0\nevent: t\ndata: 1\n\nid: 7\n\nid: 8.0\ndata: cut",
        null,
        "id: 7.3\ndata: 0\n\nid: 8.0\nevent: t\ndata: 2\n\n",
    ];
    const { client, to } = stub(
        ({ path }) => {
            if (!path.startsWith("/v1/watch")) return undefined;
            const stream = streams.shift();
            return stream ? events(stream) : problem(503, "no_primary");
        },
        [A],
        { timeoutMs: 1_000 },
    );
    await end(client.query("counter", "get"));
    const watch = client.watch("s", { from: 4 });
    expect(await end(watch.next())).toMatchObject({ value: { topic: "t", data: 1, position: "5.0" } });
    expect(await end(watch.next())).toMatchObject({ value: { topic: "t", data: 2, position: "8.0" } });
    expect(to("/v1/watch").at(-1)?.headers["last-event-id"]).toBe("7");
    expect(await end(watch.next())).toMatchObject({ code: "no_primary" });
});

test("a cluster that is replaced during a call refuses it, and ends a watch although a server is down", async () => {
    const foreign = () => problem(409, "wrong_cluster");
    const answers = [() => problem(503, "no_primary"), foreign];
    const replaced = stub((seen) => (isAdd(seen) ? answers.shift()?.() : undefined));
    expect(await end(replaced.client.counter("a").add())).toMatchObject({
        name: "RefusedError",
        code: "wrong_cluster",
    });

    const streams = [new Response("", { headers: { "content-type": "text/event-stream" } })];
    const { client } = stub(
        ({ server, path }) => {
            if (server === B) return Promise.reject(new Error("down"));
            return path.startsWith("/v1/watch") ? (streams.shift() ?? foreign()) : undefined;
        },
        [A, B],
        { timeoutMs: 500 },
    );
    await end(client.query("counter", "get"));
    expect(await end(client.watch("s", { from: 0 }).next())).toMatchObject({ code: "wrong_cluster" });
});

test("a lock whose release has failed is given up after the outage", async () => {
    let isDown = false;
    const granted = () => reply({ lease: 1, ttl_ms: 600_000, token: 7 });
    const { client, to } = stub(
        ({ path }) => (isDown ? problem(503, "no_primary") : path.includes("locks") ? granted() : undefined),
        [A],
        { timeoutMs: 500 },
    );
    const locking = client.lock("a");
    await end(locking);
    isDown = true;
    expect(await end((await locking).release())).toBeInstanceOf(NotAppliedError);
    await vi.advanceTimersByTimeAsync(5_000);
    const before = to("/v1/quorate-locks/revoke_lease").length;
    isDown = false;
    await vi.advanceTimersByTimeAsync(10_000);
    expect(to("/v1/quorate-locks/revoke_lease")).toHaveLength(before + 1);
});

test("close ends a session that is still opening", async () => {
    const { client, to } = stub(() => undefined);
    const stop = new AbortController();
    const call = client.call("counter", "add", {}, { signal: stop.signal });
    stop.abort("enough");
    await end(Promise.allSettled([call, client.close()]));
    expect(to("/v1/sessions/1")).toMatchObject([{ method: "DELETE" }]);
});

test("names and paths cannot lead to another route or host", async () => {
    const { client, to } = stub(() => undefined);
    await expect(client.call("cluster", "transfer")).rejects.toThrow(TypeError);
    await expect(client.query("..", "metrics")).rejects.toThrow(TypeError);
    await expect(client.request("GET", "@other.invalid/")).rejects.toThrow(TypeError);
    expect(to("")).toEqual([]);
});

test("a new client writes although each commit outlasts an attempt", async () => {
    const slowly = (body: object) =>
        new Promise<Response>((resolve) => setTimeout(() => resolve(reply(body)), 1_800));
    const { client } = stub((seen) => {
        if (seen.path === "/v1/sessions") return slowly({ session: 1 });
        return isAdd(seen) ? slowly({ value: 1 }) : undefined;
    });
    expect(await end(client.counter("a").add())).toBe(1n);
});

test("the late reply to a renewal counts", async () => {
    const slowly = () => new Promise<Response>((resolve) => setTimeout(() => resolve(reply({})), 2_300));
    const { client, to } = stub(({ path }) => {
        if (path.endsWith("/create_lease")) return reply({ lease: 1, ttl_ms: 8_000 });
        return path.endsWith("/renew_lease") ? slowly() : undefined;
    });
    const lease = (await end(client.lease({ ttlMs: 8_000 }))) as Lease;
    for (let second = 0; second < 30; second++) {
        await vi.advanceTimersByTimeAsync(1_000);
        expect(lease.remainingMs).toBeGreaterThan(2_000);
    }
    await end(client.close());
    expect(to("/v1/quorate-locks/renew_lease").length).toBeGreaterThan(20);
});
