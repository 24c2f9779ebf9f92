import { expect, open, test } from "./harness";
import { button, failJobs, post, rows } from "./steps";

test("without a majority, the pages show old data, and their actions are off", async ({
    page,
    ownCluster,
}) => {
    const cluster = await ownCluster("2", "--bare");
    await post(page, cluster, "counter/add", { name: "visits", amount: 7 });
    await post(page, cluster, "locks/acquire", { name: "reports", value: "ada", ttl_ms: 3_600_000 });
    const [id] = await failJobs(page, cluster, "mails", ["no such address"]);
    await cluster.dev("kill", "S2");
    await open(page, cluster.url(), "data");

    const pages = [
        { name: "Data", card: "Keys", table: "Keys", text: "visits7", action: "Edit visits" },
        {
            name: "Locks",
            card: "Held locks",
            table: "Locks",
            text: "reportsada",
            action: "Force release reports",
        },
        {
            name: "Jobs",
            card: "Failed jobs",
            table: "Failed jobs",
            text: "no such address",
            action: `Retry job ${id}`,
        },
    ];
    for (const { name, card, table, text, action } of pages) {
        await page.getByRole("link", { name, exact: true }).click();
        await expect(rows(page, table)).toContainText(text);
        await expect(page.getByRole("region", { name: card })).toContainText(/\d (s|min) old/);
        await expect(button(page, action)).toBeDisabled();
        await expect(button(page, action)).toHaveAccessibleDescription(/actions are off/i);
    }

    await page.getByRole("link", { name: "Services" }).click();
    await expect(button(page, "Send")).toBeDisabled();
    await button(page, "list").click();
    await button(page, "Send").click();
    await expect(page.getByRole("region", { name: "Reply" })).toContainText(/ old.*"visits"/s);
});

test("the timeline tells long names apart, and the backup's age outlasts the servers", async ({
    page,
    ownCluster,
}) => {
    const cluster = await ownCluster("2", "--bare");
    const overview = "**/v1/cluster/overview*";
    await page.route(overview, async (route) => {
        const response = await route.fetch();
        const body = (await response.text()).replaceAll(/"S(\d)"/g, '"quorate-$1"');
        await route.fulfill({ response, body });
    });
    await open(page, cluster.url());
    await expect(page.locator(".lane > span")).toHaveText(["…-1", "…-2"]);

    await page.unrouteAll({ behavior: "wait" });
    await cluster.dev("kill", "S1");
    await cluster.dev("kill", "S2");
    await expect(page.getByRole("region", { name: "Summary" })).toContainText(/No server.*Last backup/);
});
