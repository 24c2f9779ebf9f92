// Three secured `quorate node`s without a witness, in a temporary directory.

import { type ChildProcess, execFileSync, spawn, spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { BINARY, FIRST_PORT } from "./cluster";

const NAMES = ["db1", "db2", "db3"];
export const PORT_FLAGS = ["--port", "--peer-port", "--lfd-port", "--gfd-port", "--rm-port"];

let created = 0;

export class Nodes {
    readonly dir = mkdtempSync(join(tmpdir(), "quorate-"));
    /** Below the ports of the `dev` clusters. The killed nodes of the last test may still hold theirs. */
    private readonly firstPort = FIRST_PORT - 100 + 30 * (created++ % 2);
    private readonly running = new Map<string, ChildProcess>();
    // A busy machine must not cause an election.
    private readonly options = { cwd: this.dir, env: { HOME: this.dir, QUORATE_ELECTION_TIMEOUT: "400ms" } };

    start(): void {
        const flags = (name: string) => [
            ...["--name", name, "--data", name, "--host", "127.0.0.1"],
            ...PORT_FLAGS.map((flag, index) => `${flag}=${this.port(name) + index}`),
        ];
        execFileSync(BINARY, ["node", "init", ...flags("db1")], { ...this.options, stdio: "pipe" });
        const joining = [
            "--join",
            `127.0.0.1:${this.port("db1") + 1}`,
            "--token-file",
            "db1/node/join.token",
        ];
        for (const name of NAMES) this.launch(name, [...flags(name), ...(name === "db1" ? [] : joining)]);
    }

    /** Starts a node again, with the command that the page advises. */
    powerOn(name: string): void {
        this.launch(name, ["--data", join(this.dir, name)]);
    }

    private launch(name: string, flags: string[]): void {
        this.running.set(name, spawn(BINARY, ["node", ...flags], { ...this.options, stdio: "ignore" }));
    }

    get adminToken(): string {
        return readFileSync(join(this.dir, "db1/admin.token"), "utf8").trim();
    }

    url(name: string): string {
        return `https://127.0.0.1:${this.port(name)}`;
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

    private port(name: string): number {
        return this.firstPort + 10 * NAMES.indexOf(name);
    }
}
