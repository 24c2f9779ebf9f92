import { expect, expectAccessible, open, test } from "./harness";
import { answer, button, HOSTILE, HOSTILE_SHOWN, post, rows, runInstead } from "./steps";

const LONG = { ttl_ms: 3_600_000, wait_ms: 3_600_000 };

test("a forced release ends the grant that was shown, and no later one", async ({ page, cluster }) => {
    const name = "shown/<i>it's</i>";
    const { token } = await post(page, cluster, "locks/acquire", { name, value: HOSTILE, ...LONG });
    for (const value of ["second", "third"])
        await post(page, cluster, "locks/acquire", { name, value, ...LONG });
    await open(page, cluster.url(), "locks?prefix=shown/");
    const cells = rows(page, "Locks").getByRole("cell");
    await expect(cells).toContainText([name, HOSTILE_SHOWN, String(token), /\d+ min/, "2"]);
    await expectAccessible(page);
    await button(page, name).click();
    await expect(rows(page, "Holders and waiters")).toContainText([
        String(token),
        "secondwaits",
        "thirdwaits",
    ]);
    await answer(page, "Close");

    // The lock passes on at the last moment: when the page has checked it, and sends the command.
    await button(page, `Force release ${name}`).click();
    await page.route(
        /\/force_release\b/,
        async (route) => {
            await post(page, cluster, "locks/release", { name, token });
            await route.continue();
        },
        { times: 1 },
    );
    await answer(page, "Force release");
    await expect(page.getByRole("dialog").getByRole("alert")).toContainText("Nothing was released");
    await expect(runInstead(page, cluster)).rejects.toThrow("fenced");
    await expect(cells.nth(1)).toHaveText("second");

    await button(page, `Force release ${name}`).click();
    await answer(page, "Force release");
    await expect(cells.nth(1)).toHaveText("third");
    await button(page, `Force release ${name}`).click();
    await runInstead(page, cluster);
    await expect(page.getByText("No locks begin with this prefix.")).toBeVisible();
});

test("a forced release spares a semaphore that has gained a holder", async ({ page, cluster }) => {
    const acquire = (value: string) =>
        post(page, cluster, "locks/acquire", { name: "pool", permits: 3, value, ...LONG });
    await acquire("first");
    await open(page, cluster.url(), "locks?prefix=pool");
    await button(page, "Force release pool").click();
    await acquire("second");
    await answer(page, "Force release");
    await expect(page.getByRole("dialog").getByRole("alert")).toContainText("Nothing was released");
    await answer(page, "Close");
    await expect(rows(page, "Locks")).toContainText("first and 1 more");
});
