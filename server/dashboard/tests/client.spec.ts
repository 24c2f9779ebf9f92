// The requests of all pages: retries and failover.

import { execFileSync } from "node:child_process";

import type { Page, Route } from "@playwright/test";

import { shellQuote } from "../src/format";
import { expect, open, test } from "./harness";

async function createCounter(page: Page, name: string) {
    await page.getByRole("button", { name: "New key" }).click();
    await page.getByRole("dialog").getByLabel("Name").fill(name);
    await page.getByRole("dialog").getByLabel("Value").fill("7");
    await page.getByRole("button", { name: "Save" }).click();
}

const isCommand = (url: URL) => /^\/v1\/(quorate-)?kv\/set$/.test(url.pathname);

test("a shell reads each quoted word as it was", () => {
    const words = ["", "a b", "it's", "$HOME `id` !1 *", "=x", "~", "#", "\\", "a\n'\\1", "\u202e1", "é"];
    const printed = execFileSync("bash", ["-c", `printf '%s\\0' ${words.map(shellQuote).join(" ")}`]);
    expect(printed.toString().split("\0")).toEqual([...words, ""]);
});

test("a command whose reply is lost counts once, or has an unknown outcome", async ({ page, cluster }) => {
    await open(page, cluster.url(), "data?prefix=lost/");
    const loseReply = async (route: Route) => {
        await route.fetch();
        await route.abort();
    };
    await page.route(isCommand, loseReply, { times: 1 });
    // Without its session, the second attempt would find that the counter exists.
    await createCounter(page, "lost/once");
    await expect(page.getByRole("dialog")).toBeHidden();
    await expect(page.getByRole("cell", { name: "lost/once", exact: true })).toBeVisible();

    await page.route(
        isCommand,
        async (route) => {
            await route.fetch();
            await page.request.delete(
                `${cluster.url()}/v1/sessions/${route.request().headers()["quorate-session"]}`,
            );
            await route.abort();
        },
        { times: 1 },
    );
    await createCounter(page, "lost/unknown");
    await expect(page.getByRole("dialog")).toContainText("Outcome unknown");
});

test("the page follows the primary in passive mode, and no other cluster", async ({ page, ownCluster }) => {
    const cluster = await ownCluster("2", "--bare");
    await page.request.post(`${cluster.url()}/v1/cluster/settings`, {
        data: { mode: "passive" },
        failOnStatusCode: true,
    });
    await cluster.run("cluster", "transfer", "S2");
    await open(page, cluster.url("S1"), "data");
    await createCounter(page, "passive");
    await expect(page.getByRole("cell", { name: "passive", exact: true })).toBeVisible();
    await expect(page.getByText("via S2")).toBeVisible();

    await cluster.dev("down", "--clean");
    await cluster.dev("up", "1", "--bare", "--base-port", String(cluster.basePort));
    await expect(page.getByText("Another cluster has this address")).toBeVisible();
});
