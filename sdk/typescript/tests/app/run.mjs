// Runs program.mjs, or a bundle of it, with a token and a proxy that it must not use: run.mjs COMMAND…

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { promisify } from "node:util";
import { DevCluster } from "quorate/testing";

const used = new globalThis.AbortController();
const proxy = createServer(() => used.abort("the client has used the proxy")).unref();
await once(proxy.listen(0, "127.0.0.1"), "listening");
const url = `http://127.0.0.1:${proxy.address().port}`;
const proxies = {
    HTTP_PROXY: url,
    HTTPS_PROXY: url,
    http_proxy: url,
    https_proxy: url,
    NODE_USE_ENV_PROXY: "1",
};
const quiet = { DENO_NO_UPDATE_CHECK: "1", DO_NOT_TRACK: "1" };
writeFileSync("token", "secret");

for (const tls of [false, true]) {
    const cluster = await DevCluster.start({ tls });
    const env = { PATH: process.env.PATH, HOME: process.cwd(), ...proxies, ...quiet, ...cluster.environment };
    env.QUORATE_TOKEN_FILE ||= "token";
    env.QUORATE_SERVERS = env.QUORATE_SERVERS.replace("127.0.0.1", "localhost");
    const { stdout } = await promisify(execFile)(process.argv[2], process.argv.slice(3), {
        env,
        signal: used.signal,
        timeout: 120_000,
    });
    assert.equal(stdout, "1n\n");
    await cluster.stop();
}
