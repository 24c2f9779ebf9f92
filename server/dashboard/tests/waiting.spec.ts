import { type ChildProcess, execFileSync, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { BINARY, FIRST_PORT } from "./cluster";
import { expect, expectAccessible, test } from "./harness";
import { PORT_FLAGS } from "./nodes";

/** Below the ports of the other clusters. */
const PORT = FIRST_PORT - 200;

/** The only peer of a cluster. */
class Peer {
    readonly dir = mkdtempSync(join(tmpdir(), "quorate-"));
    private readonly options = { cwd: this.dir, env: { HOME: this.dir } };
    private node?: ChildProcess;

    constructor() {
        mkdirSync(join(this.dir, "backups"));
        writeFileSync(join(this.dir, "secret"), this.run("node secret").stdout, { mode: 0o600 });
    }

    start(...flags: string[]): void {
        const line = "node --secret-file secret --peers 127.0.0.1 --data data --restore-from backups";
        const ports = PORT_FLAGS.map((flag, index) => `${flag}=${PORT + index}`);
        const args = [...line.split(" "), ...ports, ...flags];
        this.node = spawn(BINARY, args, { ...this.options, stdio: "ignore" });
    }

    run(line: string) {
        return spawnSync(BINARY, line.split(" "), { ...this.options, encoding: "utf8" });
    }

    async until(line: string): Promise<void> {
        await expect.poll(() => this.run(line).status, line).toBe(0);
    }

    async stop(): Promise<void> {
        if (this.node?.kill()) await once(this.node, "exit");
    }
}

test("after the loss of all disks, the page shows the age of the backups and the command", async ({
    page,
}) => {
    const peer = new Peer();
    try {
        peer.start();
        await peer.until("health --ready --data data");
        await peer.until("backup schedule --every 1h --to backups --data data");
        await peer.until("backup verify backups");
        await peer.stop();
        rmSync(join(peer.dir, "data"), { recursive: true });
        peer.start();
        await peer.until("health --data data");

        await page.goto(`https://127.0.0.1:${PORT}/ui`);
        await expect(page.getByRole("status")).toContainText(/(less than a minute|\d min) ago/);
        await expect(page.getByRole("button", { name: "Copy" })).toBeVisible();
        await expectAccessible(page);

        // The page stays for two polls, so that one can select the command.
        await page.evaluate("window.isSamePage = true");
        for (let poll = 0; poll < 2; poll++) await page.waitForResponse("**/whoami*");
        expect(await page.evaluate("window.isSamePage")).toBe(true);

        // This `sudo` prints what the command would append to the unit's file, and restarts nothing.
        const command = await page.locator(".command-line code").innerText();
        const sudo = 'sudo() { if [ "$1" = tee ]; then cat; else [ "$3" = quorate-node ]; fi; }';
        const added = execFileSync("bash", ["-ec", `${sudo}\n${command}`], { encoding: "utf8" }).trim();
        expect(added).toMatch(/^QUORATE_REPLACES=\w+:\d+$/);

        await peer.stop();
        peer.start(`--replaces=${added.split("=")[1]}`);
        await expect(page.getByLabel("Token")).toBeVisible();
        await expect.poll(() => page.evaluate("window.isSamePage").catch(() => true)).toBeUndefined();
    } finally {
        await page.close();
        await peer.stop();
        rmSync(peer.dir, { recursive: true, force: true });
    }
});
