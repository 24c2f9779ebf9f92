import { expect, test } from "vitest";
import { RefusedError } from "../src/node/index.js";
import { connect, intercept } from "./support.js";

test("a counter is exact at both ends of 64 bits", async () => {
    const counter = connect().counter("exact");
    await counter.set(2n ** 63n - 2n);
    expect(await counter.add()).toBe(2n ** 63n - 1n);
    await expect(counter.add()).rejects.toMatchObject({ refusal: "overflow" });
    expect(await counter.compareAndSet(2n ** 63n - 2n, 0)).toBe(false);
    expect(await counter.compareAndSet(2n ** 63n - 1n, -(2n ** 63n))).toBe(true);
    await expect(counter.add(1, { max: -(2n ** 63n) })).rejects.toMatchObject({ current: -(2n ** 63n) });
    expect(await counter.get({ read: "lease" })).toBe(-(2n ** 63n));
});

test("a number that may have been rounded is not sent", async () => {
    const client = connect();
    const then = [{ add: { counter: "rounded", amount: 2 ** 53 } }];
    await expect(client.transaction({ then })).rejects.toThrow(RangeError);
    await expect(client.counter("rounded").add(1.5)).rejects.toThrow(RangeError);
    await expect(client.queue("rounded").submit({ to: new Set(["ada"]) })).rejects.toThrow(TypeError);
    await expect(client.call("keys", "add", { counter: "rounded", amount: 1, max: NaN })).rejects.toThrow(
        RangeError,
    );
    expect(await client.counter("rounded").read()).toMatchObject({ value: 0n, exists: false });
});

test("a time without its unit is not ignored", async () => {
    const [client, options] = [connect(), { ttl: 5 } as object];
    await expect(client.register("unit").set("x", options)).rejects.toThrow("use ttlMs");
    await expect(client.lock("unit", options)).rejects.toThrow("use ttlMs");
});

test("names and texts stay text", async () => {
    const text = 'a/../b?c=d&e#f +%20"\\ ü😀 12345678901234567890';
    const register = connect().register(text);
    const { revision } = await register.read();
    expect(await register.compareAndSet(null, text)).toBe(true);
    await register.append("\n".repeat(2_000));
    expect(await register.get()).toBe(text + "\n".repeat(2_000));
    await register.delete();
    const changes = register.watch({ from: revision });
    expect((await changes.next()).value).toMatchObject({ value: text, deleted: false });
    const long = (await changes.next()).value;
    expect(long).toMatchObject({ hasValue: false, deleted: false });
    expect(() => long?.value).toThrow("not deleted");
    expect((await changes.next()).value).toMatchObject({ value: null, deleted: true });
});

test("a binary register is read as bytes", async () => {
    const client = connect();
    await client.call("keys", "set", { register: "blob", value: { base64: "gP8A" } });
    expect((await client.register("blob").read()).value).toEqual(Uint8Array.of(0x80, 0xff, 0));
});

test("a key expires, unless it is persisted", async () => {
    const counter = connect().counter("brief");
    await counter.add(1, { ttlMs: 600_000 });
    expect((await counter.read()).ttlMs).toBeGreaterThan(0);
    await counter.persist();
    const { ttlMs, revision } = await counter.read();
    expect(ttlMs).toBeNull();
    await counter.expire(1);
    expect((await counter.watch({ from: revision }).next()).value).toMatchObject({
        value: 0n,
        expired: true,
    });
});

test("a limit refuses, or waits for its tokens", async () => {
    const client = connect();
    const slow = client.limit("slow", { rate: 1, perMs: 3_600_000, burst: 2 });
    expect(await slow.take(2)).toBe(0);
    const error = await slow.take(1, { waitMs: 1_000 }).catch((error) => error);
    expect(error).toBeInstanceOf(RefusedError);
    expect(error.retryAfterMs).toBeGreaterThan(1_000);
    const fast = client.limit("fast", { rate: 1, perMs: 100 });
    expect(await Promise.all([1, 2, 3].map(() => fast.take(1, { waitMs: 60_000 })))).toEqual([0, 0, 0]);
});

test("more calls than a session's window share requests, and count once each", async () => {
    const { fetch, to } = intercept();
    const counter = connect({ fetch }).counter("many");
    const { signal } = new AbortController();
    const values = await Promise.all(Array.from({ length: 1_500 }, () => counter.add(1, { signal })));
    expect(new Set(values).size).toBe(1_500);
    expect(await counter.get()).toBe(1_500n);
    expect(to("/v1/batch").length + to("/v1/counter/add").length).toBeLessThan(100);
});

test("each command of a batch has its own fence and its own error", async () => {
    const client = connect();
    const results = await Promise.allSettled([
        client.counter("mixed").add(1),
        client.fenced(1).counter("mixed").add(10),
        client.call("counter", "add", { name: "mixed", amount: "x" }),
        client.call("nothing", "add"),
        client.register("mixed").set("\ud800"),
        client.counter("mixed").add(100),
    ]);
    const codes = results.map((each) =>
        each.status === "rejected" ? (each.reason.refusal ?? each.reason.code) : "ok",
    );
    expect(codes).toEqual(["ok", "fenced", "bad_request", "unknown_service", "bad_request", "ok"]);
    expect(await client.counter("mixed").get()).toBe(101n);
});

test("close waits for commands, ends watches, and rejects later calls", async () => {
    const client = connect();
    const change = client.counter("quiet").watch().next();
    const added = client.counter("closing").add(1);
    await client.close();
    expect(await added).toBe(1n);
    expect((await change).done).toBe(true);
    await expect(client.counter("closing").get()).rejects.toMatchObject({ code: "closed" });
});

test("a reset fills a limit's bucket", async () => {
    const limit = connect().limit("reset", { rate: 2, perMs: 86_400_000 });
    await limit.take(2);
    await limit.reset();
    expect(await limit.take()).toBe(1);
});
