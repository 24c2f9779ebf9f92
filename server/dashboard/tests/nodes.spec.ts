import { expect, expectAccessible, open, test } from "./harness";
import { acceptCertificate, answer, button } from "./steps";

// As for a user, the browser does not know the cluster's CA.
test.use({ ignoreHTTPSErrors: false });

test("the owner of the last node checks its certificate, logs in, and reads one finding", async ({
    page,
    nodes,
}) => {
    nodes.powerOff("db1");
    nodes.powerOff("db2");
    const { stdout: token, stderr: advice } = nodes.on("db3", "node", "dashboard");
    const origin = nodes.url("db3");
    expect(advice).toContain(`${origin}/ui`);

    expect(advice).toContain(await acceptCertificate(page, origin));

    await open(page, origin, "", token.trim());
    await expect(page.getByRole("navigation").getByRole("link")).toHaveText(["Cluster"]);
    const [summary, diagnosis, servers] = [0, 1, 2].map((index) => page.getByRole("region").nth(index));
    await expect(diagnosis.getByRole("article")).toHaveText([/db1 and db2/]);
    await expect(diagnosis).toContainText(`quorate node --data ${nodes.dir}/db2`);
    expect((await diagnosis.boundingBox())?.width).toBe((await summary.boundingBox())?.width);
    await expect(servers.getByRole("listitem", { name: "db3" })).toContainText(/Disk\d.*Memory\d.*Version\d/);
    await expect(page.getByRole("region", { name: "Events" })).toContainText("db1");
    await expect(summary).toContainText("Last backup");
    await expectAccessible(page);
});

test("an administrator moves the primary, and sees a node fail and return", async ({ page, nodes }) => {
    const summary = page.getByRole("region", { name: "Summary" });
    const { primary } = JSON.parse(nodes.on("db1", "cluster", "status", "--json").stdout);
    const [target, other] = ["db1", "db2", "db3"].filter((name) => name !== primary);
    for (const name of [target, other]) await acceptCertificate(page, nodes.url(name));
    await open(page, nodes.url(target), "", nodes.adminToken);
    await expect(summary).toContainText("The cluster is healthy and can write");

    // Only a trial cluster lets the page kill a server.
    await expect(page.getByRole("region", { name: "Servers" }).getByRole("button")).toHaveText([
        "Make primary",
        "Make primary",
    ]);
    await button(page, `Make primary ${target}`).click();
    await answer(page, "Make primary");
    await expect(summary).toContainText(`${target} is the primary`);

    nodes.powerOff(target);
    await expect(page.getByText(`via ${other}`)).toBeVisible();
    await expect(summary).toContainText(new RegExp(`can write.* is the primary. ${target} is dead`));
    await expect(page.getByRole("region", { name: "What is wrong" })).toContainText(
        `quorate node --data ${nodes.dir}/${target}`,
    );

    nodes.powerOn(target);
    await expect(summary).toContainText("The cluster is healthy and can write");
});
