import { expect, test } from "vitest";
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
        path.startsWith("/v1/watch") ? refusal(403, "forbidden") : undefined,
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
