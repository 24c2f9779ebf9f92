import { expect, test } from "vitest";
import { aborted, connect, hang, intercept } from "./support.js";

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
            job.progress("€".repeat(50));
            if (job.attempt === 1) throw new Error("😀".repeat(1_000));
            return job.lastProgress ?? "none";
        },
        { ...LONG, untilEmpty: true },
    );
    expect(await queue.job(id)).toMatchObject({ state: "done", attempts: 2, result: "€".repeat(42) });
});

test("a result that cannot be stored fails the attempt", async () => {
    const queue = connect().queue("unfit");
    const results = ["x".repeat(100_000), "\ud800", {} as string];
    const ids = await Promise.all(results.map((_, at) => queue.submit(`${at}`, { attempts: 1 })));
    await queue.work((job) => results[Number(job.payload)], { ...LONG, untilEmpty: true });
    for (const id of ids) expect((await queue.job(id)).state).toBe("dead");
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
