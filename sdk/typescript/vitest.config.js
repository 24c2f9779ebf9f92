import { defineConfig } from "vitest/config";

export default defineConfig({
    test: {
        include: ["tests/*.test.ts"],
        globalSetup: "tests/setup.mjs",
        // The limits only end a test that hangs. A busy machine may take long.
        testTimeout: 120_000,
        expect: { poll: { timeout: 60_000, interval: 20 } },
        // No test may find the user's settings.
        env: { HOME: "", XDG_CONFIG_HOME: "", QUORATE_SERVERS: "", QUORATE_CA: "", QUORATE_TOKEN_FILE: "" },
        // Most tests wait for servers.
        maxWorkers: 3,
        isolate: false,
    },
});
