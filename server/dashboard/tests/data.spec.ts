import { expect, expectAccessible, open, test } from "./harness";
import { answer, button, HOSTILE, HOSTILE_SHOWN, post, rows, runInstead } from "./steps";

test("counters are paged by prefix, and follow changes", async ({ page, cluster }) => {
    const names = Array.from({ length: 25 }, (_, index) => `paged/${index + 10}`);
    await post(
        page,
        cluster,
        "batch",
        names.map((name) => ({ counter: { set: { name, value: 1 } } })),
    );
    await post(page, cluster, "keys/expire", { counter: "paged/10", ttl_ms: 3_600_000 });
    await open(page, cluster.url(), "data?prefix=paged/");
    const counters = rows(page, "Keys");
    await expect(counters).toHaveCount(20);

    const ttl = counters.first().locator("[data-title=TTL]");
    await expect(ttl).toHaveText(/^\d+ min \d\d s$/);
    const before = await ttl.innerText();
    await post(page, cluster, "counter/add", { name: "paged/11", amount: 41 });
    await expect(counters.nth(1).locator("[data-title=Value]")).toHaveText("42");
    await expect(ttl).not.toHaveText(before);
    await expect(page.getByRole("table", { name: "Recent log" })).toContainText(
        'counter add name="paged/11" amount=41',
    );
    await button(page, "Pause").click();
    await post(page, cluster, "counter/set", { name: "paged/11", value: 7 });
    await expect(counters.nth(1).locator("[data-title=Value]")).toHaveText("7");
    await expect(page.getByRole("table", { name: "Recent log" })).not.toContainText('"paged/11" value=7');
    await expectAccessible(page);

    await button(page, "Next").click();
    await expect(counters).toHaveCount(5);
    await page.getByLabel("Prefix").fill("paged/1");
    await expect(counters).toHaveCount(10);
    await page.getByLabel("Prefix").fill("paged/x");
    await expect(page.getByText("No keys begin with this prefix.")).toBeVisible();
});

test("an edit that conflicts shows the new value, and keeps the input", async ({ page, cluster }) => {
    await cluster.run("client", "set", "9223372036854775807", "--counter", "edited");
    await open(page, cluster.url(), "data?prefix=edited");
    await expect(rows(page, "Keys")).toContainText("9,223,372,036,854,775,807");
    await button(page, "Edit edited").press("Enter");
    const [dialog, value] = [page.getByRole("dialog"), page.getByLabel("Value")];
    await expect(value).toBeFocused();
    await value.fill("-9223372036854775807");
    await cluster.run("client", "minus", "1", "--counter", "edited");
    await value.press("Enter");
    await expect(dialog).toContainText("Its value is now:9,223,372,036,854,775,806");
    await expect(value).toHaveValue("-9223372036854775807");
    expect(await cluster.run("client", "get", "edited")).toBe("9223372036854775806");

    await answer(page, "Overwrite");
    await expect(button(page, "Edit edited")).toBeFocused();
    expect(await cluster.run("client", "get", "edited")).toBe("-9223372036854775807");
    await button(page, "Delete edited").click();
    await answer(page, "Delete");
    await expect(page.getByText("No keys begin with this prefix.")).toBeVisible();
});

test("names and texts stay text, also on the command line", async ({ page, cluster }) => {
    const [name, shown] = [`-${HOSTILE}`, `-${HOSTILE_SHOWN}`];
    await open(page, cluster.url(), "data?prefix=-");
    await button(page, "New key").click();
    await page.getByLabel("Name").fill(name);
    await page.getByLabel("Value").fill("<b>one</b>\n\x1b[2J");
    await answer(page, "Save");
    const cells = rows(page, "Keys").getByRole("cell");
    await expect(cells).toContainText([shown, "<b>one</b>\\n\\u001b[2J"]);

    await button(page, `Edit ${shown}`).click();
    await page.getByLabel("Value").fill(HOSTILE);
    await runInstead(page, cluster);
    await expect(cells.nth(1)).toHaveText(HOSTILE_SHOWN);
    await button(page, `Delete ${shown}`).click();
    await runInstead(page, cluster);
    await expect(page.getByText("No keys begin with this prefix.")).toBeVisible();
});

test("emoji and Persian are shown as written, and stray invisible characters are not", async ({
    page,
    cluster,
}) => {
    const written = [
        "👩\u200d👩\u200d👧 ❤\ufe0f ⭐\ufe0f 1\ufe0f\u20e3 🏳\ufe0f\u200d🌈 👩🏽\u200d💻",
        "🏴\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f}",
        "می\u200cخواهم",
        "ශ්\u200dරී",
    ];
    const escaped = {
        "ad\u200dmin\u200c a\ufe0f": "ad\\u200dmin\\u200c a\\ufe0f",
        "می\u200c \u202eمی\u200c\u200cخ": "می\\u200c \\u202eمی\\u200c\\u200cخ",
        "😀\u200d😀 😀\u{e0061}": "😀\\u200d😀 😀\\udb40\\udc61",
    };
    for (const [index, value] of [...written, ...Object.keys(escaped)].entries())
        await post(page, cluster, "kv/set", { key: `script/${index}${written[index] ?? ""}`, value });
    await open(page, cluster.url(), "data?prefix=script/");
    const cells = (title: string) => rows(page, "Keys").locator(`[data-title=${title}]`);
    await expect(cells("Value")).toHaveCount(7);
    expect(await cells("Value").allTextContents()).toEqual([...written, ...Object.values(escaped)]);
    expect(await cells("Name").nth(2).textContent()).toBe(`script/2${written[2]}`);
    await rows(page, "Keys").first().getByRole("button", { name: "Delete" }).click();
    await expect(page.getByRole("dialog").locator("code")).toContainText(`'script/0${written[0]}'`);
    expect(await runInstead(page, cluster)).toContain("1");
});

test("long, empty and binary values are shown, and an edit keeps the TTL", async ({ page, cluster }) => {
    await post(page, cluster, "keys/set", {
        register: "odd/binary",
        value: { base64: "gP8A" },
        ttl_ms: 3_600_000,
    });
    await post(page, cluster, "register/set", { name: "odd/empty", text: "" });
    await post(page, cluster, "register/set", {
        name: `odd/${"n".repeat(250)}`,
        text: `${"x".repeat(5_000)}end`,
    });
    await open(page, cluster.url(), "data?prefix=odd/");
    const values = rows(page, "Keys").locator("[data-title=Value]");
    await expect(values).toHaveText([/^3 bytes.*gP8A$/, "empty", /^x{160}… Show all$/]);
    await values.getByRole("button").click();
    await expect(values.last()).toContainText("xend");

    await button(page, "Edit odd/binary").click();
    await page.getByLabel("Value, as JSON").fill('{"base64":"gP8B"}');
    await expectAccessible(page);
    await answer(page, "Save");
    await expect(values.first()).toContainText("gP8B");
    expect(await post(page, cluster, "keys/get", { register: "odd/binary" })).toHaveProperty("ttl_ms");

    await button(page, "New key").click();
    await page.getByLabel("Name").fill("odd/empty");
    await page.getByLabel("Value").fill("new");
    await page.getByLabel("TTL").fill("1h");
    await answer(page, "Save");
    await expect(page.getByRole("dialog").getByRole("alert")).toContainText("exists already");
    await runInstead(page, cluster);
    await expect(values.nth(1)).toHaveText("new");
});

test("the log shows housekeeping only on request", async ({ page, cluster }) => {
    await cluster.run("client", "add", "tidy", "1");
    await open(page, cluster.url(), "data");
    const log = page.getByRole("table", { name: "Recent log" });
    await expect(log).toContainText('name="tidy"');
    await expect(log).not.toContainText("session open");
    await button(page, "Housekeeping").click();
    // Ticks push a row out of the table within seconds, so each try opens a new session.
    await expect(async () => {
        await cluster.run("client", "add", "tidy", "1");
        await expect(log).toContainText("session open", { timeout: 5_000 });
    }).toPass();
});

test("the log shows each command of an atomic batch", async ({ page, cluster }) => {
    const data = [
        { counter: { add: { name: "batch/number", amount: 1 } } },
        { register: { set: { name: "batch/text", text: "x" } } },
    ];
    const headers = { "Quorate-Atomic": "true" };
    await expect(await page.request.post(`${cluster.url()}/v1/batch`, { data, headers })).toBeOK();
    await open(page, cluster.url(), "data");
    const batch = rows(page, "Recent log").filter({ hasText: "atomic batch" });
    await expect(batch).toContainText(
        /counter add .*name="batch\/number".*register set .*name="batch\/text"/,
    );
});

test("one list has both kinds, and every page has the cluster's name", async ({ page, ownCluster }) => {
    const cluster = await ownCluster("1", "--bare");
    await post(page, cluster, "cluster/settings", { "cluster-name": "staging" });
    await post(page, cluster, "counter/set", { name: "default", value: 1 });
    await post(page, cluster, "register/set", { name: "default", text: "hidden" });
    await cluster.run("kv", "set", "color", "blue");
    await open(page, cluster.url(), "data");
    await expect(rows(page, "Keys")).toContainText([/colorblue/, /default1 hides a register/]);
    await button(page, "Edit color").click();
    await page.getByLabel("Value").fill("41");
    await answer(page, "Save");
    await expect(page.getByRole("dialog")).toBeHidden();
    expect(await cluster.run("client", "add", "color", "1")).toBe("42");
    for (const name of ["Cluster", "Data", "Locks", "Jobs", "Services"]) {
        await page.getByRole("link", { name, exact: true }).click();
        await expect(page.getByRole("banner")).toContainText("staging");
    }
});
