import { expect, test } from "vitest";
import type { BatchCommand } from "../src/index.js";
import { add, connect, intercept } from "./support.js";

test("a batch applies all its commands or none, and a refusal names its command", async () => {
    const client = connect();
    await client.counter("atomic/seats").set(1);
    const booking = [
        add("atomic/sold"),
        { "quorate-keys": { minus: { counter: "atomic/seats", amount: 1, min: 0 } } },
    ];
    expect(await client.atomic(booking)).toMatchObject([{ value: 1 }, { value: 0 }]);
    await expect(client.atomic(booking)).rejects.toMatchObject({
        name: "RefusedError",
        refusal: "out_of_bounds",
        index: 1,
        command: "minus",
    });
    expect(await client.atomic([])).toEqual([]);
    expect(await client.counter("atomic/sold").add(0)).toBe(1n);
});

test("a batch whose reply is lost counts once", async () => {
    let losses = 1;
    const { fetch: lossy } = intercept(undefined, async (url, init) => {
        const response = await fetch(url, init);
        if (url.endsWith("/v1/batch") && response.ok && losses-- > 0) throw new Error("reset");
        return response;
    });
    const replies = await connect({ fetch: lossy }).atomic([add("atomic/once"), add("atomic/once")]);
    expect(replies).toMatchObject([{ value: 1 }, { value: 2 }]);
});

test("without its header, nothing of a batch is applied", async () => {
    const { fetch } = intercept(({ headers }) => void delete headers["quorate-atomic"]);
    const client = connect({ fetch });
    await expect(client.atomic([add("atomic/proxy")])).rejects.toMatchObject({ code: "bad_request" });
    expect(await client.counter("atomic/proxy").get()).toBe(0n);
});

test("single, combined and atomic commands need all their fences", async () => {
    const client = connect();
    const outer = await client.lock("atomic/outer", { ttlMs: 600_000 });
    const inner = await client.lock("atomic/inner", { ttlMs: 600_000 });
    const both = client.fenced(outer.token, inner.token);
    const single = () => both.counter("atomic/fenced").add();
    const writes = [
        single,
        () => Promise.all([single(), single()]),
        () => both.atomic([add("atomic/fenced")]),
    ];
    for (const write of writes) await write();
    await outer.release();
    for (const write of writes) await expect(write()).rejects.toMatchObject({ refusal: "fenced" });
    expect(await client.counter("atomic/fenced").get()).toBe(4n);
    expect(() => client.fenced(99, ...Array(16).keys())).toThrow(RangeError);
});

test.each([null, {}, { counter: "add" }, { counter: { add: [] } }, { a: { b: {} }, c: { d: {} } }])(
    "%j is no command",
    (command) => expect(connect().atomic([command as BatchCommand])).rejects.toThrow(TypeError),
);
