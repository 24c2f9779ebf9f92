import type { Page } from "@playwright/test";

import { expect, expectAccessible, open, test } from "./harness";
import { acceptCertificate, answer } from "./steps";

const region = (page: Page, name: string) => page.getByRole("region", { name });
const server = (page: Page, name: string) =>
    region(page, "Servers").getByRole("listitem", { name, exact: true });
const HEALTHY = "The cluster is healthy and can write";

/** Presses a button such as `Kill S1`, checks the command line, and confirms. */
async function act(page: Page, label: string, name: string, commandLine: string) {
    await page.getByRole("button", { name: `${label} ${name}`, exact: true }).click();
    const dialog = page.getByRole("dialog");
    await expect(dialog.locator(".command-line code")).toContainText(commandLine);
    await dialog.getByRole("button", { name: label, exact: true }).click();
    await expect(dialog).toBeHidden();
}

test("the page shows a failover and its repair, although its own server is killed", async ({
    page,
    ownCluster,
}) => {
    const cluster = await ownCluster("3");
    const primary = await cluster.primary();
    await page.goto(cluster.url(primary));
    await expect(region(page, "Summary")).toContainText(HEALTHY);
    await expect(region(page, "Summary")).toContainText("Can tolerate1 failure");
    await expect(server(page, primary)).toContainText("Primary");
    await expect(server(page, "W")).toContainText("Witness");
    await expect(server(page, "S2")).toContainText("LFD2 sees it alive");
    await expect(region(page, "Repair")).toContainText("Nothing is planned");

    await test.step("the plots show commands", async () => {
        const throughput = page.getByRole("figure").filter({ hasText: "Throughput" });
        await expect(async () => {
            await cluster.run("client", "add", "hits", "1");
            await expect(throughput).toContainText(/commands\/s [1-9]/, { timeout: 300 });
        }).toPass();
        await expect(region(page, "Activity")).toContainText(/median [\d.]+ m?s/);
    });

    await test.step("a checkpoint shows with its snapshot", async () => {
        await cluster.run("cluster", "set", "checkpoint-interval", "1s");
        await expect(server(page, "S2")).toContainText(/Checkpoint\d+Snapshotrev\. \d+/);
    });

    await test.step("Escape cancels, and returns the focus", async () => {
        const kill = page.getByRole("button", { name: `Kill ${primary}` });
        await kill.press("Enter");
        await expect(page.getByRole("button", { name: "Cancel" })).toBeFocused();
        await page.keyboard.press("Escape");
        await expect(kill).toBeFocused();
    });

    await act(page, "Kill", primary, `dev kill ${primary}`);
    await expect(region(page, "Servers")).toContainText(
        /Failover time[\d,]+ msYou killed S\d\. .* the election/,
    );
    await expect(region(page, "Events")).toContainText(`${primary} was relaunched`);
    await expect(region(page, "Summary")).toContainText(HEALTHY);
    await expect(region(page, "Events")).toContainText(`${await cluster.primary()} was elected`);
    await expectAccessible(page);

    await page.getByRole("button", { name: "Run the doctor" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Run the doctor" }).click();
    await expect(region(page, "Doctor")).toContainText(/The check at .* found/);

    await act(page, "Stop", "W", "dev kill W --stay");
    await expect(server(page, "W")).toContainText("LFDW holds it down");
    await expect(region(page, "Servers")).toContainText("You stopped W. It was not the primary.");

    await test.step("the measurement goes when it no longer describes the cluster", async () => {
        await Promise.all(["S1", "S2"].map((name) => cluster.dev("kill", name, "--stay")));
        await expect(region(page, "Summary")).toContainText("The cluster cannot write");
        await expect(region(page, "Servers")).not.toContainText("You stopped W");
    });
});

test("the page leaves a paused server, and explains a lost majority", async ({ page, ownCluster }) => {
    const cluster = await ownCluster("3", "--bare");
    const summary = region(page, "Summary");
    const target = (await cluster.primary()) === "S2" ? "S3" : "S2";
    await open(page, cluster.url(target));
    await act(page, "Make primary", target, `quorate cluster transfer ${target}`);
    await expect(server(page, target)).toContainText("Primary");

    await act(page, "Pause", target, `dev pause ${target}`);
    await expect(region(page, "Servers")).toContainText(/Failover time[\d,]+ msYou paused/);
    await expect(server(page, target)).toContainText("Paused");
    await expect(summary).toContainText("Can tolerate0 failures");
    await act(page, "Resume", target, `dev resume ${target}`);
    await expect(summary).toContainText(HEALTHY);

    // The page is not told of this pause, and must notice it.
    const via = (await page.getByText(/^via S\d$/).innerText()).slice(-2);
    const [second, survivor] = ["S1", "S2", "S3"].filter((name) => name !== via);
    await cluster.dev("pause", via);
    await expect(server(page, via)).toContainText("Paused");
    await cluster.dev("kill", via);
    await cluster.dev("kill", second);
    await expect(summary).toContainText("The cluster cannot write");
    await expect(summary).toContainText("It needs 2 of its 3 voters, and has 1.");
    const findings = region(page, "What is wrong, and what to do").getByRole("article");
    await expect(findings).toHaveText([new RegExp(`dev start ${second}`)]);
    await expectAccessible(page);

    await act(page, "Start", second, `dev start ${second}`);
    await expect(summary).toContainText("The cluster can write");

    await cluster.dev("kill", second);
    await cluster.dev("kill", survivor);
    await expect(summary).toContainText("No server answers");
    await expect(region(page, "Servers")).toContainText(/\d s old/);
});

test("one survivor of a secured cluster serves the page and the login", async ({ page, ownCluster }) => {
    const cluster = await ownCluster("3", "--bare", "--tls");
    const reader = await cluster.token("reader", "*=read");
    await open(page, cluster.url("S3"), "", reader);
    await expect(region(page, "Summary")).toContainText(HEALTHY);
    await expect(region(page, "Servers").getByRole("button")).toHaveCount(0);
    await expect(region(page, "Doctor").getByRole("button")).toHaveCount(0);
    expect(await page.evaluate("[localStorage.length, document.cookie, location.search]")).toEqual([
        0,
        "",
        "",
    ]);
    await page.getByRole("button", { name: "Log out" }).click();
    expect(await page.evaluate("sessionStorage.length")).toBe(0);

    await cluster.dev("kill", "S1");
    await cluster.dev("kill", "S2");
    await page.reload();
    await page.getByLabel("Token").fill("wrong");
    await page.keyboard.press("Enter");
    await expect(page.getByRole("alert")).toContainText("token");
    await expectAccessible(page);

    await open(page, cluster.url("S3"), "", cluster.adminToken);
    await expect(region(page, "Summary")).toContainText("S1 and S2 are dead");
    await expect(page.getByRole("button", { name: "Start S1" })).toBeVisible();
    await page.reload();
    await expect(region(page, "Summary")).toContainText("The cluster cannot write");
});

test("a dialog acts on the cluster as it is when the user confirms", async ({ page, ownCluster }) => {
    const cluster = await ownCluster("5", "--bare");
    const old = await cluster.primary();
    const [next, via] = ["S1", "S2", "S3"].filter((name) => name !== old);
    await open(page, cluster.url(via));
    await page.getByRole("button", { name: `Kill ${old}`, exact: true }).click();
    const dialog = page.getByRole("dialog");
    await expect(dialog).toContainText("An election follows");
    await cluster.run("cluster", "transfer", next);
    await expect(dialog).not.toContainText("An election follows");
    await expect(page.locator(".server.leads h3")).toHaveText(next);
    await dialog.getByRole("button", { name: "Kill", exact: true }).click();
    await expect(page.getByText("It was not the primary.")).toBeVisible();

    // In this window, the servers form a column, and the last one is far down the page.
    await page.setViewportSize({ width: 1280, height: 720 });
    await expect(page.locator(".topology")).toHaveClass(/in-column/);
    await act(page, "Kill", "S5", "dev kill S5");
    await expect(page.getByText("You killed S5.")).toBeInViewport();
});

test("a hidden tab shows an outage in its title, and a command that works", async ({ page, ownCluster }) => {
    const cluster = await ownCluster("1", "--bare");
    await cluster.dev("down");
    const named = `QUORATE_DIR=${cluster.dir}/.local/state/quorate/dev`;
    await cluster.shell(`${named} quorate dev up 1 --bare --base-port ${cluster.basePort}`);
    await open(page, cluster.url());
    await expect(region(page, "Summary")).toContainText("S1 is the primary");
    const setHidden = (value: boolean) =>
        page.evaluate(`Object.defineProperty(document, "hidden", { value: ${value}, configurable: true });
            document.dispatchEvent(new Event("visibilitychange"))`);
    await setHidden(true);
    await cluster.dev("down");
    await expect(page).toHaveTitle(/^No connection/);
    await setHidden(false);
    await expect(region(page, "What to do").locator("code")).toHaveText(/QUORATE_DIR=.* dev status$/);
});

test("a tab follows a failover to servers that were added after it was opened", async ({
    page,
    ownCluster,
}) => {
    const cluster = await ownCluster("1", "--bare");
    await open(page, cluster.url());
    await page.getByRole("button", { name: "Run the doctor" }).click();
    await cluster.dev("up", "3", "--bare");
    const members = `${cluster.url()}/ui/members.json`;
    await expect.poll(async () => (await page.request.get(members)).json()).toHaveLength(3);

    // The page asks a second time, so it has seen the new policy, and waits for the dialog.
    await page.waitForRequest(members);
    await page.waitForRequest(members);
    const reloaded = page.waitForEvent("load");
    await page.getByRole("button", { name: "Cancel" }).click();
    await reloaded;

    await act(page, "Kill", "S1", "dev kill S1");
    await expect(region(page, "Servers")).toContainText(/\d msYou killed S1/);
    await expect(region(page, "Summary")).toContainText(/S[23] is the primary. S1 is dead/);
});

test.describe("in a browser that checks certificates", () => {
    test.use({ ignoreHTTPSErrors: false });

    test("Kill asks to accept the certificate of another server, and then works", async ({
        page,
        ownCluster,
    }) => {
        const cluster = await ownCluster("3", "--bare", "--tls");
        await acceptCertificate(page, cluster.url("S1"));
        await open(page, cluster.url("S1"), "", cluster.adminToken);
        await page.getByRole("button", { name: "Kill S1", exact: true }).click();
        await answer(page, "Kill");
        await expect(page.getByRole("dialog").getByRole("alert")).toContainText(
            `Open ${cluster.url("S2")}/ui/`,
        );

        await acceptCertificate(page, cluster.url("S2"));
        await answer(page, "Kill");
        await expect(region(page, "Servers")).toContainText(/\d msYou killed S1/);
        await expect(region(page, "Summary")).toContainText(/S[23] is the primary. S1 is dead/);

        // The browser still does not trust S3, so this must go through S2.
        await act(page, "Start", "S1", "dev start S1");
        await expect(region(page, "Summary")).toContainText(HEALTHY);
    });
});
