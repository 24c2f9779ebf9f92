// The programs that tests run.

import { execFile } from "node:child_process";
import { join, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

export const PACKAGE = fileURLToPath(new URL("..", import.meta.url));
export const BINARY = resolve(process.env.QUORATE_BIN ?? join(PACKAGE, "../../target/debug/quorate"));

/** Runs a program with only these variables, and returns what it prints. */
export async function run(program, args, env = {}, cwd = "/") {
    const options = { env: { PATH: process.env.PATH, ...env }, cwd, timeout: 300_000 };
    try {
        return await promisify(execFile)(program, args, options);
    } catch (error) {
        throw new Error(`${error.message}${error.stdout}`, { cause: error });
    }
}

export function tsc(...args) {
    return run(process.execPath, [join(PACKAGE, "node_modules/typescript/bin/tsc"), ...args]);
}
