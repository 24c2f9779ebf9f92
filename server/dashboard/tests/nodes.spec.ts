import { X509Certificate } from "node:crypto";

import { expect, expectAccessible, open, test } from "./harness";

// As for a user, the browser does not know the cluster's CA.
test.use({ ignoreHTTPSErrors: false });

test("the owner of the last node checks its certificate, logs in, and reads one finding", async ({
    page,
    context,
    nodes,
}) => {
    nodes.powerOff("db1");
    nodes.powerOff("db2");
    const { stdout: token, stderr: advice } = nodes.on("db3", "node", "dashboard");
    const origin = nodes.url("db3");
    expect(advice).toContain(`${origin}/ui`);

    const warning = await context.newPage();
    await expect(warning.goto(`${origin}/ui`)).rejects.toThrow("ERR_CERT_AUTHORITY_INVALID");
    await warning.locator("#error-code").click();
    const [pem] = /-----BEGIN.*?END CERTIFICATE-----/s.exec(await warning.locator("body").innerText())!;
    expect(advice).toContain(new X509Certificate(pem).fingerprint256.replaceAll(":", "").toLowerCase());
    await warning.locator("#details-button").click();
    await warning.locator("#proceed-link").click();
    await expect(warning.getByLabel("Token")).toBeVisible();
    await warning.close();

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
