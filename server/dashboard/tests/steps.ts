// Steps that the tests of several pages share.

import { X509Certificate } from "node:crypto";

import type { Page } from "@playwright/test";

import { type Cluster, expect } from "./harness";

/** A text that would run or vanish as markup, break a shell's quotes, and reverse its neighbours. */
export const HOSTILE = `<img src=x onerror=alert(1)> 'a' "b" $HOME \u202ez`;
export const HOSTILE_SHOWN = HOSTILE.replace("\u202e", "\\u202e");

/** The fields that `failJobs` reads from the replies to its commands. */
type JobsReply = { id: number; member: number; job: { id: number; token: number } };

/** Posts to `/v1/PATH` as the administrator, and returns the reply. */
export async function post(page: Page, cluster: Cluster, path: string, data: object | string) {
    const token = cluster.url().startsWith("https:") && cluster.adminToken;
    const headers: Record<string, string> = token ? { Authorization: `Bearer ${token}` } : {};
    const response = await page.request.post(`${cluster.url()}/v1/${path}`, { data, headers });
    expect(response.ok(), await response.text()).toBe(true);
    return response.json();
}

/** Submits one job for each error, and lets it fail for good. Returns the ids. One worker stays. */
export async function failJobs(page: Page, cluster: Cluster, queue: string, errors: string[]) {
    const each = <T>(items: T[], command: (item: T, index: number) => object): Promise<JobsReply[]> =>
        post(
            page,
            cluster,
            "batch",
            items.map((item, index) => ({ jobs: command(item, index) })),
        );
    const submitted = await each(errors, (error) => ({
        submit: { queue, payload: `for ${error}`, attempts: 1 },
    }));
    const ids = submitted.map(({ id }) => id);
    // A worker holds one job at a time, and a queue has at most 64 workers.
    const workers = await each(ids.slice(0, 64), (_, index) => ({
        join: { queue, worker: `W${index + 1}`, lease_ms: 3_600_000 },
    }));
    for (let left = ids.length; left > 0; left -= workers.length) {
        const claims = await each(workers.slice(0, left), ({ member }) => ({ claim: { member } }));
        await each(claims, ({ job: { id, token } }) => ({
            fail: { id, token, error: errors[ids.indexOf(id)] },
        }));
    }
    if (workers.length > 1) await each(workers.slice(1), ({ member }) => ({ leave: { member } }));
    return ids;
}

export function button(page: Page, name: string) {
    return page.getByRole("button", { name, exact: true });
}

/** The rows of a table, without its head. */
export function rows(page: Page, table: string) {
    return page.getByRole("table", { name: table, exact: true }).locator("tbody tr");
}

/** Presses a button of the open dialog. */
export async function answer(page: Page, name: string): Promise<void> {
    await page.getByRole("dialog").getByRole("button", { name, exact: true }).click();
}

/** Closes the open dialog, and runs its command line instead. Returns what that prints. */
export async function runInstead(page: Page, cluster: Cluster): Promise<string> {
    const line = await page.getByRole("dialog").locator(".command-line code").innerText();
    await page.keyboard.press("Escape");
    return cluster.shell(line);
}

/** Accepts a server's certificate in another tab, as a user does. Returns its SHA-256 fingerprint. */
export async function acceptCertificate(page: Page, origin: string): Promise<string> {
    const tab = await page.context().newPage();
    await expect(tab.goto(`${origin}/ui/`)).rejects.toThrow("ERR_CERT_AUTHORITY_INVALID");
    await tab.locator("#error-code").click();
    const [pem] = /-----BEGIN.*?END CERTIFICATE-----/s.exec(await tab.locator("body").innerText())!;
    await tab.locator("#details-button").click();
    await tab.locator("#proceed-link").click();
    await expect(tab.getByLabel("Token")).toBeVisible();
    await tab.close();
    return new X509Certificate(pem).fingerprint256.replaceAll(":", "").toLowerCase();
}
