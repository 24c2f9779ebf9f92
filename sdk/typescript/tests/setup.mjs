// Starts the clusters that all tests share, and builds the package into a project of its own.

import { cpSync, mkdtempSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { DevCluster } from "../src/node/testing.ts";
import { BINARY, PACKAGE, run } from "./cluster.mjs";

export default async function setup({ provide }) {
    const project = mkdtempSync(join(tmpdir(), "quorate-project-"));
    const installed = join(project, "node_modules/quorate");
    cpSync(join(PACKAGE, "package.json"), join(installed, "package.json"));
    symlinkSync(join(PACKAGE, "node_modules/smol-toml"), join(project, "node_modules/smol-toml"));
    // A busy machine must not cause an election.
    Object.assign(process.env, { QUORATE_BIN: BINARY, QUORATE_ELECTION_TIMEOUT: "1s" });
    const results = await Promise.allSettled([
        DevCluster.start({ size: 3 }),
        DevCluster.start({ tls: true }),
        run(process.execPath, [join(PACKAGE, "scripts/build.mjs"), join(installed, "dist")]),
    ]);
    const [plain, secured] = results.map(({ value }) => value);
    const stop = async () => {
        await Promise.all([plain?.stop(), secured?.stop()]);
        rmSync(project, { recursive: true });
    };
    const failure = results.find(({ status }) => status === "rejected");
    if (failure) {
        await stop();
        throw failure.reason;
    }
    const keys = dirname(secured.environment.QUORATE_CA);
    provide("shared", { project, plain: plain.servers[0], secured: secured.servers[0], keys });
    return stop;
}
