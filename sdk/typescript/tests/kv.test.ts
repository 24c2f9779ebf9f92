import { expect, test } from "vitest";
import { connect, intercept, problem, reply, stub } from "./support.js";

async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
    const found = [];
    for await (const item of items) found.push(item);
    return found;
}

test.each([
    ["entry/number", 0, "0"],
    ["entry/large", 2n ** 62n, "4611686018427387904"],
    ["entry/empty", "", ""],
    ["entry/bytes", Uint8Array.of(255), Uint8Array.of(255)],
])("%s has the revision of its last write", async (key, written, value) => {
    const client = connect();
    expect(await client.kv.entry(key)).toBeNull();
    const modRevision = await client.kv.put(key, written, { ifRevision: 0 });
    await client.kv.set("entry/other", 1);
    const entry = { key, value, modRevision, ttlMs: null, lease: null };
    expect(await client.kv.entry(key)).toEqual(entry);
    expect(await all(client.kv.rows(key))).toEqual([{ key, value, modRevision }]);
    expect(await all(client.kv.list(key))).toEqual([[key, value]]);
    const pipeline = client.pipeline();
    pipeline.kv.entry(key);
    pipeline.kv.entry("entry/absent");
    expect(await pipeline.execute()).toEqual([entry, null]);
});

test("concurrent updates lose nothing", async () => {
    const { kv } = connect();
    const append = async (letter: string) => {
        for (;;) {
            const entry = await kv.entry("appended");
            const ifRevision = entry ? entry.modRevision : 0;
            if (await kv.set("appended", String(entry?.value ?? "") + letter, { ifRevision })) return;
        }
    };
    await Promise.all(Array.from("abcdefgh", append));
    expect(
        Array.from(String(await kv.get("appended")))
            .sort()
            .join(""),
    ).toBe("abcdefgh");
});

test("a conflict has the current value and revision", async () => {
    const { kv } = connect();
    const key = "conflict";
    const conflict = (current: object) => ({ refusal: "compare_failed", current });
    await expect(kv.put(key, "a", { ifRevision: 1 })).rejects.toMatchObject(
        conflict({ value: null, mod_revision: 0 }),
    );
    const old = await kv.put(key, "a");
    const current = { value: "a", mod_revision: await kv.put(key, "a") };
    expect(await kv.set(key, "b", { ifRevision: old })).toBe(false);
    await expect(kv.put(key, "b", { ifRevision: old })).rejects.toMatchObject(conflict(current));
    await expect(kv.remove(key, { ifValue: "b" })).rejects.toMatchObject(conflict(current));
    const long = { length: 2_000, mod_revision: await kv.put(key, "x".repeat(2_000)) };
    await expect(kv.put(key, "b", { ifAbsent: true })).rejects.toMatchObject(conflict(long));
});

test("a delete needs its condition", async () => {
    const { kv } = connect();
    const key = "guarded";
    const ifRevision = await kv.put(key, 7);
    for (const condition of [{ ifRevision: 0 }, { ifRevision: 2 ** 40 }, { ifValue: 8 }, { ifValue: "" }])
        expect(await kv.delete(key, condition)).toBe(false);
    expect(await kv.delete(key, { ifRevision, timeoutMs: 60_000 })).toBe(true);
    expect(await kv.set(key, Uint8Array.of(255))).toBe(true);
    expect([await kv.remove(key, { ifValue: Uint8Array.of(255) }), await kv.remove(key)]).toEqual([
        true,
        false,
    ]);
});

test("keepTtl keeps a TTL or a lease", async () => {
    const client = connect();
    const { kv } = client;
    const key = "kept";
    await kv.set(key, 1, { ttlMs: 600_000 });
    await kv.set(key, "a", { keepTtl: true });
    expect((await kv.entry(key))?.ttlMs).toBeGreaterThan(500_000);
    await expect(kv.set(key, "b", { keepTtl: true, ttlMs: 5 })).rejects.toMatchObject({
        code: "bad_request",
    });
    const { id: lease } = await client.lease({ ttlMs: 600_000 });
    await kv.set(key, "b", { lease });
    await kv.set(key, "c", { keepTtl: true });
    expect(await kv.entry(key)).toMatchObject({ lease });
    await kv.set(key, "d", { keepTtl: false });
    expect(await kv.entry(key)).toMatchObject({ ttlMs: null, lease: null });
});

test("a missing or malformed condition is an error", async () => {
    const client = connect();
    const key = "unguarded";
    await client.kv.set(key, "a");
    const wrong: object[] = [
        { ifRevision: null },
        { ifRevision: undefined },
        { ifRevision: "1" },
        { ifValue: undefined },
        { revision: 1 },
    ];
    for (const kv of [client.kv, client.pipeline().kv]) {
        for (const options of wrong)
            await expect(async () => kv.set(key, "b", options)).rejects.toThrow(TypeError);
        for (const options of [...wrong, { ifValue: null } as object])
            await expect(async () => kv.delete(key, options)).rejects.toThrow(TypeError);
        for (const ifRevision of [-1, 1.5, NaN])
            await expect(async () => kv.put(key, "b", { ifRevision })).rejects.toThrow(RangeError);
    }
    for (const value of [null, undefined] as unknown as number[]) {
        const sent = client.transaction({
            if: [{ mod_revision: { key, value } }],
            then: [{ delete: { key } }],
        });
        await expect(sent).rejects.toMatchObject({ code: "bad_request" });
    }
    // Here `null` is a condition too: the key must be absent.
    expect(await client.kv.set(key, "b", { ifValue: null })).toBe(false);
    expect(await client.kv.get(key)).toBe("a");
});

test("a conflict refuses a whole pipeline", async () => {
    const client = connect();
    const key = "batched/a";
    const ifRevision = await client.kv.put(key, "a", { ttlMs: 600_000 });
    const update = client.pipeline();
    const written = update.kv.put(key, "b", { ifRevision, keepTtl: true });
    const entry = update.kv.entry(key);
    await update.execute();
    expect(entry.value).toMatchObject({ modRevision: written.value, ttlMs: expect.any(Number) });
    const stale = client.pipeline();
    stale.kv.set("batched/b", 1);
    stale.kv.delete(key, { ifRevision });
    const current = { value: "b", mod_revision: written.value };
    await expect(stale.execute()).rejects.toMatchObject({ index: 1, current });
    expect(await all(client.kv.list("batched/"))).toEqual([[key, "b"]]);
});

test("a transaction takes keys and revisions", async () => {
    const client = connect();
    const key = "transacted";
    const value = (await client.kv.put(key, 41))!;
    const add = () =>
        client.transaction({ if: [{ mod_revision: { key, value } }], then: [{ add: { key, amount: 1 } }] });
    const { results } = await add();
    expect((await add()).succeeded).toBe(false);
    expect(await client.kv.entry(key)).toMatchObject({ value: "42", modRevision: results[0]?.mod_revision });
});

test("a typed call on the other kind is refused", async () => {
    const client = connect();
    const key = "typed";
    const refusal = { refusal: "wrong_kind" };
    await client.kv.set(key, 748213);
    await expect(client.register(key).get()).rejects.toMatchObject(refusal);
    await expect(client.register(key).compareAndSet(null, "a")).rejects.toMatchObject(refusal);
    await expect(client.getRegisters([key, "typed/absent"])).rejects.toMatchObject(refusal);
    await client.kv.set(key, "off");
    await expect(client.counter(key).add()).rejects.toMatchObject(refusal);
});

test("a call without the new options sends no new field", async () => {
    const { fetch, to } = intercept();
    const { kv } = connect({ fetch });
    await kv.set("plain", "a", { keepTtl: false });
    await kv.delete("plain");
    const bodies = to("/v1/quorate-kv/").map(({ body }) => JSON.parse(body));
    expect(bodies).toEqual([{ key: "plain", value: "a" }, { key: "plain" }]);
});

test("a server without revisions gives null, not 0", async () => {
    const old = { key: "old", value: "a", changed: true };
    const { kv } = stub(({ path }) => (path.startsWith("/v1/quorate-kv/") ? reply(old) : undefined)).client;
    expect(await kv.put("old", "a")).toBeNull();
    expect(await kv.entry("old")).toMatchObject({ value: "a", modRevision: null });
});

test("getMany returns the values in the order of the keys", async () => {
    const { kv } = connect();
    await Promise.all([kv.set("several/a", 1), kv.set("several/b", Uint8Array.of(255))]);
    const values = await kv.getMany(new Set(["several/b", "several/absent", "several/a"]));
    expect(values).toEqual([Uint8Array.of(255), null, "1"]);
    await expect(kv.getMany("several/a")).rejects.toThrow(TypeError);
    await expect(kv.getMany(Array(10_001).fill("a"))).rejects.toMatchObject({ status: 413 });
});

test.each([true, false])("deletePrefix counts its keys (the servers find them: %s)", async (isFound) => {
    const refusal = problem(409, "refused", { refusal: "needs_names" });
    const { fetch, to } = intercept(({ path }) =>
        !isFound && path.endsWith("/delete_prefix") ? refusal : undefined,
    );
    const { kv } = connect({ fetch });
    const prefix = `doomed/${isFound}/`;
    await Promise.all(Array.from({ length: 2_100 }, (_, n) => kv.set(`${prefix}${n}`, n)));
    expect(await kv.deletePrefix(prefix)).toBe(2_100);
    expect(to("/v1/quorate-kv/list").length === 0).toBe(isFound);
    expect(await all(kv.list(prefix))).toEqual([]);
});
