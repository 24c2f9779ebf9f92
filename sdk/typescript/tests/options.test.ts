import { afterEach, expect, test, vi } from "vitest";
import { platform } from "../src/platform.js";
import { connect } from "./support.js";

afterEach(() => void vi.restoreAllMocks());

test("each method warns of an unknown option, and goes on", async () => {
    const warn = vi.spyOn(platform, "warn").mockReturnValue();
    let count = 0;
    const odd = <T extends object>(known?: T) => ({ ...known, [`odd${count++}`]: 1 }) as T;
    const client = connect(odd({ discover: true }));
    const [counter, queue, election] = [client.counter("odd"), client.queue("odd"), client.election("odd")];
    const { revision } = await counter.read(odd({ read: "lease" as const }));
    await counter.add(1, odd({ max: 1 }));
    await counter.watch(odd({ from: revision })).next();
    await client.register("odd/text").set("", odd({ ttlMs: 1_000 }));
    await client.counters(odd({ prefix: "odd" })).next();
    await client.getCounters(["odd"], odd());
    await client.atomic([{ counter: { delete: { name: "odd" } } }], odd());
    await client.limit("odd", odd({ rate: 1, perMs: 1_000 })).take(1, odd({ waitMs: 1 }));
    await (await election.campaign("", odd({ ttlMs: 60_000 }))).release(odd());
    await election.leader(odd());
    await election.observe(odd()).next();
    await client.longPoll("locks", "leader", { name: "odd" }, odd({ waitMs: 1 }));
    const lease = await client.lease(odd({ ttlMs: 60_000 }));
    await client.leases.list(odd({ limit: 1 }));
    await client.leases.show(lease.id, odd({ prefix: "odd" }));
    await lease.revoke(odd());
    const id = await queue.submit("", odd({ priority: 1, unique: "odd" }));
    await queue.work(() => "", odd({ untilEmpty: true }));
    await queue.wait(id, odd());
    await client.health(odd());
    await client.request("GET", "/v1/cluster", odd({ retry: true }));
    expect(warn.mock.calls).toEqual(
        Array.from({ length: count }, (_, n) => [expect.stringContaining(`"odd${n}"`)]),
    );
});

test("an option of another method gets one warning, however often it is used", async () => {
    const warn = vi.spyOn(platform, "warn").mockReturnValue();
    const register = connect().register("odd/log");
    for (const text of "ab") await register.append(text, { ttlMs: 1_000, lease: undefined } as object);
    expect(warn.mock.calls).toEqual([[expect.stringContaining("ttlMs")]]);
});
