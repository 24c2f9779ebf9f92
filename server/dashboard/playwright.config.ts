import { execFileSync } from "node:child_process";

import { defineConfig } from "@playwright/test";

const findChromium = "command -v chromium || command -v chromium-browser || command -v google-chrome";

export default defineConfig({
    testDir: "tests",
    projects: [{ name: "tests" }, { name: "screenshots", testMatch: "screenshots.ts" }],
    reporter: "list",
    forbidOnly: true,
    workers: 2,
    // Every wait polls for a condition. These limits only end a test that has failed.
    timeout: 120_000,
    expect: { timeout: 30_000 },
    use: {
        actionTimeout: 30_000,
        viewport: { width: 1360, height: 900 },
        // A secured cluster has its own CA.
        ignoreHTTPSErrors: true,
        launchOptions: {
            executablePath:
                process.env.CHROMIUM ?? execFileSync("sh", ["-c", findChromium]).toString().trim(),
            args: ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-sync"],
        },
    },
});
