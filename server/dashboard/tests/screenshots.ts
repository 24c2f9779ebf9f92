// Takes the pictures for the README and the book: `npm run screenshots`. Use an optimised binary.

import { join } from "node:path";

import { expect, open, test } from "./harness";

const path = (name: string) =>
    join(import.meta.dirname, `../../../docs/book/src/images/dashboard-${name}.png`);

test("a failover under load", async ({ page, ownCluster }) => {
    const cluster = await ownCluster("3");
    await cluster.run("cluster", "set", "checkpoint-interval", "10s");
    const load = cluster.run("bench", "--clients", "8", "--secs", "66", "--warmup", "0");
    await page.setViewportSize({ width: 1280, height: 1334 });
    await open(page, cluster.url());
    // These waits fill the plots.
    await page.waitForTimeout(42_000);
    await page.getByRole("button", { name: `Kill ${await cluster.primary()}` }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Kill" }).click();
    await page.mouse.move(0, 0);
    await page.waitForTimeout(19_000);
    await expect(page.getByText("The cluster is healthy")).toBeVisible();
    await page.screenshot({ path: path("cluster") });
    await page.setViewportSize({ width: 1280, height: 720 });
    await open(page, cluster.url(), "data");
    await expect(page.getByRole("table")).toHaveCount(2);
    await page.screenshot({ path: path("data") });
    await load;
});

test("a lost majority", async ({ page, nodes }) => {
    await page.emulateMedia({ colorScheme: "dark" });
    await page.setViewportSize({ width: 1280, height: 830 });
    nodes.powerOff("db1");
    nodes.powerOff("db2");
    await open(page, nodes.url("db3"), "", nodes.on("db3", "node", "dashboard").stdout.trim());
    await expect(page.getByText("is silent")).toHaveCount(2);
    await expect(page.getByRole("region", { name: "Events" })).toContainText("has no primary");
    await page.screenshot({ path: path("outage") });
});
