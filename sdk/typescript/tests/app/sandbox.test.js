// What Jest's sandbox could break. It also runs with jsdom.

jest.useFakeTimers();
jest.setTimeout(300_000);

const { Client, NotAppliedError } = require("quorate");
const { DevCluster } = require("quorate/testing");

let cluster;
beforeAll(async () => (cluster = await DevCluster.start({ tls: true })));
afterAll(() => cluster.stop());

test("a lock outlasts an hour of fake time", async () => {
    const lock = await cluster.client().lock("report", { ttlMs: 600_000 });
    await jest.advanceTimersByTimeAsync(3_600_000);
    await lock.client.register("report").set("done");
    expect(lock.remainingMs).toBeGreaterThan(0);
});

test("a worker and a watch run, and their objects belong to the sandbox", async () => {
    const client = cluster.client();
    expect(client).toBeInstanceOf(Client);
    const mails = client.queue("mails");
    await mails.submit("ada");
    await mails.work(async (job) => String(await client.counter(job.payload).add()), { untilEmpty: true });
    const { value } = await client.watch("counter", { topics: ["ada"], from: 0 }).next();
    expect(value.data).toStrictEqual({ ...value.data, value: 1 });
});

test("the errors of Node's sockets keep their meaning", async () => {
    await expect(cluster.client({ ca: undefined }).counter("hits").get()).rejects.toMatchObject({
        code: "untrusted",
    });
    const client = cluster.client();
    await cluster.dev("kill", "S1");
    await expect(client.request("POST", "/", { timeoutMs: 300 })).rejects.toThrow(NotAppliedError);
});
