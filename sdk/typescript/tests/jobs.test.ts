import { expect, test } from "vitest";
import type { BatchCommand, Job, Queue } from "../src/index.js";
import { aborted, add, connect, hang, intercept } from "./support.js";

const LONG = { leaseMs: 60_000 };

test("workers join a busy queue, and keep the order of each key", async () => {
    const queue = connect().queue("ordered");
    for (let number = 0; number < 12; number++) await queue.submit(`${number}`, { key: `${number % 3}` });
    const done: number[][] = [[], [], []];
    const stop = new AbortController();
    const worker = () =>
        queue.work(
            (job) => {
                done[Number(job.key)]?.push(Number(job.payload));
                if (done.flat().length === 12) stop.abort();
            },
            { ...LONG, signal: stop.signal },
        );
    await Promise.all([worker(), worker(), worker()]);
    expect(done).toEqual([0, 1, 2].map((key) => [key, key + 3, key + 6, key + 9]));
});

test("a failed attempt leaves its progress to the next one", async () => {
    const queue = connect().queue("progress");
    const id = await queue.submit("", { backoffMs: 1 });
    await queue.work(
        (job) => {
            job.progress("€".repeat(42));
            if (job.attempt === 1) throw new Error("😀".repeat(1_000));
            return job.lastProgress ?? "none";
        },
        { ...LONG, untilEmpty: true },
    );
    expect(await queue.job(id)).toMatchObject({ state: "done", attempts: 2, result: "€".repeat(42) });
});

async function expectNotStored(queue: Queue, id: number): Promise<void> {
    for (const job of [await queue.job(id), await queue.wait(id)]) {
        expect(job.state).toBe("done");
        expect(() => job.result).toThrow(expect.objectContaining({ refusal: "result_not_stored" }) as Error);
    }
}

test("a result is read exactly or not at all, and never fails its job", async () => {
    const queue = connect().queue("unfit");
    const cycle: unknown[] = [];
    cycle.push(cycle);
    const cases: [unknown, string?][] = [
        ["\0".repeat(65_536), "\0".repeat(65_536)],
        ["\ufeff\ufffd", "\ufeff\ufffd"],
        [Uint8Array.of(97), "a"],
        [{ sent: 1n }, '{"sent":1}'],
        ["x".repeat(65_537)],
        [`x${"😀".repeat(20_000)}`],
        ["\ud800"],
        [Uint8Array.of(97, 0xff)],
        [Uint8Array.of(0xff).buffer],
        [cycle],
        [Symbol()],
    ];
    const ids = await Promise.all(cases.map((_, at) => queue.submit(`${at}`, { attempts: 1 })));
    await queue.work((job) => cases[Number(job.payload)]?.[0] as string, { ...LONG, untilEmpty: true });
    for (const [at, id] of ids.entries()) {
        const result = cases[at]?.[1];
        if (result === undefined) await expectNotStored(queue, id);
        else expect(await queue.job(id)).toMatchObject({ state: "done", result });
    }
});

test("a result that a proxy refuses is not stored", async () => {
    const proxy = intercept(({ body }) =>
        body?.length > 1_000 ? new Response("", { status: 413 }) : undefined,
    );
    const queue = connect({ fetch: proxy.fetch }).queue("proxied");
    const id = await queue.submit("", { attempts: 1 });
    await queue.work(() => "x".repeat(2_000), { ...LONG, untilEmpty: true });
    await expectNotStored(queue, id);
});

test("a cancelled job aborts its handler, whose result does not count", async () => {
    const queue = connect().queue("cancelled");
    const id = await queue.submit("");
    await queue.work(
        async (job) => {
            await queue.cancel(job.id);
            await aborted(job.signal);
            return "late";
        },
        { ...LONG, untilEmpty: true },
    );
    expect(await queue.job(id)).toMatchObject({ state: "cancelled", result: null });
    await queue.retry(id);
    expect((await queue.job(id)).state).toBe("ready");
});

test("a worker that is cut off stops its job by its own timer, and later continues", async () => {
    let isCutOff = false;
    let runs = 0;
    const { fetch } = intercept((request) => (isCutOff ? hang(request) : undefined));
    const queue = connect({ fetch }).queue("cut");
    const id = await queue.submit("", { backoffMs: 1, attempts: 100 });
    await queue.work(
        async (job) => {
            if (++runs > 1) return "again";
            isCutOff = true;
            await aborted(job.signal);
            isCutOff = false;
            return "stale";
        },
        { leaseMs: 2_000, untilEmpty: true },
    );
    expect((await queue.job(id)).result).toBe("again");
});

test("close returns the current job to its queue", async () => {
    const client = connect();
    const id = await client.queue("closed").submit("");
    await client.queue("closed").work(async (job) => {
        void client.close();
        await aborted(job.signal);
    }, LONG);
    const queue = connect().queue("closed");
    await expect.poll(async () => (await queue.job(id)).state).toBe("ready");
});

test("a worker that the cluster refuses fails", async () => {
    const working = connect()
        .queue("refused")
        .work(() => {}, { leaseMs: 1 });
    await expect(working).rejects.toMatchObject({ refusal: "bad_lease" });
});

test("attached commands count once, through failed attempts and a lost session", async () => {
    let losses = 1;
    const { fetch: lossy } = intercept(undefined, async (url, init) => {
        const response = await fetch(url, init);
        if (!url.endsWith("/v1/batch") || !response.ok || losses-- <= 0) return response;
        return Response.json({ code: "session_expired", detail: "" }, { status: 410 });
    });
    const client = connect({ fetch: lossy });
    const id = await client.queue("attached").submit("", { backoffMs: 1 });
    const problems: unknown[] = [];
    await client.queue("attached").work(
        (job) => {
            job.onComplete(add("attached"));
            if (job.attempt === 1) throw new Error("not yet");
        },
        { ...LONG, untilEmpty: true, onError: ({ code }) => problems.push(code) },
    );
    expect(problems).toEqual(["session_expired"]);
    expect(await client.queue("attached").job(id)).toMatchObject({ state: "done", attempts: 2 });
    expect(await client.counter("attached").get()).toBe(1n);
});

test.each<[string, (job: Job) => BatchCommand[]]>([
    ["refused", () => [{ "quorate-keys": { minus: { counter: "unattached", amount: 5, min: 0 } } }]],
    ["already_done", ({ id }) => [{ jobs: { cancel: { id } } }]],
    ["malformed", () => [{ counter: { add: { amount: "many" } } }]],
    ["unknown", () => [{ absent: { add: {} } }]],
    ["too_many", () => Array<BatchCommand>(1_024).fill(add("unattached"))],
])("attached commands fail the attempt: %s", async (name, commands) => {
    const client = connect();
    const queue = client.queue(`unattached-${name}`);
    const id = await queue.submit("", { attempts: 1 });
    await queue.work((job) => job.onComplete(add("unattached"), ...commands(job)), {
        ...LONG,
        untilEmpty: true,
    });
    expect(await queue.job(id)).toMatchObject({ state: "dead", error: expect.stringMatching(/./) });
    expect(await client.counter("unattached").get()).toBe(0n);
});

test("a job's token is a fence until the job ends", async () => {
    const client = connect();
    await client.queue("fence").submit("");
    let ended!: Job;
    const write = (job: Job) => client.fenced(job.fence!).counter("job-fence").add();
    await client
        .queue("fence")
        .work(async (job) => void (await write((ended = job))), { ...LONG, untilEmpty: true });
    await expect(write(ended)).rejects.toMatchObject({ refusal: "fenced" });
    expect(await client.counter("job-fence").get()).toBe(1n);
    expect(() => ended.onComplete(add("job-fence"))).toThrow("has ended");
});

test.each([0, 1])(
    "a worker whose lock is lost completes nothing, with %d attached commands",
    async (count) => {
        const [client, name] = [connect(), `fenced-${count}`];
        const lock = await client.lock(name, { ttlMs: 600_000 });
        const id = await client.queue(name).submit("");
        const working = lock.client.queue(name).work(async (job) => {
            if (count > 0) job.onComplete(add(name));
            await lock.release();
        }, LONG);
        await expect(working).rejects.toMatchObject({ refusal: "fenced" });
        expect((await client.queue(name).job(id)).state).not.toBe("done");
        expect(await client.counter(name).get()).toBe(0n);
    },
);

test("submitters of one unique key make one job, until the key expires", async () => {
    const queue = connect().queue("unique");
    const ids = await Promise.all([1, 2, 3].map(() => queue.submit("", { unique: "report" })));
    expect(new Set(ids).size).toBe(1);
    const brief = () => queue.submit("", { unique: "brief", uniqueForMs: 1 });
    const first = await brief();
    await expect.poll(brief).toBeGreaterThan(first);
    await expect(queue.submit("", { uniqueForMs: 1 })).rejects.toThrow(TypeError);
});

test("a paused queue starts no job until it is resumed", async () => {
    const { fetch, to } = intercept();
    const queue = connect({ fetch }).queue("paused");
    await queue.pause();
    const id = await queue.submit("");
    const working = queue.work(() => {}, { ...LONG, untilEmpty: true });
    // The worker asks this after a claim that has found nothing.
    await expect.poll(() => to("/v1/jobs/queues")).not.toEqual([]);
    expect((await queue.job(id)).state).toBe("ready");
    await queue.resume();
    await working;
    expect((await queue.job(id)).state).toBe("done");
});
