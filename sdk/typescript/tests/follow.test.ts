import { expect, test, vi } from "vitest";
import type { KeyChanges } from "../src/index.js";
import { connect, intercept } from "./support.js";

/** It names no cluster, so it can stand between the answers of a real one. */
function refusal(status: number, code: string): Response {
    return Response.json({ code, detail: "from the test", outcome: "not_applied" }, { status });
}

async function next(changes: AsyncGenerator<KeyChanges, void>): Promise<object> {
    return Object.fromEntries((await changes.next()).value ?? []);
}

test("a follower gets long values, and no delete for a change of kind", async () => {
    const client = connect();
    const key = "followed/a";
    const changes = client.kv.follow("followed/");
    expect(await next(changes)).toEqual({});
    await client.limit(key, { rate: 1, perMs: 1_000 }).take(1);
    await client.register(key).set("x".repeat(2_000));
    expect(await next(changes)).toEqual({ [key]: "x".repeat(2_000) });
    await client.transaction({ then: [{ delete: { register: key } }, { set: { counter: key, value: 3 } }] });
    expect(await next(changes)).toEqual({ [key]: "3" });
    await client.kv.set(key, "");
    expect(await next(changes)).toEqual({ [key]: "" });
    await client.register(key).delete();
    expect(await next(changes)).toEqual({ [key]: null });
});

test("a follower sees the counter of a name with both kinds", async () => {
    const client = connect();
    const key = "default";
    await client.kv.set(key, 3);
    const changes = client.kv.follow(key);
    expect(await next(changes)).toEqual({ [key]: "3" });
    await client.register(key).set("");
    await client.counter(key).set(2n ** 63n - 1n);
    expect(await next(changes)).toEqual({ [key]: "9223372036854775807" });
    await client.counter(key).delete();
    expect(await next(changes)).toEqual({ [key]: "" });
    await client.register(key).delete();
    expect(await next(changes)).toEqual({ [key]: null });
    await client.close();
    expect(await changes.next()).toMatchObject({ done: true });
});

test("a follower fails if a retry cannot help, and stops at its signal", async () => {
    const { fetch } = intercept(({ path }) =>
        path.startsWith("/v1/quorate-kv/changes") ? refusal(403, "forbidden") : undefined,
    );
    const refused = connect({ fetch }).kv.follow("unfollowed/");
    await expect(refused.next()).rejects.toMatchObject({ code: "forbidden" });

    const stop = new AbortController();
    const stopped = connect().kv.follow("unfollowed/", { signal: stop.signal });
    await stopped.next();
    const waiting = stopped.next();
    stop.abort(new Error("enough"));
    await expect(waiting).rejects.toThrow("enough");
});

test("a waiting follower ends when it is closed", async () => {
    const changes = connect().kv.follow("closed/");
    await changes.next();
    const waiting = changes.next();
    await changes.return();
    expect(await waiting).toMatchObject({ done: true });
});

test("a mirror is ready at once, and throws once it has failed or is closed", async () => {
    let isForbidden = false;
    const { fetch } = intercept(() => (isForbidden ? refusal(403, "forbidden") : undefined));
    const client = connect();
    await client.kv.set("mirrored/a", 1);
    const [mirror, failing] = [
        await client.kv.mirror("mirrored/"),
        await connect({ fetch }).kv.mirror("mirrored/"),
    ];
    expect(mirror.get("mirrored/a")).toBe("1");
    isForbidden = true;
    await client.kv.delete("mirrored/a");
    await expect.poll(() => mirror.snapshot().size).toBe(0);
    await vi.waitFor(() => expect(() => failing.get("mirrored/a")).toThrow("from the test"), 30_000);
    mirror.close();
    expect(() => mirror.get("mirrored/a")).toThrow("closed");
});

test("a list is in the order of the servers", async () => {
    const client = connect();
    const keys = ["sorted/a", "sorted/\ufffd", "sorted/😀", "sorted/😁"];
    await Promise.all(keys.map((key) => client.kv.set(key, 1)));
    const listed = [];
    for await (const [key] of client.kv.list("sorted/")) listed.push(key);
    expect(listed).toEqual(keys);
    await expect(client.kv.deletePrefix("")).rejects.toThrow("empty prefix");
});
