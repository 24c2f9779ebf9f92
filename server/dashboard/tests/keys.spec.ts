// Edits on the Data page while others change the same key.

import type { Page } from "@playwright/test";

import { type Cluster, expect, expectAccessible, open, test } from "./harness";
import { answer, button, post, rows, runInstead } from "./steps";

const HOUR_MS = 3_600_000;

const dialog = (page: Page) => page.getByRole("dialog");
const field = (page: Page, name: string) => dialog(page).getByLabel(name, { exact: true });

async function read(cluster: Cluster, key: string) {
    return JSON.parse(await cluster.run("query", "kv", "get", `key=${key}`, "--json"));
}

async function edit(page: Page, name: string, value: string): Promise<void> {
    await button(page, `Edit ${name}`).click();
    await dialog(page).getByRole("textbox", { name: "Value" }).fill(value);
}

async function confirm(page: Page, label: string): Promise<void> {
    await answer(page, label);
    await expect(dialog(page)).toBeHidden();
}

async function expectConflict(page: Page, label: string): Promise<void> {
    await answer(page, label);
    await expect(dialog(page).getByRole("alert")).toBeVisible();
    await expect(dialog(page).locator(".current-value")).toBeVisible();
}

test("a removed TTL is a conflict, and does not return", async ({ page, cluster }) => {
    await post(page, cluster, "kv/set", { key: "persisted", value: "a", ttl_ms: HOUR_MS });
    await open(page, cluster.url(), "data?prefix=persisted");
    await edit(page, "persisted", "b");
    await post(page, cluster, "kv/set", { key: "persisted", value: "a" });
    await expectConflict(page, "Save");
    await expect(field(page, "TTL")).toHaveValue("");
    await confirm(page, "Overwrite");
    const key = await read(cluster, "persisted");
    expect([key.value, key.ttl_ms]).toEqual(["b", undefined]);
});

test("a delete conflicts with an edit", async ({ page, cluster }) => {
    await cluster.run("kv", "set", "doomed", "old");
    await open(page, cluster.url(), "data?prefix=doomed");
    await button(page, "Delete doomed").click();
    await expect(dialog(page).locator(".current-value")).toHaveText("old");
    await cluster.run("kv", "set", "doomed", "new");
    await expectConflict(page, "Delete");
    await expect(dialog(page).locator(".current-value")).toHaveText("new");
    expect((await read(cluster, "doomed")).value).toBe("new");
    await expectAccessible(page);
    await confirm(page, "Delete anyway");
    expect((await read(cluster, "doomed")).value).toBeNull();
});

test("an edit of the value keeps the deadline, and one of the TTL replaces it", async ({ page, cluster }) => {
    const deadline = async () => (await post(page, cluster, "keys/get", { key: "timed" })).deadline;
    await post(page, cluster, "kv/set", { key: "timed", value: "a", ttl_ms: HOUR_MS });
    const before = await deadline();
    await open(page, cluster.url(), "data?prefix=timed");
    await edit(page, "timed", "b");
    await confirm(page, "Save");
    expect(await deadline()).toBe(before);

    await edit(page, "timed", "c");
    await field(page, "TTL").fill("2h");
    await confirm(page, "Save");
    expect((await read(cluster, "timed")).ttl_ms).toBeGreaterThan(HOUR_MS);
    await edit(page, "timed", "d");
    await field(page, "TTL").fill("");
    await confirm(page, "Save");
    expect(await deadline()).toBeUndefined();
});

test("a new TTL alone keeps the kind of a key", async ({ page, cluster }) => {
    await post(page, cluster, "register/set", { name: "digits", text: "4711" });
    await open(page, cluster.url(), "data?prefix=digits");
    await edit(page, "digits", "4711");
    await field(page, "TTL").fill("1h");
    await confirm(page, "Save");
    const register = await post(page, cluster, "keys/get", { register: "digits" });
    expect(register).toMatchObject({ value: "4711", ttl_ms: expect.any(Number) });
});

test("an edit keeps the lease, and a key that vanishes returns with a TTL", async ({ page, cluster }) => {
    const { lease } = await post(page, cluster, "locks/acquire", { name: "kept", ttl_ms: HOUR_MS });
    await post(page, cluster, "kv/set", { key: "kept/leased", value: "a", lease });
    await post(page, cluster, "kv/set", { key: "kept/gone", value: "a", ttl_ms: HOUR_MS });
    await open(page, cluster.url(), "data?prefix=kept/");
    await edit(page, "kept/leased", "b");
    await confirm(page, "Save");
    expect(await read(cluster, "kept/leased")).toMatchObject({ value: "b", lease });

    await edit(page, "kept/gone", "b");
    await cluster.run("kv", "del", "kept/gone");
    await answer(page, "Save");
    await expect(dialog(page).getByRole("alert")).toBeVisible();
    await confirm(page, "Save");
    expect(await read(cluster, "kept/gone")).toMatchObject({ value: "b", ttl_ms: expect.any(Number) });
});

test("a number can become any value, as with kv set", async ({ page, cluster }) => {
    await open(page, cluster.url(), "data?prefix=retyped");
    for (const value of ["007", "hello", "", "9223372036854775808", "124"]) {
        await cluster.run("kv", "set", "retyped", "123");
        await expect(rows(page, "Keys")).toContainText("retyped123");
        await edit(page, "retyped", value);
        await confirm(page, "Save");
        const key = await read(cluster, "retyped");
        expect([key.value, key.counter ?? false]).toEqual([value, value === "124"]);
    }
});

test.describe("on a phone", () => {
    test.use({ viewport: { width: 390, height: 844 }, hasTouch: true });

    test("the second tap of a double tap answers no question", async ({ page, cluster }) => {
        await cluster.run("kv", "set", "tapped", "a");
        await page.clock.install();
        await open(page, cluster.url(), "data?prefix=tapped");
        await expect(button(page, "Delete tapped")).toBeVisible();
        await page.clock.pauseAt(Date.now() + 5_000);
        // Which button appears under the finger depends on the row, so this taps both.
        const tapBoth = async () => {
            for (const each of (await dialog(page).locator(".row.end button").all()).reverse()) {
                const { x, y, width, height } = (await each.boundingBox())!;
                await page.touchscreen.tap(x + width / 2, y + height / 2);
            }
        };
        const waitFor = (label: string) =>
            expect(async () => {
                await page.clock.runFor(5);
                expect(await dialog(page).getByRole("button", { name: label, exact: true }).count()).toBe(1);
            }).toPass({ intervals: [50], timeout: 30_000 });

        await button(page, "Delete tapped").tap();
        await waitFor("Delete");
        await tapBoth();
        expect((await read(cluster, "tapped")).value).toBe("a");
        await expect(dialog(page)).toBeVisible();

        await cluster.run("kv", "set", "tapped", "b");
        await page.clock.runFor(1_000);
        await answer(page, "Delete");
        await waitFor("Delete anyway");
        await tapBoth();
        expect((await read(cluster, "tapped")).value).toBe("b");
        await page.clock.resume();
        await confirm(page, "Delete anyway");
    });
});

for (const outcome of ["failure", "success"]) {
    test(`the late ${outcome} of a closed Save leaves the next form open`, async ({ page, cluster }) => {
        const [slow, other] = [`${outcome}/slow`, `${outcome}/other`];
        for (const key of [slow, other]) await cluster.run("kv", "set", key, "a");
        await open(page, cluster.url(), `data?prefix=${outcome}/`);
        let release = () => {};
        const released = new Promise<void>((resolve) => (release = resolve));
        await page.route("**/v1/quorate-kv/set", (route) => released.then(() => route.continue()));
        await edit(page, slow, "saved");
        await answer(page, "Save");
        await answer(page, "Close");
        await edit(page, other, "typed");
        if (outcome === "failure") await cluster.run("kv", "set", slow, "changed");
        release();

        if (outcome === "failure") await expect(dialog(page).getByRole("alert")).toContainText(slow);
        else await expect(rows(page, "Keys").last()).toContainText("saved");
        await expect(dialog(page).getByRole("textbox", { name: "Value" })).toHaveValue("typed");
        await confirm(page, "Save");
        if (outcome === "failure") {
            await expect(page.getByRole("alert")).toContainText(slow);
            await expectAccessible(page);
            await button(page, "Dismiss").click();
        }
        await expect(page.getByRole("alert")).toHaveCount(0);
    });
}

/** Edits and deletes `name` while the administrator changes it, and creates it again. */
async function exercise(page: Page, cluster: Cluster, kind: string, name: string, values: string[]) {
    const [first, typed, second, third] = values;
    await cluster.run("kv", "set", name, first, "--ttl", "1h");
    await edit(page, name, typed);
    await cluster.run("kv", "set", name, second, "--ttl", "10m");
    await expectConflict(page, "Save");
    expect((await read(cluster, name)).value).toBe(second);
    const { ttl_ms } = await read(cluster, name);
    await confirm(page, "Overwrite");
    const saved = await read(cluster, name);
    expect(saved.value).toBe(typed);
    expect(saved.ttl_ms).toBeLessThan(ttl_ms);

    await button(page, `Delete ${name}`).click();
    await expect(dialog(page).locator(".current-value")).toHaveText(typed);
    await cluster.run("kv", "set", name, third);
    await expectConflict(page, "Delete");
    expect((await read(cluster, name)).value).toBe(third);
    await confirm(page, "Delete anyway");
    expect((await read(cluster, name)).value).toBeNull();

    await button(page, `New ${kind}`).click();
    await field(page, "Name").fill(name);
    await dialog(page).getByRole("textbox", { name: "Value" }).fill(first);
    await confirm(page, "Save");
    await button(page, `Delete ${name}`).click();
    await runInstead(page, cluster);
    expect((await read(cluster, name)).value).toBeNull();
}

for (const [kind, values, foreign] of [
    ["counter", ["0", "2", "3", "4"], "text"],
    ["register", ["a", "b", "c", "d"], "5"],
] as const) {
    test(`a token for ${kind}s edits them, and not the other kind`, async ({ page, secured }) => {
        const token = await secured.token(`only-${kind}`, `${kind}:${kind}/*=write`);
        await secured.run("kv", "set", `${kind}/foreign`, foreign);
        await open(page, secured.url(), "data", token);
        await exercise(page, secured, kind, `${kind}/own`, [...values]);

        await button(page, `New ${kind}`).click();
        await field(page, "Name").fill(`${kind}/foreign`);
        await dialog(page).getByRole("textbox", { name: "Value" }).fill(values[0]);
        await answer(page, "Save");
        await expect(dialog(page).getByRole("alert")).toBeVisible();
        expect((await read(secured, `${kind}/foreign`)).value).toBe(foreign);
    });
}

test("a token for one kind detaches another's lease only on request", async ({ page, secured }) => {
    const { lease } = await post(page, secured, "locks/acquire", { name: "held", ttl_ms: HOUR_MS });
    await post(page, secured, "kv/set", { key: "held/a", value: "1", lease });
    await open(page, secured.url(), "data", await secured.token("held", "counter:held/*=write"));
    await edit(page, "held/a", "9223372036854775808");
    await answer(page, "Save");
    await expect(dialog(page).getByRole("alert")).toContainText("whole number");
    await field(page, "Value").fill("2");
    await answer(page, "Save");
    await expect(dialog(page).getByRole("alert")).toContainText("lease");
    expect(await read(secured, "held/a")).toMatchObject({ value: "1", lease });
    await field(page, "TTL").fill("");
    await confirm(page, "Save");
    const key = await read(secured, "held/a");
    expect([key.value, key.lease]).toEqual(["2", undefined]);
});

test("a token for a prefix of both kinds gets one list, and the service kv", async ({ page, secured }) => {
    const token = await secured.token("both-kinds", "counter:team/*=write", "register:team/*=write");
    await open(page, secured.url(), "data", token);
    await exercise(page, secured, "key", "team/a", ["1", "b", "c", "4"]);
    await page.getByRole("link", { name: "Services" }).click();
    await button(page, "kv").click();
    await expect(
        page.getByRole("group", { name: "Commands" }).getByRole("button", { name: "set" }),
    ).toBeVisible();
});
