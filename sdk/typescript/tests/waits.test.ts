// Which errors end a wait, a hold or a worker. The servers are functions, and the test moves the clock.

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test, vi } from "vitest";
import type { Client } from "../src/index.js";
import {
    A,
    aborted,
    add,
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

const BRIEF = { timeoutMs: 500 };
const GRANTED = { session: 1, lease: 1, ttl_ms: 600_000, token: 7, held: true };
const QUEUED = { ...GRANTED, token: null, state: "waiting" };
const tokenFile = join(shared.project, "waits.token");

const WAITS: Record<string, (client: Client) => Promise<unknown>> = {
    lock: (client) => client.lock("a", { waitMs: 60_000 }),
    campaign: (client) => client.election("a").campaign("ada"),
    observer: (client) => client.election("a").observe().next(),
    take: (client) => client.limit("a", { rate: 1, perMs: 1 }).take(1, { waitMs: 60_000 }),
};
const WORK = Object.entries({
    ...WAITS,
    "long poll": (client: Client) => client.longPoll("locks", "leader"),
    "wait for a job": (client: Client) => client.queue("a").wait(1),
    worker: (client: Client) => client.queue("a").work(() => {}),
});

test.each(Object.entries(WAITS))("a %s waits for the first answer, and for a session", async (_, wait) => {
    const began = performance.now();
    const { client } = stub(
        ({ path }) => {
            const elapsedMs = performance.now() - began;
            if (elapsedMs < 2_000) return Promise.reject(new Error("down"));
            const isFull = path === "/v1/sessions" && elapsedMs < 4_000;
            return isFull ? problem(429, "overloaded", { refusal: "too_many_sessions" }) : reply(GRANTED);
        },
        [A],
        BRIEF,
    );
    expect(await end(wait(client))).not.toBeInstanceOf(Error);
});

test.each(WORK)("a lasting error ends a %s", async (_, work) => {
    for (const [code, status] of Object.entries({
        wrong_cluster: 409,
        forbidden: 403,
        unauthenticated: 401,
    })) {
        const { client, to } = stub(() => problem(status, code), [A], { token: "old" });
        expect(await end(work(client))).toMatchObject({ code, isLasting: true });
        expect(to("")).toHaveLength(1);
    }
});

test.each(WORK)("a %s waits until its token's file has not changed for 10 s", async (_, work) => {
    writeFileSync(tokenFile, "old");
    const { client } = stub(() => problem(401, "unauthenticated"), [A], { tokenFile });
    const began = performance.now();
    setTimeout(() => writeFileSync(tokenFile, ""), 1_000);
    setTimeout(() => writeFileSync(tokenFile, "wrong"), 4_000);
    expect(await end(work(client))).toMatchObject({ code: "unauthenticated" });
    expect(performance.now() - began).toBeGreaterThanOrEqual(14_000);
});

test("a hold outlasts the rotation of its token, and ends with a lasting error", async () => {
    let valid = "old";
    writeFileSync(tokenFile, valid);
    const answer = ({ headers }: Seen) =>
        headers.authorization === `Bearer ${valid}`
            ? reply({ ...GRANTED, ttl_ms: 30_000 })
            : problem(401, "unauthenticated");
    const locking = stub(answer, [A], { tokenFile }).client.lock("a");
    await end(locking);
    const lock = await locking;
    await vi.advanceTimersByTimeAsync(7_000);
    valid = "new";
    setTimeout(() => writeFileSync(tokenFile, valid), 6_000);
    await vi.advanceTimersByTimeAsync(40_000);
    expect(lock.signal.aborted).toBe(false);
    valid = "none";
    await end(aborted(lock.signal));
    expect(lock.error?.code).toBe("unauthenticated");
});

test("a leader notices another cluster before its next renewal", async () => {
    const { client, to } = stub(({ path }) =>
        path.includes("/held") ? problem(409, "wrong_cluster") : reply(GRANTED),
    );
    const term = client.election("a").campaign("ada");
    await end(term.then(({ signal }) => aborted(signal)));
    expect((await term).error?.code).toBe("wrong_cluster");
    expect(to("/v1/quorate-locks/renew_lease")).toEqual([]);
});

test("a worker keeps its lease while its completion waits for the end of an overload", async () => {
    const [stop, renewals] = [new AbortController(), [performance.now()]];
    const standing = { member: 1, token: 7, left_ms: 5_000 };
    const { client } = stub(({ path }) => {
        if (path === "/v1/batch") return problem(429, "overloaded");
        if (path.endsWith("/renew")) renewals.push(performance.now());
        return reply({ ...standing, session: 1, jobs: [{ id: 1, token: 7 }], lost: [], standing });
    });
    setTimeout(() => stop.abort(), 20_000);
    const options = { leaseMs: standing.left_ms, signal: stop.signal };
    await end(client.queue("a").work((job) => job.onComplete(add("a")), options));
    const gaps = renewals.map((time, at) => (renewals[at + 1] ?? performance.now()) - time);
    expect(renewals.length).toBeGreaterThan(4);
    expect(Math.max(...gaps)).toBeLessThan(standing.left_ms);
});

test("a wait that outlasts its lease reports no lock", async () => {
    const ended = () => problem(409, "refused", { refusal: "lease_ended" });
    const { client } = stub(({ path }) =>
        path.includes("/claim")
            ? new Promise((resolve) => setTimeout(() => resolve(ended()), 1_100))
            : reply(QUEUED),
    );
    expect(await end(client.lock("a", { waitMs: 1_000 }))).toMatchObject({ refusal: "locked" });
});

test("a wait that ends in an outage has no effect", async () => {
    const lost = ({ path }: Seen) =>
        /enqueue|acquire/.test(path) ? Promise.reject(new Error("reset")) : reply(GRANTED);
    const { client, to } = stub(lost, [A], BRIEF);
    expect(await end(client.lock("a", { waitMs: 1_000 }))).toMatchObject({ name: "NotAppliedError" });
    expect(to("/v1/quorate-locks/revoke_lease")).toHaveLength(1);
});

test("a waiter collects its grant, and queues again if it is too late", async () => {
    const tokens = [null, 9];
    const { client, to } = stub(({ path }) =>
        reply(path.endsWith("/collect") ? { token: tokens.shift() } : { ...QUEUED, state: "offered" }),
    );
    expect(await end(client.lock("a"))).toMatchObject({ token: 9 });
    expect(to("/v1/quorate-locks/enqueue")).toHaveLength(2);
});

test("many waits for jobs leave room for other reads", async () => {
    const { client, to } = stub((request) =>
        request.path.startsWith("/v1/jobs/") ? hang(request) : undefined,
    );
    const stop = new AbortController();
    const waits = Array.from({ length: 1_000 }, (_, id) =>
        client.queue("a").wait(id, { signal: stop.signal }),
    );
    expect(await end(client.query("counter", "get", {}, BRIEF))).toEqual({});
    expect(to("/v1/jobs/").length).toBeLessThan(20);
    stop.abort();
    await end(Promise.allSettled(waits));
});
