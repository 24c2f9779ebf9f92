import { expect, onTestFinished, test, vi } from "vitest";
import { platform } from "../src/platform.js";
import { Semaphore } from "../src/semaphore.js";
import { sleep } from "../src/time.js";
import { aborted, connect, problem, reply, stub } from "./support.js";

const LONG = { ttlMs: 600_000 };

async function waiting(name: string, count: number) {
    const client = connect();
    await expect.poll(async () => (await client.query("locks", "show", { name })).waiting).toBe(count);
}

test.each([Infinity, 0])("a lock passes to its waiter, with %d connections for long polls", async (polls) => {
    const { longPolls } = platform;
    platform.longPolls = new Semaphore(polls);
    onTestFinished(() => void (platform.longPolls = longPolls));
    const [client, name] = [connect(), `turn/${polls}`];
    const first = await client.lock(name, LONG);
    for (const waitMs of [0, 50])
        await expect(client.lock(name, { ...LONG, waitMs })).rejects.toMatchObject({ refusal: "locked" });
    await waiting(name, 0);
    const next = client.lock(name, LONG);
    await waiting(name, 1);
    // A waiter must collect its grant only if that comes after more than 250 ms.
    await sleep(300);
    await first.release();
    await using second = await next;
    expect(second.token).toBeGreaterThan(first.token);
    expect([first.signal.aborted, first.remainingMs]).toEqual([false, 0]);
    await expect(first.client.counter(name).add()).rejects.toMatchObject({ refusal: "fenced" });
    expect(await second.client.counter(name).add()).toBe(1n);
});

test("an aborted waiter leaves the queue", async () => {
    const [client, stop] = [connect(), new AbortController()];
    await client.lock("abort", LONG);
    const waiter = client.lock("abort", { ...LONG, signal: stop.signal });
    await waiting("abort", 1);
    stop.abort("enough");
    await expect(waiter).rejects.toBe("enough");
    await waiting("abort", 0);
});

test("readers share a lock, and close releases it", async () => {
    const readers = connect();
    const locks = await Promise.all([1, 2].map(() => readers.lock("shared", { ...LONG, shared: true })));
    const writer = connect().lock("shared", LONG);
    await readers.close();
    expect(locks.map(({ signal }) => signal.aborted)).toEqual([true, true]);
    expect((await writer).remainingMs).toBeGreaterThan(0);
});

test("a forced release aborts the signal", async () => {
    const client = connect();
    const lock = await client.lock("forced", LONG);
    await client.call("locks", "force_release", { name: "forced" });
    await aborted(lock.signal);
    expect(lock.signal.reason.message).toContain("the cluster has ended its grant");
    await expect(lock.release()).rejects.toMatchObject({ refusal: "lock_lost" });
});

test("after a suspend, the lock is lost before any timer has run", async () => {
    const lock = await connect().lock("suspend", LONG);
    const now = vi.spyOn(Date, "now").mockReturnValue(Date.now() + LONG.ttlMs);
    const isLost = lock.signal.aborted;
    now.mockRestore();
    expect([isLost, lock.remainingMs]).toEqual([true, 0]);
    await connect().lock("suspend", LONG);
});

test("an observer sees each leader, and the time without one", async () => {
    const election = connect().election("boss");
    const leaders = election.observe();
    expect((await leaders.next()).value).toBeNull();
    const term = await election.campaign("ada", LONG);
    expect((await leaders.next()).value).toEqual({ value: "ada", token: term.token });
    await term.release();
    expect((await leaders.next()).value).toBeNull();
});

test("a key ends with its lease", async () => {
    const client = connect();
    const [lease, register] = [await client.lease(LONG), client.register("leased")];
    await register.set("here", { lease: lease.id });
    await lease.revoke();
    await expect.poll(() => register.get()).toBeNull();
});

test("a list without a limit has all leases", async () => {
    const client = connect();
    const create = () => client.call<{ lease: number }>("locks", "create_lease", { ttl_ms: 600_000 });
    const created = (await Promise.all(Array.from({ length: 1_001 }, create))).map(({ lease }) => lease);
    const listed = new Set((await client.leases.list()).leases.map(({ lease }) => lease));
    expect(created.filter((lease) => !listed.has(lease))).toEqual([]);
    await Promise.all(created.map((lease) => client.call("locks", "revoke_lease", { lease })));
});

test("another client lists, shows and revokes a lease", async () => {
    const [client, { leases }] = [connect(), connect()];
    const { id: lease } = await client.lease(LONG);
    await client.call("locks", "acquire", { name: "shown", lease });
    await client.register("shown").set("", { lease });
    expect((await leases.list({ after: lease - 1, limit: 1 })).leases).toMatchObject([{ lease }]);
    expect(await leases.show(lease)).toMatchObject({
        locks: [{ name: "shown" }],
        counters: [],
        registers: ["shown"],
    });
    expect([await leases.revoke(lease), await leases.revoke(lease)]).toEqual([true, false]);
    await expect(leases.show(lease)).rejects.toMatchObject({ refusal: "lease_ended" });
});

test("a lease is shown with all pages that the token may read", async () => {
    const { client } = stub(({ path }) => {
        if (/lease_(locks|registers)/.test(path)) return problem(403, "forbidden");
        return reply(path.includes("after=a") ? { names: ["b"], next: null } : { names: ["a"], next: "a" });
    });
    expect(await client.leases.show(1)).toMatchObject({ locks: null, counters: ["a", "b"], registers: null });
});

/** Returns the lease of a lock's holder. */
async function leaseOf(name: string): Promise<number> {
    const { holders } = await connect().query<{ holders: { lease: number }[] }>("locks", "show", { name });
    return holders[0]!.lease;
}

test("the lease of a released lock serves the next lock, but never two at once", async () => {
    vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout"] });
    onTestFinished(() => void vi.useRealTimers());
    const client = connect();
    const first = await client.lock("spare/first", LONG);
    const lease = await leaseOf("spare/first");
    await first.release();
    const [second] = [await client.lock("spare/second", LONG), await client.lock("spare/third", LONG)];
    expect([await leaseOf("spare/second"), (await leaseOf("spare/third")) === lease]).toEqual([lease, false]);
    await first.release();
    await expect(first.client.counter("spare").add()).rejects.toMatchObject({ refusal: "fenced" });
    expect(await second.client.counter("spare").add()).toBe(1n);
});

test("a lock gets a new lease if the spare one has ended, and close revokes spare leases", async () => {
    const client = connect();
    const first = await client.lock("spare/ended", LONG);
    const lease = await leaseOf("spare/ended");
    await first.release();
    await connect().leases.revoke(lease);
    const second = await client.lock("spare/ended", { ...LONG, waitMs: 0 });
    const next = await leaseOf("spare/ended");
    await second.release();
    await client.close();
    expect(await connect().leases.revoke(next)).toBe(false);
});
