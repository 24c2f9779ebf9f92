// The fixtures of all browser tests. Every test fails if the page throws, logs an error, violates its
// content security policy, or sends a request to another host.

import { basename, join } from "node:path";

import { test as base, expect, type Page } from "@playwright/test";
import axe from "axe-core";

import { Cluster } from "./cluster";
import { Nodes } from "./nodes";

export { Cluster, expect };

/** A cluster that the tests of one worker share. A test uses names of its own, and breaks nothing. */
function shared(...args: string[]) {
    // eslint-disable-next-line no-empty-pattern -- Playwright reads a fixture's needs from this pattern.
    const fixture = async ({}, use: (cluster: Cluster) => Promise<void>) => {
        const cluster = await Cluster.up(...args);
        await use(cluster);
        await cluster.down();
    };
    return [fixture, { scope: "worker" }] as [typeof fixture, { scope: "worker" }];
}

interface Fixtures {
    /** Starts a cluster that this test may break: `quorate dev up ARGS…`. */
    ownCluster: (...args: string[]) => Promise<Cluster>;
    /** Three nodes that have settled. */
    nodes: Nodes;
}

export const test = base.extend<Fixtures, { cluster: Cluster; secured: Cluster }>({
    cluster: shared("1", "--bare"),
    secured: shared("1", "--bare", "--tls"),
    ownCluster: async ({ page }, use) => {
        const clusters: Cluster[] = [];
        await use(async (...args) => {
            clusters.unshift(await Cluster.up(...args));
            return clusters[0];
        });
        await page.close();
        for (const cluster of clusters) await cluster.down();
    },
    nodes: async ({ page }, use) => {
        const nodes = new Nodes();
        try {
            nodes.start();
            await expect
                .poll(() => nodes.on("db3", "cluster", "status", "--json").stdout)
                .toContain('"settled":true');
            await use(nodes);
            await page.close();
        } finally {
            nodes.remove();
        }
    },
    page: async ({ page }, use) => {
        const faults = new Set<string>();
        page.on("pageerror", (error) => faults.add(String(error)));
        page.on("console", (message) => {
            // The browser logs every failed request, also one to a server that the test has killed.
            const isFault =
                message.type() === "error" && !message.text().startsWith("Failed to load resource");
            if (isFault) faults.add(message.text());
        });
        page.on("request", (request) => {
            if (new URL(request.url()).hostname !== "127.0.0.1") faults.add(`request to ${request.url()}`);
        });
        const files = process.env.DASHBOARD_FILES;
        if (files) {
            await page.route("**/ui/app.*", (route) =>
                route.fulfill({ path: join(files, basename(route.request().url())) }),
            );
        }
        await use(page);
        expect([...faults]).toEqual([]);
    },
});

/** Opens a page, such as `data?prefix=a`, and logs in if there is a token. */
export async function open(page: Page, url: string, route = "", token?: string): Promise<void> {
    await page.goto(`${url}/ui/#/${route}`);
    if (token) {
        await page.getByLabel("Token").fill(token);
        await page.keyboard.press("Enter");
    }
    await expect(page.getByRole("navigation")).toBeVisible();
}

/** axe-core finds nothing serious in light and dark, and the page fits a phone. */
export async function expectAccessible(page: Page): Promise<void> {
    if (!(await page.evaluate("'axe' in window"))) await page.evaluate(axe.source);
    const violations = async (options: axe.RunOptions) => {
        const run = `axe.run(${JSON.stringify({ ...options, resultTypes: ["violations"] })}).then((r) => r.violations)`;
        return (await page.evaluate<axe.Result[]>(run))
            .filter(({ impact }) => impact === "serious" || impact === "critical")
            .flatMap(({ id, nodes }) => nodes.map((node) => `${id}: ${node.html}: ${node.failureSummary}`));
    };
    // axe-core would fetch the style sheet, which the content security policy forbids.
    expect(await violations({ preload: false })).toEqual([]);
    await page.emulateMedia({ colorScheme: "dark" });
    expect(await violations({ preload: false, runOnly: ["color-contrast"] })).toEqual([]);
    await page.emulateMedia({ colorScheme: "light" });

    const wide = page.viewportSize()!;
    await page.setViewportSize({ width: 375, height: 740 });
    await expect.poll(() => page.evaluate("document.documentElement.scrollWidth")).toBeLessThanOrEqual(375);
    await page.setViewportSize(wide);
}
