const { once } = require("node:events");
const { DevCluster } = require("quorate/testing");
const { shop } = require("./shop");

jest.setTimeout(300_000);

test("Express sells each seat once, also through a restart", async () => {
    const cluster = await DevCluster.start();
    const server = shop(cluster.client({ timeoutMs: 120_000 })).listen(0, "127.0.0.1");
    try {
        await once(server, "listening");
        const buy = () => fetch(`http://127.0.0.1:${server.address().port}/shows/hamlet`, { method: "POST" });
        expect(await (await buy()).json()).toEqual({ seat: 1 });
        await cluster.dev("kill", "S1");
        const responses = Promise.all(Array.from({ length: 30 }, buy));
        await cluster.dev("start", "S1");
        const statuses = (await responses).map(({ status }) => status).sort();
        expect(statuses).toEqual([...Array(9).fill(200), ...Array(21).fill(409)]);
    } finally {
        server.close().closeAllConnections();
        await cluster.stop();
    }
});
