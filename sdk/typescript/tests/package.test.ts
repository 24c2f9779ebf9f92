// The built package, as a user's project sees it.

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { runInNewContext } from "node:vm";
import { build, type Rolldown } from "vite";
import { expect, test } from "vitest";
import { PACKAGE } from "./cluster.mjs";
import { checkGuide } from "./guide.mjs";
import { shared } from "./support.js";

test("the examples of the guide compile, run and exit", async () => {
    const guide = join(PACKAGE, "../../docs/book/src/guides/typescript.md");
    expect(await checkGuide(guide, shared.project, shared.plain)).toBeGreaterThan(5);
});

test("a bundle for browsers has only the package's modules, and runs without Node's globals", async () => {
    const entry = join(shared.project, "page.js");
    writeFileSync(entry, 'export { Client } from "quorate";');
    const lib = { entry, name: "page", formats: ["iife" as const] };
    const built = await build({
        root: shared.project,
        configFile: false,
        logLevel: "error",
        build: { write: false, lib },
    });
    const [{ code, moduleIds }] = (built as Rolldown.RolldownOutput[])[0]!.output;
    expect(moduleIds.filter((id) => !/quorate\/dist\/\w+\.js$/.test(id))).toEqual([entry]);

    const timers = { setTimeout, clearTimeout, setInterval, clearInterval, queueMicrotask, performance };
    const web = { ...timers, fetch, crypto, URL, AbortController, TextDecoder };
    const { Client } = runInNewContext(`${code}; page`, web);
    const client = new Client(shared.plain, { timeoutMs: 60_000 });
    const counter = client.counter("page");
    const watches = [1, 2, 3, 4].map(() => counter.watch({ from: 0 }).next());
    await expect(watches.pop()).rejects.toThrow("a page can have 3 watches");
    expect(await counter.add(2n ** 60n + 1n)).toBe(2n ** 60n + 1n);
    for (const { value } of await Promise.all(watches)) expect(value.value).toBe(2n ** 60n + 1n);
    await client.close();
});
