// Starts the clusters that all tests share, and builds the package into a project of its own.

import { cpSync, mkdtempSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { PACKAGE, run, startCluster } from "./cluster.mjs";

export default async function setup({ provide }) {
    const project = mkdtempSync(join(tmpdir(), "quorate-project-"));
    const installed = join(project, "node_modules/quorate");
    cpSync(join(PACKAGE, "package.json"), join(installed, "package.json"));
    symlinkSync(join(PACKAGE, "node_modules/smol-toml"), join(project, "node_modules/smol-toml"));
    const results = await Promise.allSettled([
        startCluster(27_000),
        startCluster(27_300, "1", "--tls"),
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
    provide("shared", { project, plain: plain.url, secured: secured.url, keys: secured.keys });
    return stop;
}
