import { expect, expectAccessible, open, test } from "./harness";
import { answer, button, failJobs, HOSTILE, HOSTILE_SHOWN, rows, runInstead } from "./steps";

test("retry and cancel apply to the matches on all pages", async ({ page, cluster }) => {
    // More than one list and one batch can hold.
    const errors = [...Array<string>(1_010).fill("Timeout"), "disk full", "disk full", HOSTILE];
    const ids = await failJobs(page, cluster, "bulk", errors);
    const counts = async () =>
        JSON.parse(await cluster.run("query", "jobs", "queues", "prefix=bulk", "--json")).queues[0].jobs;
    await open(page, cluster.url(), "jobs?prefix=bulk");
    const [failed, filter] = [rows(page, "Failed jobs"), page.getByLabel("Filter")];
    await expect(rows(page, "Queues").locator("[data-title=Failed]")).toHaveText("1,013");
    await expect(rows(page, "Workers").getByRole("cell")).toContainText(["W1", "idle"]);
    await button(page, "Next").click();
    await expect(failed.first()).toContainText(String(ids[20]));

    await filter.fill("<img");
    await expect(failed.locator("[data-title=Error]")).toHaveText([HOSTILE_SHOWN]);
    await expectAccessible(page);
    await button(page, String(ids.at(-1))).click();
    await expect(page.getByRole("dialog")).toContainText(`for ${HOSTILE_SHOWN}`);
    await answer(page, "Close");

    await filter.fill("timeout");
    await button(page, "Retry all matches").click();
    await expect(page.getByRole("heading", { name: "Retry 1,010 failed jobs of bulk?" })).toBeVisible();
    await cluster.run("jobs", "cancel", String(ids[0]));
    await cluster.run("jobs", "retry", String(ids[0]));
    await answer(page, "Retry 1,010 jobs");
    await expect(
        page.getByText("Retried 1,009 of 1,010 jobs. Somebody else has dealt with 1."),
    ).toBeVisible();
    expect(await counts()).toMatchObject({ ready: 1_010, dead: 3 });

    await expect(page.getByRole("dialog")).toBeHidden();
    await filter.fill("disk");
    await button(page, "Cancel all matches").click();
    await answer(page, "Cancel 2 jobs");
    await expect(page.getByText("No failed job matches the filter.")).toBeVisible();
    expect(await counts()).toMatchObject({ ready: 1_010, dead: 1, cancelled: 2 });
});

test("the command lines do what the buttons do", async ({ page, cluster }) => {
    const ids = await failJobs(page, cluster, "-lines", ["one", "two", "three", "three", "four"]);
    const state = async (id: number) =>
        JSON.parse(await cluster.run("jobs", "status", String(id), "--json")).state;
    await open(page, cluster.url(), "jobs?queue=-lines");
    await button(page, `Retry job ${ids[0]}`).click();
    await answer(page, "Retry 1 job");
    await expect(page.getByRole("dialog")).toBeHidden();
    await button(page, `Cancel job ${ids[1]}`).click();
    await runInstead(page, cluster);
    await page.getByLabel("Filter").fill("three");
    await button(page, "Cancel all matches").click();
    await runInstead(page, cluster);
    await page.getByLabel("Filter").fill("");
    await button(page, "Retry all").click();
    await runInstead(page, cluster);
    expect(await Promise.all(ids.map(state))).toEqual([
        "ready",
        "cancelled",
        "cancelled",
        "cancelled",
        "ready",
    ]);
});

test("a queue is paused and resumed", async ({ page, cluster }) => {
    await cluster.run("jobs", "pause", "--queue", "resting");
    await cluster.run("jobs", "submit", "--queue", "resting", "x");
    await open(page, cluster.url(), "jobs?prefix=resting");
    await expect(rows(page, "Queues")).toContainText("paused");
    await button(page, "Resume the queue resting").click();
    await answer(page, "Resume");
    await expect(rows(page, "Queues")).not.toContainText("paused");
    await button(page, "Pause the queue resting").click();
    await runInstead(page, cluster);
    await expect(rows(page, "Queues")).toContainText("paused");
});

test("a schedule is paused and run, and its job is listed in each state", async ({ page, cluster }) => {
    await cluster.run("jobs", "schedule", "add", "yearly", "--cron=0 3 1 1 *", "--queue=states");
    await open(page, cluster.url(), "jobs?queue=states");
    await button(page, "Pause the schedule yearly").click();
    await answer(page, "Pause");
    await expect(rows(page, "Schedules")).toContainText("paused");
    await button(page, "Run the schedule yearly").click();
    await runInstead(page, cluster);
    await page.getByRole("combobox").selectOption("ready");
    await expect(rows(page, "Ready jobs")).toHaveCount(1);
    await expectAccessible(page);
    await button(page, "Cancel all").click();
    await answer(page, "Cancel 1 job");
    await expect(page.getByText("This queue has no ready jobs.")).toBeVisible();
    await page.getByRole("combobox").selectOption("cancelled");
    await expect(rows(page, "Cancelled jobs")).toHaveCount(1);
    await cluster.run("jobs", "schedule", "remove", "yearly");
});

test("schedules and tracebacks are shown", async ({ page, cluster }) => {
    await cluster.run("jobs", "schedule", "add", "nightly", "--cron=0 3 1 1 *", "--queue=traced");
    await cluster.run("jobs", "schedule", "add", "often", "--every=90m", "--queue=elsewhere");
    await cluster.run("jobs", "schedule", "pause", "often");
    const id = (await cluster.run("jobs", "submit", "--queue=traced", "--attempts=1", "x")).trim();
    const failing = ["sh", "-c", "echo '<b>the cause' >&2; seq 400 >&2; exit 1"];
    await expect(
        cluster.run("jobs", "work", "--queue=traced", "--until-empty", "--", ...failing),
    ).rejects.toThrow();

    await open(page, cluster.url(), "jobs?queue=traced");
    await expect(rows(page, "Schedules")).toContainText([/0 3 1 1 \* \(UTC\)/, /every 90 min.*paused/]);
    await expectAccessible(page);
    await button(page, id).click();
    await expect(page.getByRole("dialog")).toContainText("<b>the cause");
    for (const name of ["nightly", "often"]) await cluster.run("jobs", "schedule", "remove", name);
});

test("a job that has changed since the question is a conflict", async ({ page, cluster }) => {
    const state = async (id: number | string) =>
        JSON.parse(await cluster.run("jobs", "status", String(id), "--json")).state;
    const conflict = page.getByRole("dialog").getByRole("alert");
    const [failed] = await failJobs(page, cluster, "revived", ["one"]);
    await open(page, cluster.url(), "jobs?queue=revived");
    await button(page, `Retry job ${failed}`).click();
    await cluster.run("jobs", "cancel", String(failed));
    await answer(page, "Retry 1 job");
    await expect(conflict).toContainText("Conflict");
    expect(await state(failed)).toBe("cancelled");
    await answer(page, "Close");

    const id = await cluster.run("jobs", "submit", "--queue=started", "x");
    await open(page, cluster.url(), "jobs?queue=started&state=ready");
    await button(page, `Cancel job ${id}`).click();
    await expect(page.getByRole("heading", { name: "Cancel 1 ready job of started?" })).toBeVisible();
    const join = ["call", "jobs", "join", "queue=started", "worker=W1", "lease_ms=3600000", "--json"];
    await cluster.run("call", "jobs", "claim", `member=${JSON.parse(await cluster.run(...join)).member}`);
    await answer(page, "Cancel 1 job");
    await expect(conflict).toContainText("Conflict");
    expect(await state(id)).toBe("running");
});

test("a schedule that was replaced since the question is not run", async ({ page, cluster }) => {
    const add = ["jobs", "schedule", "add", "replaced", "--cron=0 3 1 1 *", "--queue=replaced"];
    await cluster.run(...add, "old");
    await open(page, cluster.url(), "jobs");
    await button(page, "Run the schedule replaced").click();
    await cluster.run(...add, "new");
    await answer(page, "Run");
    await expect(page.getByRole("dialog").getByRole("alert")).toContainText("has changed");
    expect(await cluster.run("jobs", "list")).not.toContain("replaced");
    await cluster.run("jobs", "schedule", "remove", "replaced");
});

test.describe("in Berlin", () => {
    test.use({ timezoneId: "Europe/Berlin" });

    test("the page shows delayed jobs, rate limits, results and time zones", async ({ page, cluster }) => {
        const jobs = (verb: string, ...args: string[]) => cluster.run("jobs", verb, "--queue=shown", ...args);
        const id = await jobs("submit", "quiet");
        await jobs("work", "--until-empty", "--", "tr", "a-z", "A-Z");
        for (const key of ["a", "a", "b"]) await jobs("submit", "--delay=1h", `--key=${key}`, "x");
        await jobs("limit", "--rate=100/s");
        await jobs("limit", "--rate=10/90m", "--per-key");
        await cluster.run("jobs", "schedule", "add", "zoned", "--cron=0 3 1 1 *", "--queue=shown");

        await open(page, cluster.url(), "jobs?prefix=shown&queue=shown&state=done");
        const cell = (table: string, title: string) => rows(page, table).locator(`[data-title="${title}"]`);
        await expect(cell("Queues", "Waiting")).toHaveText("1");
        await expect(cell("Queues", "Delayed")).toHaveText("2");
        await expect(cell("Queues", "Rate limit")).toHaveText("100 per 1 s, 10 per 90 min for each key");
        await expect(cell("Schedules", "Next slot")).toHaveText(/04:00:00 CET$/);
        await expect(cell("Done jobs", "Done at")).toHaveText(/ CES?T$/);
        await expectAccessible(page);
        await button(page, id).click();
        await expect(page.getByRole("dialog").locator("pre")).toHaveText(["quiet", "QUIET"]);
        await cluster.run("jobs", "schedule", "remove", "zoned");
    });
});
