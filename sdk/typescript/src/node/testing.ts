// The entry point `quorate/testing`: temporary clusters for tests.

import { type ChildProcessByStdio, execFile, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { existsSync, mkdtempSync, rmSync, statSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import type { Readable, Writable } from "node:stream";
import { text } from "node:stream/consumers";
import { promisify } from "node:util";
import { checkOptions } from "../options.js";
import { Client, type ClientOptions } from "./index.js";
import { testClusters } from "./test-clusters.js";

/** Below the ports that Linux gives to outgoing connections. The peers listen 1,000 higher. */
const BASE_PORTS = { first: 20_000, step: 10, count: 100 };
const STARTS_MAX = 10;
/**
 * Starts the cluster, and prints `up` or the error. Deletes the cluster when its input ends, as that does
 * if the test's process is killed. One process does both, so no server can start after the deletion.
 */
const GUARD = `trap : HUP INT TERM PIPE
    output=$("$0" dev up "$@" 2>&1 </dev/null) && output=up
    printf %s "$output"
    exec >/dev/null
    read -r _
    trap "" HUP INT TERM
    "$0" dev down --clean && rm -rf "$QUORATE_DIR"`;

/** The running clusters, oldest first, and the variables that the first has replaced. */
const running = new Set<DevCluster>();
let replaced: Record<string, string | undefined> = {};

export interface DevClusterOptions {
    /** The number of servers, from 1 to 9. By default, 1. */
    size?: number | undefined;
    /** Whether the cluster is secured. Its clients then have the administrator's token. */
    tls?: boolean | undefined;
    /** With false, detectors and a manager also start, and repair the cluster. */
    bare?: boolean | undefined;
}

/**
 * A cluster of `quorate dev` on free ports. It ends with `stop()`, or with this process. It needs Linux,
 * and the package `quorate-server`, or the program `quorate` in `PATH` or `QUORATE_BIN`.
 *
 * While it runs, its `environment` is set in this process. So `new Client()` and child processes reach it, and
 * not the cluster of your login. An earlier `new Client()` refuses all calls meanwhile.
 */
export class DevCluster {
    readonly #program = findProgram();
    readonly #directory = mkdtempSync(resolve(tmpdir(), "quorate-"));
    readonly #env = { ...process.env, QUORATE_DIR: this.#directory, QUORATE_BIN: this.#program };
    readonly #guard: ChildProcessByStdio<Writable, Readable, null>;
    readonly #clients: Client[] = [];
    readonly #credentials: { ca?: string; tokenFile?: string };
    #servers: readonly string[] = [];
    #stopped: Promise<void> | undefined;

    private constructor(tls: boolean, args: string[]) {
        const keys = join(this.#directory, "keys");
        this.#credentials = tls ? { ca: join(keys, "ca.pem"), tokenFile: join(keys, "admin.token") } : {};
        // In a session of its own, the guard outlives a signal to the test's process group.
        this.#guard = spawn("/bin/sh", ["-c", GUARD, this.#program, ...args], {
            env: this.#env,
            detached: true,
            stdio: ["pipe", "pipe", "ignore"],
        });
    }

    /** Returns a new cluster when it accepts commands. */
    static async start(options: DevClusterOptions = {}): Promise<DevCluster> {
        checkOptions(options, ["size", "tls", "bare"]);
        const { size = 1, tls = false, bare = true } = options;
        const flags = [...(tls ? ["--tls"] : []), ...(bare ? ["--bare"] : [])];
        for (let starts = 1; ; starts++) {
            // Not `Math.random`, which tests may seed alike in all their processes.
            const base = BASE_PORTS.first + BASE_PORTS.step * randomInt(BASE_PORTS.count);
            const cluster = new DevCluster(tls, [String(size), "--base-port", String(base), ...flags]);
            const output = await text(cluster.#guard.stdout);
            cluster.#guard.unref();
            if (output === "up") {
                const url = (port: number) => `${tls ? "https" : "http"}://127.0.0.1:${port}`;
                cluster.#servers = Array.from({ length: size }, (_, n) => url(base + n + 1));
                const names = Object.keys(cluster.environment);
                if (running.size === 0)
                    replaced = Object.fromEntries(names.map((name) => [name, process.env[name]]));
                running.add(cluster);
                testClusters.add(cluster.environment.QUORATE_SERVERS);
                useNewestEnvironment();
                return cluster;
            }
            await cluster.stop();
            if (starts === STARTS_MAX || !output.includes("in use"))
                throw new Error(`\`quorate dev up ${size}\` failed: ${output}`);
        }
    }

    /** The addresses of the servers, from S1 on. */
    get servers(): readonly string[] {
        return this.#servers;
    }

    /** The variables with which `new Client()` and other processes find this cluster. */
    get environment(): Record<"QUORATE_SERVERS" | "QUORATE_CA" | "QUORATE_TOKEN_FILE", string> {
        const { ca = "", tokenFile = "" } = this.#credentials;
        return { QUORATE_SERVERS: this.#servers.join(), QUORATE_CA: ca, QUORATE_TOKEN_FILE: tokenFile };
    }

    /** Returns a new client, which `stop` closes. Its timeout is 30 s, because test machines are often busy. */
    client(options: ClientOptions = {}): Client {
        const { ca, tokenFile } = this.#credentials;
        const defaults = { timeoutMs: 30_000, ca, ...(options.token === undefined && { tokenFile }) };
        const client = withoutUserSettings(() => new Client(this.#servers, { ...defaults, ...options }));
        this.#clients.push(client);
        return client;
    }

    /** Runs a command of `quorate dev`, such as `dev("kill", "S1")`, and returns its output. */
    async dev(...args: string[]): Promise<string> {
        if (this.#stopped) throw new Error("the cluster has stopped; start a new one");
        return this.#run(args);
    }

    /** Closes the clients, ends the servers, and deletes their data. */
    stop(): Promise<void> {
        return (this.#stopped ??= this.#stop());
    }

    [Symbol.asyncDispose](): Promise<void> {
        return this.stop();
    }

    async #stop(): Promise<void> {
        testClusters.delete(this.environment.QUORATE_SERVERS);
        if (running.delete(this)) useNewestEnvironment();
        // `close` would wait for servers that a test has killed.
        await Promise.all(this.#clients.map((client) => client.abandon()));
        await this.#run(["down", "--clean"]);
        rmSync(this.#directory, { recursive: true, force: true });
        this.#guard.kill("SIGKILL");
    }

    async #run(args: string[]): Promise<string> {
        return (await promisify(execFile)(this.#program, ["dev", ...args], { env: this.#env })).stdout;
    }
}

function useNewestEnvironment(): void {
    for (const [name, value] of Object.entries([...running].at(-1)?.environment ?? replaced)) {
        if (value === undefined) Reflect.deleteProperty(process.env, name);
        else process.env[name] = value;
    }
}

/** Returns an absolute path, because tests may change their directory and `PATH`. */
function findProgram(): string {
    const name = process.env.QUORATE_BIN || packagedProgram() || "quorate";
    const directories = name.includes("/") ? [""] : (process.env.PATH ?? "").split(":");
    const isProgram = (path: string) =>
        existsSync(path) && statSync(path).isFile() && statSync(path).mode & 0o111;
    const program = directories.map((directory) => resolve(directory, name)).find(isProgram);
    if (!program)
        throw new Error(
            `cannot find ${name}; install quorate-server, put quorate into PATH, or set QUORATE_BIN`,
        );
    return program;
}

/** The program of the project's package `quorate-server`. Only npm's scripts have it in their `PATH`. */
function packagedProgram(): string | undefined {
    try {
        return createRequire(resolve("package.json")).resolve("quorate-server/bin/quorate");
    } catch {
        return undefined;
    }
}

/** Hides the CA and the token of the user's own cluster from `create`. */
function withoutUserSettings(create: () => Client): Client {
    const { env } = process;
    process.env = {};
    try {
        return create();
    } finally {
        process.env = env;
    }
}
