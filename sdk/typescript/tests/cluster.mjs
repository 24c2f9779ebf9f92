// Real `quorate dev` clusters in temporary directories.

import { execFile } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

export const PACKAGE = fileURLToPath(new URL("..", import.meta.url));
export const BINARY = resolve(process.env.QUORATE_BIN ?? join(PACKAGE, "../../target/debug/quorate"));

/** Runs a program with only these variables, and returns what it prints. */
export async function run(program, args, env = {}, cwd = "/") {
    const options = { env: { PATH: process.env.PATH, ...env }, cwd, timeout: 100_000 };
    try {
        return await promisify(execFile)(program, args, options);
    } catch (error) {
        throw new Error(`${error.message}${error.stdout}`, { cause: error });
    }
}

export function tsc(...args) {
    return run(process.execPath, [join(PACKAGE, "node_modules/typescript/bin/tsc"), ...args]);
}

/** Runs `quorate dev up --bare ARGS…` on the first free ports from `firstPort`. */
export async function startCluster(firstPort, ...args) {
    const dir = mkdtempSync(join(tmpdir(), "quorate-typescript-"));
    // A busy machine must not cause an election.
    const env = { HOME: dir, QUORATE_DIR: join(dir, "cluster"), QUORATE_ELECTION_TIMEOUT: "1s" };
    const stop = async () => {
        await run(BINARY, ["dev", "down", "--clean"], env);
        rmSync(dir, { recursive: true, force: true });
    };
    for (let port = firstPort; ; port += 10) {
        try {
            await run(BINARY, ["dev", "up", ...args, "--bare", "--base-port", String(port)], env);
            const url = `${args.includes("--tls") ? "https" : "http"}://127.0.0.1:${port + 1}`;
            return { url, keys: join(dir, "cluster/keys"), stop };
        } catch (error) {
            if (port < firstPort + 90 && String(error).includes("is in use")) continue;
            await stop();
            throw error;
        }
    }
}
