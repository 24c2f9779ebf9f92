import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { createInterface } from "node:readline";

import type { Page } from "@playwright/test";

import { BINARY } from "./cluster";
import { expect, expectAccessible, open, test } from "./harness";
import { answer, button, HOSTILE, rows, runInstead } from "./steps";

const TICKETS = join(dirname(BINARY), "tickets");
const TURNSTILE = join(dirname(BINARY), "examples/turnstile");

const field = (page: Page, name: string) => page.getByLabel(name, { exact: true });
const reply = (page: Page) => page.getByRole("region", { name: "Reply" });

async function choose(page: Page, group: string, name: string): Promise<void> {
    await page.getByRole("group", { name: group }).getByRole("button", { name, exact: true }).click();
}

async function sendCommand(page: Page): Promise<void> {
    await button(page, "Send").click();
    await answer(page, "Send");
    await expect(page.getByRole("dialog")).toBeHidden();
}

test("a form sends a command or a query, and shows the reply or the refusal", async ({ page, cluster }) => {
    await open(page, cluster.url(), "services");
    await choose(page, "Commands", "add");
    await field(page, "name").fill("404");
    await button(page, "Send").click();
    await expect(page.getByRole("alert")).toHaveText("amount needs a value.");
    await field(page, "amount").fill("9223372036854775807");
    await sendCommand(page);
    await expect(reply(page)).toContainText('"value": 9223372036854775807');
    await sendCommand(page);
    await expect(reply(page)).toContainText('"refusal": "overflow"');
    await expectAccessible(page);

    await field(page, "amount").fill("-2");
    await button(page, "Send").click();
    expect(await runInstead(page, cluster)).toContain("9223372036854775805");

    await choose(page, "Queries", "get");
    await field(page, "name").fill("404");
    await field(page, "name").press("Enter");
    await expect(reply(page)).toContainText('"value": 9223372036854775805');
    expect(await cluster.shell(await page.locator(".command-line code").innerText())).toContain(
        "9223372036854775805",
    );
});

test("JSON takes what a plain field cannot", async ({ page, cluster }) => {
    await open(page, cluster.url(), "services?service=keys&operation=command.set");
    await field(page, "register").fill("json");
    await field(page, "value").fill('"7"');
    await button(page, "Send").click();
    await runInstead(page, cluster);
    expect(await cluster.run("client", "register", "get", "--name", "json")).toBe("7");

    await button(page, "JSON").click();
    const json = page.getByLabel("Fields, as a JSON object");
    expect(JSON.parse(await json.inputValue())).toEqual({ register: "json", value: "7" });
    await json.fill('{"register":"json","value":"one\\ntwo"}');
    await sendCommand(page);
    await expect(reply(page)).toContainText('"length": 7');
});

test("the service kv has forms", async ({ page, cluster }) => {
    await open(page, cluster.url(), "services");
    await choose(page, "Services", "kv");
    await choose(page, "Commands", "set");
    await field(page, "key").fill("form");
    await field(page, "value").fill('"blue"');
    await field(page, "if_revision").fill("0");
    await sendCommand(page);
    await expect(reply(page)).toContainText('"mod_revision"');
    await sendCommand(page);
    await expect(reply(page)).toContainText('"refusal": "compare_failed"');
});

test("a service that is not described takes a name and JSON", async ({ page, cluster }) => {
    const document = { tags: [{ "x-service": "counter" }], paths: {} };
    await page.route("**/v1/openapi.json", (route) => route.fulfill({ json: document }));
    await open(page, cluster.url(), "services");
    await field(page, "Name of the command").fill("add");
    await page.getByLabel("Fields, as a JSON object").fill('{"name":"undescribed","amount":3}');
    await sendCommand(page);
    await expect(reply(page)).toContainText('"value": 3');
});

test("a user's own service gets forms", async ({ page }) => {
    test.skip(!existsSync(TICKETS), "needs `cargo build -p tickets`");
    const cwd = mkdtempSync(join(tmpdir(), "quorate-tickets-"));
    const server = spawn(TICKETS, ["S1", "127.0.0.1:0", "127.0.0.1:0", "new"], { cwd });
    const exited = once(server, "exit");
    try {
        const [line] = await once(createInterface(server.stdout), "line");
        await open(page, line.split(" ").at(-1), "services");
        await choose(page, "Commands", "take");
        await field(page, "desk").fill("visa");
        await field(page, "who").fill(HOSTILE);
        await sendCommand(page);
        await expect(reply(page)).toContainText('"number": 1');

        await choose(page, "Queries", "show");
        await field(page, "desk").fill("visa");
        await field(page, "number").fill("1");
        await button(page, "Send").click();
        await expect(reply(page)).toContainText(JSON.stringify(HOSTILE).replace("\u202e", "\\u202e"));

        await page.getByRole("link", { name: "Data" }).click();
        await expect(page.getByText("This cluster does not run the service counter.")).toBeVisible();
        await expect(rows(page, "Recent log").first()).toContainText("tickets");
    } finally {
        server.kill("SIGKILL");
        await exited;
        rmSync(cwd, { recursive: true });
    }
});

test("a token for a user's own service gets only that service", async ({ page, ownCluster }) => {
    test.skip(!existsSync(TURNSTILE), "needs `cargo build --example turnstile`");
    const cluster = await ownCluster("1", "--bare", "--tls");
    await cluster.restart(TURNSTILE, ["--clean"], "1", "--bare", "--tls");
    await open(page, cluster.url(), "services", await cluster.token("gate", "turnstile=write"));
    await expect(page.getByRole("group", { name: "Services" }).getByRole("button")).toHaveText(["turnstile"]);
    await choose(page, "Commands", "enter");
    await field(page, "name").fill("ada");
    await sendCommand(page);
    await expect(reply(page)).toContainText("done");
    await sendCommand(page);
    await expect(reply(page)).toContainText('"refusal": "entered"');

    await page.getByRole("link", { name: "Data" }).click();
    await expect(page.getByText("Your token may not read keys.")).toBeVisible();
    await expect(button(page, "New key")).toHaveCount(0);
    await expect(rows(page, "Recent log").first()).toContainText("turnstile");
});
