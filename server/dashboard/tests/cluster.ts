// A real `quorate dev` cluster in a temporary directory.

import { execFile } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join, resolve } from "node:path";
import { promisify } from "node:util";

export const BINARY = resolve(
    process.env.QUORATE_BIN ?? join(import.meta.dirname, "../../../target/debug/quorate"),
);
const KEYS = ".local/state/quorate/dev/keys";
export const FIRST_PORT = Number(process.env.DASHBOARD_TEST_PORT ?? 23_000);

export class Cluster {
    readonly dir = mkdtempSync(join(tmpdir(), "quorate-dashboard-"));
    basePort = 0;
    /** The program of the servers. */
    private program = BINARY;

    private constructor(private readonly isSecured: boolean) {}

    /** Runs `quorate dev up ARGS…` on the first free ports. Each worker begins at other ones. */
    static async up(...args: string[]): Promise<Cluster> {
        const cluster = new Cluster(args.includes("--tls"));
        const worker = Number(process.env.TEST_PARALLEL_INDEX ?? 0);
        for (let attempt = 0; ; attempt++) {
            cluster.basePort = FIRST_PORT + 300 * worker + 10 * attempt;
            try {
                await cluster.dev("up", ...args, "--base-port", String(cluster.basePort));
                return cluster;
            } catch (error) {
                if (attempt < 9 && String(error).includes("is in use")) continue;
                await cluster.down();
                throw error;
            }
        }
    }

    async down(): Promise<void> {
        await this.dev("down", "--clean");
        rmSync(this.dir, { recursive: true, force: true });
    }

    /** Runs `dev down DOWN-ARGS…`, and then `dev up ARGS…` with another program. */
    async restart(program: string, downArgs: string[], ...args: string[]): Promise<void> {
        await this.dev("down", ...downArgs);
        this.program = program;
        await this.dev("up", ...args, "--base-port", String(this.basePort));
    }

    /** The address of a server, such as `S1`. */
    url(name = "S1"): string {
        return `${this.isSecured ? "https" : "http"}://127.0.0.1:${this.basePort + Number(name.slice(1))}`;
    }

    get adminToken(): string {
        return readFileSync(join(this.dir, `${KEYS}/admin.token`), "utf8").trim();
    }

    /** Creates a token with these permissions, and returns its secret. */
    async token(name: string, ...allow: string[]): Promise<string> {
        return this.run("token", "create", name, ...allow.flatMap((permission) => ["--allow", permission]));
    }

    async primary(): Promise<string> {
        return JSON.parse(await this.run("cluster", "status", "--json")).primary;
    }

    /** Runs `quorate ARGS…` as the administrator of this cluster, and returns what it prints. */
    run(...args: string[]): Promise<string> {
        return this.execute(BINARY, args, this.clientSettings());
    }

    /** Runs a command line that the page shows. */
    shell(line: string): Promise<string> {
        return this.execute(
            "bash",
            ["-ec", `quorate() { "$0" "$@"; }\n${line}`, BINARY],
            this.clientSettings(),
        );
    }

    dev(...args: string[]): Promise<string> {
        // A busy machine must not cause an election.
        return this.execute(this.program, ["dev", ...args], {
            QUORATE_ELECTION_TIMEOUT: process.env.QUORATE_ELECTION_TIMEOUT ?? "400ms",
        });
    }

    private clientSettings(): Record<string, string> {
        const keys = {
            QUORATE_CA: join(this.dir, `${KEYS}/ca.pem`),
            QUORATE_TOKEN_FILE: join(this.dir, `${KEYS}/admin.token`),
        };
        const servers = ["S1", "S2", "S3"].map((name) => this.url(name)).join();
        return { QUORATE_SERVERS: servers, QUORATE_TIMEOUT: "30s", ...(this.isSecured && keys) };
    }

    private async execute(
        program: string,
        args: string[],
        settings: Record<string, string>,
    ): Promise<string> {
        // As for a user who has installed the program: outside a checkout, the cluster is in `HOME`.
        const env = { PATH: `${dirname(BINARY)}:${process.env.PATH}`, HOME: this.dir, ...settings };
        return (await promisify(execFile)(program, args, { env, cwd: "/" })).stdout.trim();
    }
}
