// Node's connections: responses, sockets and host names.

import dns from "node:dns";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer, type RequestListener } from "node:http";
import { type AddressInfo, createServer as createTcpServer, Socket } from "node:net";
import { join } from "node:path";
import tls from "node:tls";
import { promisify } from "node:util";
import { afterEach, expect, onTestFinished, test, vi } from "vitest";
import { Pool } from "../src/node/fetch.js";
import { lookup } from "../src/node/lookup.js";
import { HANDSHAKES_MIN, Ramp } from "../src/node/ramp.js";
import { ConnectError } from "../src/platform.js";
import { connect, shared } from "./support.js";

afterEach(() => void vi.restoreAllMocks());

async function serve(listener: RequestListener): Promise<string> {
    const server = createServer((request, response) =>
        request.resume().on("end", () => listener(request, response)),
    );
    onTestFinished(() => void server.close().closeAllConnections());
    await once(server.listen(0, "127.0.0.1"), "listening");
    return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

test("a POST follows the hint in a 421", async () => {
    const primary = await serve((_, response) => response.end('"done"'));
    const problem = { code: "not_primary", detail: "", outcome: "not_applied", primary };
    const follower = await serve((_, response) => response.writeHead(421).end(JSON.stringify(problem)));
    expect(await connect({}, follower).request("POST", "/", { body: {} })).toBe("done");
});

test("a redirect is not followed", async () => {
    const paths: unknown[] = [];
    const server = await serve((request, response) => {
        paths.push(request.url);
        response.writeHead(307, { location: "/elsewhere" }).end();
    });
    await expect(connect({ token: "secret" }, server).request("GET", "/")).rejects.toMatchObject({
        code: "not_a_server",
    });
    expect(paths).toEqual(["/"]);
});

test("close ends every socket", async () => {
    const sockets: Socket[] = [];
    const server = await serve((request, response) => {
        sockets.push(request.socket);
        response.end("{}");
    });
    const destroy = vi.spyOn(Socket.prototype, "destroy");
    const client = connect({}, server);
    await Promise.all([1, 2, 3].map(() => client.request("GET", "/")));
    await client.close();
    // Idle sockets would also end later, by themselves.
    expect(new Set(destroy.mock.contexts).size).toBeGreaterThanOrEqual(3);
    await expect.poll(() => sockets.every(({ closed }) => closed)).toBe(true);
});

test("an abort ends the socket, and says whether the request may have left", async () => {
    const sockets: Socket[] = [];
    const server = await serve((request) => sockets.push(request.socket));
    const pool = new Pool({ servers: [] });
    const [early, late] = [new AbortController(), new AbortController()];
    const causes = [early, late].map(({ signal }) =>
        pool.fetch(server, { signal }).catch((error) => error.cause),
    );
    early.abort();
    await expect.poll(() => sockets).toHaveLength(1);
    late.abort();
    expect(await Promise.all(causes)).toEqual([expect.any(ConnectError), undefined]);
    await expect.poll(() => sockets.map(({ closed }) => closed)).toEqual([true]);
});

test("after a timeout, the idle connections to that address are not used", async () => {
    const sockets = new Set<Socket>();
    const server = await serve((request, response) => {
        sockets.add(request.socket);
        response.end();
    });
    const pool = new Pool({ servers: [] });
    const get = async (init = {}) => (await pool.fetch(server, init)).body?.getReader().read();
    await Promise.all([get(), get(), get()]);
    await expect(get({ signal: AbortSignal.abort("timeout") })).rejects.toThrow();
    await get();
    expect(sockets.size).toBe(4);
});

test("a burst begins only a few TLS handshakes, and the waiting requests are not sent", async () => {
    const sockets: Socket[] = [];
    const silent = createTcpServer((socket) => sockets.push(socket.on("error", () => {}).resume()));
    onTestFinished(() => void silent.close());
    await once(silent.listen(0, "127.0.0.1"), "listening");
    const url = `https://127.0.0.1:${(silent.address() as AddressInfo).port}`;
    const [pool, handshakes] = [new Pool({ servers: [] }), vi.spyOn(tls, "connect")];
    // The second burst shows that the first has left nothing behind.
    for (const bursts of [1, 2]) {
        const stop = new AbortController();
        const causes = Array.from({ length: 100 }, () =>
            pool.fetch(url, { signal: stop.signal }).catch((error) => error.cause),
        );
        await expect.poll(() => sockets.length).toBeGreaterThanOrEqual(bursts * HANDSHAKES_MIN);
        stop.abort();
        expect(await Promise.all(causes)).toEqual(Array(100).fill(expect.any(ConnectError)));
        expect(handshakes).toHaveBeenCalledTimes(bursts * HANDSHAKES_MIN);
    }
});

test("a long wait for a connection ends as busy once the server answers another request", async () => {
    const [ramp, now] = [new Ramp(), vi.spyOn(performance, "now").mockReturnValue(0)];
    for (let count = 0; count < HANDSHAKES_MIN; count++) await ramp.enter(undefined);
    const early = ramp.enter(undefined);
    now.mockReturnValue(900);
    const late = ramp.enter(undefined);
    ramp.noteAnswer();
    ramp.leave();
    expect([await early, await late]).toEqual(["busy", "admitted"]);
});

test("requests that keep their TLS connections do not hold up further ones", async () => {
    const ca = readFileSync(join(shared.keys, "ca.pem"), "utf8");
    const client = connect({ ca, tokenFile: join(shared.keys, "admin.token") }, shared.secured);
    const counter = client.counter("ramp");
    const { revision } = await counter.read();
    const watches = Array.from({ length: 5 * HANDSHAKES_MIN }, () => counter.watch({ from: revision }));
    const changes = Promise.all(watches.map((watch) => watch.next()));
    await counter.add();
    expect((await changes).map(({ value }) => value?.value)).toEqual(watches.map(() => 1n));
});

test("a slow lookup outlives its call, and its answer serves until there is a new one", async () => {
    const server = await serve((_, response) => response.end("1"));
    const waiting: ((error: Error | null, found?: object[]) => void)[] = [];
    vi.spyOn(dns, "lookup").mockImplementation((...args: unknown[]) => void waiting.push(args[2] as never));
    const get = (timeoutMs?: number) =>
        connect({}, server.replace("127.0.0.1", "slow.invalid")).request("GET", "/", { timeoutMs });
    await expect(get(50)).rejects.toThrow();
    const patient = get();
    await expect.poll(() => waiting).toHaveLength(1);
    waiting.pop()!(null, [{ address: "127.0.0.1", family: 4 }]);
    expect([await patient, await get(), await get()]).toEqual([1, 1, 1]);
    expect(waiting).toHaveLength(1);
    waiting.pop()!(new Error("the name server is down"));
    expect(await get()).toBe(1);

    const address = () => promisify(lookup)("slow.invalid", {});
    await address();
    waiting.pop()!(null, [{ address: "127.0.0.2", family: 4 }]);
    expect(await address()).toBe("127.0.0.2");
});
