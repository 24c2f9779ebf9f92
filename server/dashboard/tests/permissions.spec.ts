// What the pages Data, Locks, Jobs and Services offer to a token.

import type { Page } from "@playwright/test";

import { expect, open, test } from "./harness";
import { answer, button, failJobs, post, rows } from "./steps";

const go = (page: Page, name: string) => page.getByRole("link", { name, exact: true }).click();
const actions = (page: Page) =>
    page.getByRole("button", { name: /^(New|Edit|Delete|Force|Retry|Cancel|Pause the|Run)/ });

test("a read-only token sees the data and no action, until it is revoked", async ({ page, secured }) => {
    await post(page, secured, "counter/add", { name: "seen", amount: 1 });
    await post(page, secured, "locks/acquire", { name: "seen", ttl_ms: 3_600_000 });
    await failJobs(page, secured, "seen", ["no luck"]);
    await open(page, secured.url(), "locks", await secured.token("pages-reader", "*=read"));
    for (const [name, table] of Object.entries({ Data: "Keys", Locks: "Locks", Jobs: "Failed jobs" })) {
        await go(page, name);
        await expect(rows(page, table).first()).toBeVisible();
        await expect(actions(page)).toHaveCount(0);
    }
    await go(page, "Services");
    await button(page, "keys").click();
    await expect(page.getByRole("group", { name: "Queries" })).toBeVisible();
    await expect(page.getByRole("group", { name: "Commands" })).toHaveCount(0);

    await secured.run("token", "revoke", "pages-reader");
    await expect(page.getByRole("heading", { name: "Log in to Quorate" })).toBeVisible();
    await expect(page.getByRole("alert")).toContainText("token");
});

test("a token for a prefix sees and changes only its own names", async ({ page, secured }) => {
    for (const name of ["own/rw/a", "own/ro", "other"])
        await post(page, secured, "counter/add", { name, amount: 1 });
    await post(page, secured, "locks/acquire", { name: "own/lock", ttl_ms: 3_600_000 });
    const token = await secured.token(
        "pages-prefix",
        "counter:own/*=read",
        "counter:own/rw/*=write",
        "locks:own/*=write",
    );
    await open(page, secured.url(), "data", token);
    await expect(rows(page, "Counters")).toContainText(["own/ro", "own/rw/a"]);
    await expect(actions(page)).toHaveText(["New counter", "Edit", "Delete"]);
    await expect(rows(page, "Recent log").first()).toContainText("own/");
    await button(page, "New counter").click();
    await expect(page.getByLabel("Name")).toHaveValue("own/rw/");
    await page.getByLabel("Name").fill("own/rw/b");
    await page.getByLabel("Value").fill("5");
    await answer(page, "Save");
    await expect(rows(page, "Counters").last()).toContainText("own/rw/b5");
    await page.getByLabel("Prefix").fill("");
    await button(page, "own/rw/").click();
    await expect(rows(page, "Counters")).toHaveCount(2);

    await go(page, "Locks");
    await expect(rows(page, "Locks")).toContainText(["own/lock"]);
    await expect(actions(page)).toHaveCount(0);
    await go(page, "Jobs");
    await expect(page.getByText("Your token may not read queues.")).toBeVisible();
    await go(page, "Services");
    await expect(page.getByRole("group", { name: "Services" }).getByRole("button")).toHaveText([
        "counter",
        "keys",
        "locks",
    ]);
    await button(page, "locks").click();
    await expect(button(page, "acquire")).toBeVisible();
    await expect(button(page, "force_release")).toHaveCount(0);
});
