// Three secured `quorate node`s without a witness, in a temporary directory.

import { type ChildProcess, execFileSync, spawn, spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { BINARY, FIRST_PORT } from "./cluster";

const NAMES = ["db1", "db2", "db3"];
export const PORT_FLAGS = ["--port", "--peer-port", "--lfd-port", "--gfd-port", "--rm-port"];

export class Nodes {
    readonly dir = mkdtempSync(join(tmpdir(), "quorate-"));
    private readonly running = new Map<string, ChildProcess>();
    // A busy machine must not cause an election.
    private readonly options = { cwd: this.dir, env: { HOME: this.dir, QUORATE_ELECTION_TIMEOUT: "400ms" } };

    start(): void {
        const flags = (name: string) => [
            ...["--name", name, "--data", name, "--host", "127.0.0.1"],
            ...PORT_FLAGS.map((flag, index) => `${flag}=${port(name) + index}`),
        ];
        execFileSync(BINARY, ["node", "init", ...flags("db1")], { ...this.options, stdio: "pipe" });
        const joining = ["--join", `127.0.0.1:${port("db1") + 1}`, "--token-file", "db1/node/join.token"];
        for (const name of NAMES) {
            const args = ["node", ...flags(name), ...(name === "db1" ? [] : joining)];
            this.running.set(name, spawn(BINARY, args, { ...this.options, stdio: "ignore" }));
        }
    }

    url(name: string): string {
        return `https://127.0.0.1:${port(name)}`;
    }

    /** Runs `quorate ARGS…` as the owner of a node. */
    on(name: string, ...args: string[]): { stdout: string; stderr: string } {
        return spawnSync(BINARY, [...args, "--data", name], { ...this.options, encoding: "utf8" });
    }

    /** Kills a node and its server. */
    powerOff(name: string): void {
        const node = this.running.get(name);
        this.running.delete(name);
        if (!node?.kill("SIGSTOP")) return;
        const children = readFileSync(`/proc/${node.pid}/task/${node.pid}/children`, "utf8");
        for (const pid of children.match(/\d+/g) ?? []) process.kill(Number(pid), "SIGKILL");
        node.kill("SIGKILL");
    }

    remove(): void {
        for (const name of NAMES) this.powerOff(name);
        rmSync(this.dir, { recursive: true, force: true, maxRetries: 5 });
    }
}

/** Below the ports of the `dev` clusters. */
function port(name: string): number {
    return FIRST_PORT - 100 + 10 * NAMES.indexOf(name);
}
