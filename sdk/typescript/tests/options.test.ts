import { expect, test } from "vitest";
import { connect } from "./support.js";

test("each method refuses an unknown option", async () => {
    const odd = <T extends object>(known?: T) => ({ ...known, odd: 1 }) as T;
    const client = connect();
    const [counter, queue, election] = [client.counter("odd"), client.queue("odd"), client.election("odd")];
    const lock = await client.lock("odd/lock", { ttlMs: 60_000 });
    const lease = await client.lease({ ttlMs: 60_000 });
    const calls: (() => unknown)[] = [
        () => connect(odd({ discover: true })),
        () => counter.read(odd({ read: "lease" as const })),
        () => counter.add(1, odd({ max: 1 })),
        () => counter.watch(odd({ from: 0 })).next(),
        () => client.kv.set("odd", 1, odd({ ifAbsent: true })),
        () => client.register("odd/text").set("", odd({ ttlMs: 1_000 })),
        () => client.counters(odd({ prefix: "odd" })).next(),
        () => client.getCounters(["odd"], odd()),
        () => client.atomic([{ counter: { delete: { name: "odd" } } }], odd()),
        () => client.limit("odd", odd({ rate: 1, perMs: 1_000 })),
        () => client.limit("odd", { rate: 1, perMs: 1_000 }).take(1, odd({ waitMs: 1 })),
        () => election.campaign("", odd({ ttlMs: 60_000 })),
        () => lock.release(odd()),
        () => election.leader(odd()),
        () => election.observe(odd()).next(),
        () => client.longPoll("locks", "leader", { name: "odd" }, odd({ waitMs: 1 })),
        () => client.lease(odd({ ttlMs: 60_000 })),
        () => client.leases.list(odd({ limit: 1 })),
        () => client.leases.show(lease.id, odd({ prefix: "odd" })),
        () => lease.revoke(odd()),
        () => queue.submit("", odd({ priority: 1, unique: "odd" })),
        () => queue.work(() => "", odd({ untilEmpty: true })),
        () => queue.wait(1, odd()),
        () => client.health(odd()),
        () => client.request("GET", "/v1/cluster", odd({ retry: true })),
    ];
    for (const call of calls)
        await expect(Promise.resolve().then(call), String(call)).rejects.toThrow('"odd"');
    expect(await counter.get()).toBe(0n);
});

test("an option of another method is refused, unless it is undefined", async () => {
    const register = connect().register("odd/log");
    await register.append("a", { lease: undefined } as object);
    await expect(async () => register.append("b", { ttlMs: 1_000 } as object)).rejects.toThrow(TypeError);
    expect(await register.get()).toBe("a");
});
