// Gets that begin together share a request.

import { expect, test } from "vitest";
import { connect, intercept, problem, reply, type Seen, stub } from "./support.js";

const BATCH = "/v1/batch/read";

/** Answers each query of a batch with this value. */
function answerAll({ body }: Seen, value: string): Response {
    return reply((JSON.parse(body) as string[]).map(() => ({ value, revision: 1 })));
}

test("concurrent gets share a request, and each has its own answer", async () => {
    const { fetch, to } = intercept();
    const client = connect({ fetch });
    const keys = Array.from({ length: 64 }, (_, n) => `together/${n} &ü`);
    await Promise.all(keys.map((key) => client.kv.set(key, key)));
    const gets = [...keys, "together/absent"].map((key) => client.kv.get(key));
    const count = client.counter("together/count").get();
    expect([await Promise.all(gets), await count]).toEqual([[...keys, null], 0n]);
    expect([to(BATCH).length, to("/v1/quorate-kv/get").length]).toEqual([1, 0]);
});

test("a get never joins a request that was sent before it began", async () => {
    let release = () => {};
    const released = new Promise<void>((resolve) => (release = resolve));
    let value = "old";
    const { client, to } = stub((seen) => {
        if (seen.path !== BATCH) return undefined;
        const answer = answerAll(seen, value);
        return released.then(() => answer);
    });
    const getTwice = () => Promise.all([client.kv.get("k"), client.kv.get("k")]);
    const earlier = getTwice();
    await expect.poll(() => to(BATCH).length).toBe(1);
    value = "new";
    const later = getTwice();
    await expect.poll(() => to(BATCH).length).toBe(2);
    release();
    expect([await earlier, await later].flat()).toEqual(["old", "old", "new", "new"]);
});

test("gets with different read levels are sent apart", async () => {
    const { client, to } = stub((seen) => (seen.path.startsWith(BATCH) ? answerAll(seen, "x") : undefined));
    const reads = ["stale", "linearizable", "stale", "linearizable"] as const;
    await Promise.all(reads.map((read) => client.kv.get("k", { read })));
    const levels = to(BATCH).map(({ path }) => path.includes("read=stale"));
    expect(levels).toEqual([true, false]);
});

test("a get that fails or is aborted does not affect the others", async () => {
    const [client, stop] = [connect(), new AbortController()];
    await client.kv.set("apart", "x");
    const gets = [
        client.kv.get("apart"),
        client.kv.get("a\nb"),
        client.kv.get("apart", { signal: stop.signal }),
    ];
    stop.abort("enough");
    expect(await Promise.allSettled(gets)).toMatchObject([
        { value: "x" },
        { reason: { status: 400 } },
        { reason: "enough" },
    ]);
});

test("gets whose answers are too large for one request all arrive", async () => {
    const { kv } = connect();
    const value = Uint8Array.from({ length: 250_001 }, (_, n) => n * 7);
    await kv.set("large-together", value);
    const values = await Promise.all(Array.from({ length: 6 }, () => kv.get("large-together")));
    expect(values.map((each) => Buffer.from(value).equals(each as Uint8Array))).toEqual(Array(6).fill(true));
});

test("gets are sent alone if a proxy refuses their batch", async () => {
    const { fetch } = intercept(({ path }) => (path === BATCH ? problem(405, "bad_request") : undefined));
    const { kv } = connect({ fetch });
    await kv.set("proxied", "x");
    expect(await Promise.all([kv.get("proxied"), kv.get("proxied")])).toEqual(["x", "x"]);
});

test("close waits for the gets that have begun", async () => {
    const client = connect();
    const gets = Promise.all([client.kv.get("together/none"), client.kv.get("together/none")]);
    await client.close();
    expect(await gets).toEqual([null, null]);
});
