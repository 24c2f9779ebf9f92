// `quorate/testing` leaves nothing behind.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { Client } from "../src/node/index.js";
import { DevCluster } from "../src/node/testing.js";
import { BINARY } from "./cluster.mjs";
import { shared } from "./support.js";

let directory: string;

beforeEach(() => {
    directory = mkdtempSync(join(shared.project, "tmp-"));
    vi.stubEnv("TMPDIR", directory).stubEnv("QUORATE_BIN", BINARY);
});
afterEach(() => void vi.unstubAllEnvs());

/** The test's files, and the processes whose arguments name them. */
async function remains(): Promise<string[]> {
    const pids = readdirSync("/proc").filter(Number);
    const commands = await Promise.all(
        pids.map((pid) => readFile(`/proc/${pid}/cmdline`, "utf8").catch(() => "")),
    );
    return [...readdirSync(directory), ...commands.filter((command) => command.includes(directory))];
}

test("a cluster ignores the user's credentials, and ends with its clients even if its server is dead", async () => {
    vi.stubEnv("QUORATE_CA", join(shared.keys, "ca.pem"));
    const cluster = await DevCluster.start();
    const client = cluster.client({ timeoutMs: 600_000 });
    const counter = (await client.lock("held", { ttlMs: 600_000 })).client.counter("hits");
    expect(await counter.add()).toBe(1n);
    expect(await remains()).toHaveLength(2);
    const working = client.queue("idle").work(() => "");
    const watching = counter.watch().next();
    await expect.poll(() => client.query("jobs", "ring", { queue: "idle" })).toMatchObject({ workers: [{}] });
    await cluster.dev("kill", "S1");
    await Promise.all([cluster.stop(), cluster.stop(), working, watching]);
    expect(await remains()).toEqual([]);
    await expect(counter.add()).rejects.toMatchObject({ code: "closed" });
    await expect(cluster.dev("up")).rejects.toThrow("has stopped");
});

test("a cluster sets the environment while it runs", async () => {
    vi.stubEnv("QUORATE_SERVERS", "127.0.0.1:9").stubEnv("QUORATE_CA", undefined);
    const before = { ...process.env };
    const earlier = new Client();
    const cluster = await DevCluster.start();
    await expect(earlier.counter("sold").set(0)).rejects.toMatchObject({ code: "wrong_cluster" });
    const client = new Client(undefined, { timeoutMs: 60_000 });
    await client.counter("sold").add();
    await client.close();
    expect(await cluster.client().counter("sold").get()).toBe(1n);
    await cluster.stop();
    expect({ ...process.env }).toEqual(before);
});

test("a start that fails says why", async () => {
    await expect(DevCluster.start({ size: 10 })).rejects.toThrow("dev up 10");
    vi.stubEnv("QUORATE_BIN", join(directory, "absent"));
    await expect(DevCluster.start()).rejects.toThrow("QUORATE_BIN");
    expect(await remains()).toEqual([]);
});

test.each([
    ["forgets to stop it", "await DevCluster.start()", [0, null]],
    [
        "is killed with its group",
        "await DevCluster.start(); process.kill(-process.pid, 9)",
        [null, "SIGKILL"],
    ],
    ["is killed during the start", "DevCluster.start(); process.kill(process.pid, 9)", [null, "SIGKILL"]],
])("a cluster ends if the runner %s", async (_, code, status) => {
    const program = `import { DevCluster } from "quorate/testing"; ${code}`;
    const runner = spawn(process.execPath, ["--input-type=module", "-e", program], {
        cwd: shared.project,
        detached: true,
    });
    expect(await once(runner, "exit")).toEqual(status);
    await expect.poll(remains, { interval: 200 }).toEqual([]);
});
