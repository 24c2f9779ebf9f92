// Uses the cluster of the environment, and exits by itself. Bundlers and runtimes take it as their input.

import assert from "node:assert/strict";
import { rootCertificates } from "node:tls";
import { Client, RefusedError } from "quorate";

async function main() {
    const client = new Client(undefined, { timeoutMs: 60_000 });
    const lock = await client.lock("program");
    const counter = lock.client.counter("runs");
    const change = counter.watch({ from: (await counter.read()).revision }).next();
    assert.equal(await counter.add(), (await change).value.value);
    await assert.rejects(counter.add(1, { max: 0 }), RefusedError);
    await client.close();
    const stranger = new Client(undefined, { ca: rootCertificates[0], timeoutMs: 60_000 });
    await assert.rejects(stranger.counter("runs").get(), { code: "untrusted" });
    console.log(await new Client(undefined, { timeoutMs: 60_000 }).counter("runs").get());
}

void main();
