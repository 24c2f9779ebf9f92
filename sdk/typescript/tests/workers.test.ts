// What is special to workers and pipelines in JavaScript. tests/it/clients has the rules of all clients.

import { join } from "node:path";
import { build } from "esbuild";
import { expect, test, vi } from "vitest";
import { Client } from "../src/node/index.js";
import { run } from "./cluster.mjs";
import { aborted, connect, intercept, shared } from "./support.js";

test("the default lease outlasts a blocked event loop, and payloads are JSON", async () => {
    const client = connect();
    const queue = client.queue("defaults");
    const id = await queue.submit({ total: 2n ** 60n });
    await queue.work(
        async (job) => {
            type Ring = { now_ms: number; workers: { until_ms: number }[] };
            const { now_ms, workers } = await client.query<Ring>("jobs", "ring", { queue: "defaults" });
            return {
                ...job.json<object>(),
                isLong: workers.every(({ until_ms }) => until_ms - now_ms > 10_000),
            };
        },
        { untilEmpty: true },
    );
    expect((await queue.job(id)).result).toBe('{"total":1152921504606846976,"isLong":true}');
    await expect(queue.submit(undefined)).rejects.toThrow(TypeError);
});

test("handlers that together block for longer than the lease each run once", async () => {
    const queue = connect().queue("blocking");
    await Promise.all(Array.from({ length: 14 }, () => queue.submit("")));
    let calls = 0;
    const block = () => void (calls++, Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 500));
    await queue.work(block, { concurrency: 14, leaseMs: 6_000, untilEmpty: true });
    expect(calls).toBe(14);
});

test("a stopping worker repeats a report that has timed out", async () => {
    let isDown = false;
    const queue = connect({
        timeoutMs: 3_000,
        fetch: (url, init) => (isDown ? Promise.reject(new Error("down")) : fetch(url, init)),
    }).queue("stopping");
    const id = await connect().queue("stopping").submit("");
    const stop = new AbortController();
    const handler = () => {
        isDown = true;
        stop.abort();
    };
    const onError = () => void (isDown = false);
    await queue.work(handler, { leaseMs: 600_000, signal: stop.signal, onError });
    expect((await connect().queue("stopping").job(id)).state).toBe("done");
});

/**
 * Runs a worker of the built package, whose handlers wait for each other, and then block together. On a busy
 * machine, the thread needs seconds to start and to connect, so the lease is long.
 */
function blockingWorker(load: string, queue: string, jobs: number, blockMs: number, options = "") {
    const program = `(async () => {
        const queue = new (${load}).Client("${shared.secured}", { timeoutMs: 60_000 }).queue("${queue}");
        for (let n = 0; n < ${jobs}; n++) await queue.submit("", { attempts: 1 });
        let begin, calls = 0, aborted = 0;
        const together = new Promise((resolve) => (begin = resolve));
        const handler = async (job) => {
            job.signal.throwIfAborted();
            if (++calls === ${jobs}) begin();
            await together;
            Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ${blockMs});
            await queue.job(job.id);
            aborted += job.signal.aborted;
        };
        await queue.work(handler, { concurrency: ${jobs}, leaseMs: 20_000, untilEmpty: true, ${options} });
        console.log(calls, aborted);
    })()`;
    const env = {
        QUORATE_CA: join(shared.keys, "ca.pem"),
        QUORATE_TOKEN_FILE: join(shared.keys, "admin.token"),
    };
    return run(process.execPath, ["-e", program], env, shared.project);
}

test.concurrent.for([
    ["import", 'await import("quorate")'],
    ["require", 'require("quorate")'],
] as const)(
    "handlers that wait, and then block beyond the lease, keep their jobs: %s",
    async ([name, load]) => {
        expect(await blockingWorker(load, `standing-in-${name}`, 5, 5_000)).toEqual({
            stdout: "5 0\n",
            stderr: "",
        });
    },
);

test.concurrent("a thread that needs half of the lease to start still keeps the jobs", async () => {
    const load = `(() => {
        const threads = require("node:worker_threads");
        const delay = "Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10_000);";
        threads.Worker = class extends threads.Worker {
            constructor(source, options) { super(delay + source, options); }
        };
        return require("quorate");
    })()`;
    expect(await blockingWorker(load, "slow-thread", 5, 5_000)).toEqual({ stdout: "5 0\n", stderr: "" });
});

test.concurrent("a bundle of the package keeps the jobs of blocking handlers too", async () => {
    const outfile = join(shared.project, "bundles/quorate.cjs");
    const stdin = { contents: 'export * from "quorate";', resolveDir: shared.project };
    await build({ stdin, outfile, bundle: true, platform: "node", format: "cjs" });
    expect(await blockingWorker(`require(${JSON.stringify(outfile)})`, "bundled", 5, 5_000)).toEqual({
        stdout: "5 0\n",
        stderr: "",
    });
});

test.concurrent("handlers that together block beyond their time limit do not cost the lease", async () => {
    const { stderr } = await blockingWorker('require("quorate")', "limited", 5, 5_000, "jobTimeoutMs: 9_000");
    expect(stderr).not.toContain("has missed its lease");
});

test.concurrent(
    "a worker that is blocked for longer than one lease for each place loses its jobs",
    async () => {
        const { stdout, stderr } = await blockingWorker(
            'require("quorate")',
            "spinning",
            2,
            12_000,
            "leaseMs: 6_000",
        );
        expect(stderr).toContain("has missed its lease");
        expect(stdout).toMatch(/ [1-9]\n$/);
    },
);

test.concurrent("a blocked worker loses its jobs soon after its lock", async () => {
    const program = `(async () => {
        const client = new (require("quorate").Client)("${shared.plain}", { timeoutMs: 60_000 });
        const id = await client.queue("fenced-block").submit("", { attempts: 1 });
        const lock = await client.lock("fenced-block", { ttlMs: 6_000 });
        const ask = \`fetch("${shared.plain}/v1/jobs/status?id=\${id}").then((it) => it.text()).then(console.log)\`;
        const isRunning = () => require("child_process").execFileSync(process.execPath, ["-e", ask]).includes("running");
        const block = () => {
            const end = Date.now() + 100_000;
            while (isRunning() && Date.now() < end) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1_000);
            console.log(isRunning());
        };
        const work = lock.client.queue("fenced-block").work(block, { concurrency: 100, leaseMs: 6_000 });
        await work.catch((error) => console.log(error.refusal));
    })()`;
    expect((await run(process.execPath, ["-e", program], {}, shared.project)).stdout).toBe("false\nfenced\n");
});

test("handlers that outlast their time limit do not pile up", async () => {
    const client = connect();
    const queue = client.queue("piling");
    await Promise.all(Array.from({ length: 12 }, () => queue.submit("", { attempts: 1 })));
    const release = new AbortController();
    let calls = 0;
    const hang = () => (calls++, aborted(release.signal));
    const work = queue.work(hang, { jobTimeoutMs: 20, untilEmpty: true, onFailure: () => {} });
    const ring = () => client.query<{ workers: { slots: number }[] }>("jobs", "ring", { queue: "piling" });
    await expect.poll(() => calls, { timeout: 60_000 }).toBeGreaterThan(8);
    await expect.poll(async () => (await ring()).workers[0]?.slots, { timeout: 60_000 }).toBe(0);
    expect(calls).toBe(9);
    release.abort();
    await work;
    expect(calls).toBe(12);
});

test("a lost job aborts its signal, and is logged", async () => {
    using warn = vi.spyOn(console, "warn").mockReturnValue();
    const queue = connect().queue("logged");
    const id = await queue.submit("");
    await queue.work((job) => Promise.all([aborted(job.signal), queue.cancel(id)]), { untilEmpty: true });
    expect(warn.mock.calls.flat().join()).toContain(`job ${id} is lost`);
});

test.each(["done", "cancelled", "ready"])(
    "an interrupted attempt keeps its token, and ends up %s",
    async (state) => {
        const client = connect();
        const queue = client.queue(`interrupted-${state}`);
        const id = await queue.submit("", { attempts: 1 });
        const stop = new AbortController();
        const runs: unknown[][] = [];
        await queue.work(
            async (job) => {
                job.completion.counter(queue.name).add(1);
                if (runs.push([job.token, job.lastProgress]) > 1) return;
                {
                    // As in an outage, only the worker's own timer ends.
                    using clock = vi.spyOn(Date, "now");
                    clock.mockReturnValue(Date.now() + 3_600_000);
                    expect(job.signal.aborted).toBe(true);
                }
                job.progress("half");
                if (state === "cancelled") await queue.cancel(id);
                if (state === "ready") stop.abort();
            },
            { leaseMs: 600_000, untilEmpty: true, signal: stop.signal },
        );
        expect((await queue.job(id)).state).toBe(state);
        expect(runs.slice(1)).toEqual(state === "done" ? [[runs[0]?.[0], "half"]] : []);
        expect(await client.counter(queue.name).get()).toBe(BigInt(runs.length - 1));
    },
);

test("stopOn lets the running jobs finish, and then removes its listener", async () => {
    const queue = connect().queue("signals");
    const ids = [await queue.submit(""), await queue.submit(""), await queue.submit("")];
    const listeners = process.listenerCount("SIGUSR2");
    const running: (() => void)[] = [];
    const handler = () =>
        new Promise<void>((finish) => {
            if (running.push(finish) < 2) return;
            process.emit("SIGUSR2");
            running.forEach((each) => each());
        });
    await queue.work(handler, { concurrency: 2, stopOn: ["SIGUSR2"] });
    const jobs = await Promise.all(ids.map((id) => queue.job(id)));
    expect(jobs.map(({ state }) => state)).toEqual(["done", "done", "ready"]);
    expect(process.listenerCount("SIGUSR2")).toBe(listeners);
});

test("stopOn still listens right after a signal, and leaves a later one to the process", async () => {
    const queue = connect().queue("echo");
    const id = await queue.submit("", { attempts: 1 });
    const others = process.listenerCount("SIGUSR2");
    const own = () => process.listenerCount("SIGUSR2") - others;
    const handler = async () => {
        process.emit("SIGUSR2");
        const atFirst = own();
        await expect.poll(own).toBe(0);
        return atFirst;
    };
    await queue.work(handler, { stopOn: ["SIGUSR2"] });
    expect((await queue.job(id)).result).toBe("1");
});

test("a job with attached writes can be logged as JSON", async () => {
    const queue = connect().queue("stringified");
    const id = await queue.submit("", { attempts: 1 });
    await queue.work((job) => (job.completion.counter(queue.name).add(), JSON.stringify(job)), {
        untilEmpty: true,
    });
    expect((await queue.job(id)).state).toBe("done");
});

test("a dead letter keeps the cause of its error", async () => {
    const queue = connect().queue("causes");
    const id = await queue.submit("", { attempts: 1 });
    const fail = () => Promise.reject(new Error("outer", { cause: new TypeError("inner") }));
    await queue.work(fail, { untilEmpty: true, onFailure: () => {} });
    expect((await queue.job(id)).traceback).toMatch(/^Error: outer[^]*Caused by: TypeError: inner/);
});

test.each([{ concurrency: 0 }, { concurrency: 2_049 }, { jobTimeoutMs: 0 }, { stopOn: ["TERM"] }])(
    "%o fails at once",
    async (options) => {
        const work = connect()
            .queue("options")
            .work(() => {}, options);
        await expect(work).rejects.toThrow(Object.keys(options)[0]);
    },
);

test("each call of a pipeline has the result of its usual method", async () => {
    const client = connect();
    const pipeline = client.pipeline();
    const counter = pipeline.counter("piped");
    const register = pipeline.register("piped/text");
    counter.set(5, { ttlMs: 600_000 });
    const added = counter.add(3, { max: 8 });
    counter.minus();
    counter.compareAndSet(7, 9);
    counter.persist();
    register.compareAndSet(null, "a");
    register.set("b");
    register.append("c");
    register.expire(600_000);
    const left = pipeline.limit("piped", { rate: 3, perMs: 600_000 }).take();
    const job = pipeline
        .queue("piped")
        .submit([1], { unique: "u", uniqueWhilePending: true, maxBackoffMs: 9 });
    const again = pipeline.queue("piped").enqueue("", { unique: "u" });
    expect(() => added.value).toThrow("not been applied");
    await pipeline.execute();
    expect([added.value, left.value, again.value]).toEqual([8n, 2, { id: job.value, created: false }]);
    expect([await client.counter("piped").get(), await client.register("piped/text").get()]).toEqual([
        9n,
        "bc",
    ]);
    expect(() => counter.delete()).toThrow("already executed");
});

test.each(["", "a\r\nb: c", "é", "k".repeat(257)])("the idempotency key %j fails at once", async (key) => {
    await expect(
        connect()
            .pipeline()
            .execute({ idempotencyKey: "k" } as never),
    ).rejects.toThrow(TypeError);
    await expect(connect().pipeline({ idempotencyKey: key }).execute()).rejects.toThrow("printable ASCII");
});

test("an endless postponement fails only its attempt", async () => {
    const queue = connect().queue("endless");
    const id = await queue.submit("", { attempts: 1 });
    await queue.work((job) => job.postpone(Infinity), { untilEmpty: true, onFailure: () => {} });
    expect((await queue.job(id)).state).toBe("dead");
});

test.concurrent.for([
    ["closed", undefined],
    ["closed", "key"],
    ["fenced", undefined],
    ["fenced", "key"],
] as const)("a worker that is %s costs no attempt, with the key %s", async ([how, key], { expect }) => {
    await using client = new Client(shared.plain, { timeoutMs: 60_000 });
    await using own = new Client(shared.plain, { timeoutMs: 60_000 });
    const queue = client.queue(`leaving-${how}-${key}`);
    const id = await queue.submit("", { attempts: 1, key });
    const lock = await client.lock(queue.name, { ttlMs: 600_000 });
    const hang = () => new Promise(() => void (how === "closed" ? own.close() : lock.release()));
    await Promise.allSettled([own.fenced(lock.token).queue(queue.name).work(hang, { leaseMs: 12_000 })]);
    await expect.poll(async () => (await queue.job(id)).state).not.toBe("running");
    expect((await queue.job(id)).state).toBe("ready");
});

test.concurrent(
    "with its own fetch, a worker that has blocked beyond its lease takes a longer one",
    async () => {
        const program = `(async () => {
        const queue = new (require("quorate").Client)("${shared.plain}", { timeoutMs: 60_000, fetch }).queue("own");
        const id = await queue.submit("", { attempts: 3 });
        const block = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 6_000);
        await queue.work(block, { concurrency: 4, leaseMs: 4_000, untilEmpty: true });
        console.log((await queue.job(id)).state);
    })()`;
        expect((await run(process.execPath, ["-e", program], {}, shared.project)).stdout).toBe("done\n");
    },
);

test.concurrent.for(["uncaughtException", "unhandledRejection"])(
    "a job uses its attempt if the program closes its client at an %s",
    async (event, { expect }) => {
        await using client = new Client(shared.plain, { timeoutMs: 60_000 });
        const queue = client.queue(event);
        const id = await queue.submit("", { attempts: 1 });
        const program = `const client = new (require("quorate").Client)("${shared.plain}");
        process.once("${event}", () => client.close());
        const crash = (job) => new Promise((end) => ((job.signal.onabort = end), Promise.reject(new Error())));
        client.queue("${event}").work(crash, { leaseMs: 5_000, untilEmpty: true });`;
        await run(process.execPath, ["-e", program], {}, shared.project);
        await expect.poll(async () => (await queue.job(id)).state).not.toBe("running");
        expect((await queue.job(id)).state).toBe("dead");
    },
);

test.concurrent("a worker hides no rejection from Node", async ({ expect }) => {
    const program = `const queue = new (require("quorate").Client)("${shared.plain}", { timeoutMs: 60_000 }).queue("hidden");
    process.once("unhandledRejection", () => {});
    process.on("uncaughtException", ({ message }) => console.log(message));
    const reject = () => ["first", "second"].forEach((text) => Promise.reject(new Error(text)));
    queue.submit("").then(() => queue.work(reject, { untilEmpty: true }));`;
    expect((await run(process.execPath, ["-e", program], {}, shared.project)).stdout).toBe("second\n");
});

test("a completion shares its request with the next take, whose job begins only after it", async () => {
    const { fetch, to } = intercept();
    const queue = connect({ fetch }).queue("chained");
    const ids = [await queue.submit(""), await queue.submit(""), await queue.submit("")];
    const earlier: string[] = [];
    const handler = async ({ id }: { id: number }) => {
        if (id !== ids[0]) earlier.push((await queue.job(ids[ids.indexOf(id) - 1]!)).state);
    };
    await queue.work(handler, { leaseMs: 600_000, untilEmpty: true });
    expect(earlier).toEqual(["done", "done"]);
    const chained = to("/v1/batch").filter(({ body }) => /"complete".*"take"|"take".*"complete"/.test(body));
    expect(chained.length).toBeGreaterThanOrEqual(2);
});
