import { expect, test, vi } from "vitest";
import { FinalError } from "../src/node/index.js";
import { connect, intercept } from "./support.js";

async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
    const list = [];
    for await (const item of items) list.push(item);
    return list;
}

test("counters are listed and read beyond a page and a transaction", async () => {
    const client = connect();
    const rows = Array.from(
        { length: 1_010 },
        (_, at) => [`many/${1_000 + at}`, 2n ** 60n + BigInt(at)] as const,
    );
    await Promise.all(rows.map(([name, value]) => client.counter(name).set(value)));
    expect(await all(client.counters({ prefix: "many/" }))).toEqual(rows);
    expect(await all(client.counters({ prefix: "many/", after: "many/2008" }))).toEqual(rows.slice(-1));
    const some = new Map([...rows.slice(0, 256).reverse(), ["many/absent", 0n]]);
    expect(await client.fenced(0).getCounters(some.keys())).toEqual([...some.values()]);
    expect(await client.getCounters([])).toEqual([]);
    await expect(client.getCounters("many/1000")).rejects.toThrow(TypeError);
});

test("registers are listed and read, whatever their size and encoding", async () => {
    const client = connect();
    const rows = new Map<string, string | Uint8Array>([
        ["mixed/a", "a".repeat(60_000)],
        ["mixed/b", ""],
        ["mixed/\uff21", new Uint8Array([255])],
        ["mixed/\u{1f600}", "text"],
    ]);
    for (const [register, value] of rows)
        await client.call("keys", "set", {
            register,
            value: typeof value === "string" ? value : { base64: "/w==" },
        });
    expect(await all(client.registers({ prefix: "mixed/" }))).toEqual([...rows]);
    expect(await client.getRegisters([...rows.keys(), "mixed/absent"])).toEqual([...rows.values(), null]);
});

test("the waits for jobs share a watch, and see each kind of end", async () => {
    using log = vi.spyOn(console, "error").mockReturnValue();
    const { fetch, to } = intercept();
    const [queue, observed] = [connect().queue("awaited"), connect({ fetch }).queue("awaited")];
    const cancelled = await queue.submit("");
    const ids = [cancelled, await queue.submit("good"), await queue.submit("bad", { attempts: 5 })];
    for (const waitMs of [0, 20])
        await expect(queue.wait(cancelled, { waitMs })).rejects.toMatchObject({ name: "TimeoutError" });
    await expect(queue.wait(2 ** 40)).rejects.toMatchObject({ refusal: "unknown_job" });

    const waits = Promise.all(ids.map((id) => observed.wait(id)));
    const open = () => to("/v1/watch").filter(({ signal }) => !signal.aborted).length;
    await expect.poll(() => to("/v1/jobs/result").length >= 2 * ids.length && open()).toBe(1);
    await queue.cancel(cancelled);
    const error = new FinalError("no such user");
    await queue.work(({ payload }) => (payload === "good" ? "sent" : Promise.reject(error)), {
        untilEmpty: true,
        leaseMs: 60_000,
    });
    expect(await waits).toMatchObject([
        { state: "cancelled" },
        { state: "done", result: "sent" },
        { state: "dead", attempts: 1, error: error.message },
    ]);
    expect(open()).toBe(0);
    expect(log).toHaveBeenCalledExactlyOnceWith(expect.any(String), ids[2], "awaited", 1, error);
});

test("onFailure gets whatever a handler throws", async () => {
    const [queue, onFailure, thrown] = [connect().queue("logged"), vi.fn(), Object.create(null)];
    const id = await queue.submit("", { attempts: 1 });
    await queue.work(() => Promise.reject(thrown), { untilEmpty: true, leaseMs: 60_000, onFailure });
    expect(onFailure).toHaveBeenCalledExactlyOnceWith(thrown, expect.objectContaining({ id }));
});

test("a fence can be a text, and a long poll waits for the end of its grant", async () => {
    const client = connect();
    const lock = await client.lock("polled", { ttlMs: 600_000 });
    const counter = client.fenced(`${lock.token}`).counter("polled");
    const poll = (waitMs?: number) => client.longPoll("locks", "held", { token: lock.token }, { waitMs });
    const untilReleased = poll();
    expect(await counter.add()).toBe(1n);
    expect(await poll(1_200)).toMatchObject({ held: true });
    await lock.release();
    expect(await untilReleased).toMatchObject({ held: false });
    await expect(counter.add()).rejects.toMatchObject({ refusal: "fenced" });
    for (const text of ["", "0x7", "1e3", undefined]) expect(() => client.fenced(text!)).toThrow(RangeError);
});

test("health says whether the cluster can write", async () => {
    const client = connect();
    await expect.poll(() => client.health()).toMatchObject({ writable: true });
});
