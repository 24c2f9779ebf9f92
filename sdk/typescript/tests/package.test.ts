// The built package, as a user's project sees it.

import { cpSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { runInNewContext } from "node:vm";
import { build as esbuild } from "esbuild";
import { build, type Rolldown } from "vite";
import { expect, test } from "vitest";
import { PACKAGE, run } from "./cluster.mjs";
import { checkGuide } from "./guide.mjs";
import { shared } from "./support.js";

test("the examples of the guide compile, run and exit", async () => {
    const guide = join(PACKAGE, "../../docs/book/src/guides/typescript.md");
    expect(await checkGuide(guide, shared.project, shared.plain)).toBeGreaterThan(5);
}, 400_000);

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

const node = async (...args: string[]) => (await run(process.execPath, args, {}, shared.project)).stdout;

test("publint and attw accept the package", async () => {
    const installed = join(shared.project, "packed");
    cpSync(join(shared.project, "node_modules/quorate"), installed, { recursive: true });
    const npm = (...args: string[]) =>
        run("npm", [...args, "--offline"], { HOME: shared.project }, installed);
    // With its scripts, npm would build the copy again.
    await npm("pkg", "delete", "scripts");
    const file = join(installed, (await npm("pack")).stdout.trim());
    await node(join(PACKAGE, "node_modules/.bin/publint"), "--strict", file);
    await node(join(PACKAGE, "node_modules/.bin/attw"), "--no-definitely-typed", file);
}, 400_000);

test("the manifest for git URLs describes the same package", () => {
    const ignored = ["//", "private", "type", "scripts", "devDependencies", "prettier"];
    const fields = (path: string) =>
        Object.entries(JSON.parse(readFileSync(join(PACKAGE, path), "utf8"))).filter(
            ([name]) => !ignored.includes(name),
        );
    // The order of conditions matters.
    expect(JSON.stringify(fields("../../package.json"), null, 1)).toBe(
        JSON.stringify(fields("package.json"), null, 1),
    );
});

test("an error is an instance of its classes in both formats, and of no other", async () => {
    const program = `import("quorate").then((esm) => {
        const cjs = require("quorate");
        class Mine extends cjs.RefusedError {}
        const error = new esm.RefusedError({});
        console.log(esm.Client !== cjs.Client, error instanceof cjs.RefusedError, error instanceof cjs.QuorateError,
            new Mine({}) instanceof esm.RefusedError, new Mine({}) instanceof Mine,
            new cjs.FinalError("") instanceof esm.FinalError);
        console.log(error instanceof cjs.NotAppliedError, error instanceof Mine, null instanceof esm.QuorateError);
    })`;
    expect(await node("-e", program)).toBe("true true true true true true\nfalse false false\n");
});

test.each([
    ["esm", 'import { Client } from "quorate"'],
    ["esm", 'const { Client } = require("quorate")'],
    ["cjs", 'import { Client } from "quorate"'],
] as const)("esbuild's %s bundle runs: %s", async (format, load) => {
    const contents = `${load}; new Client("${shared.plain}", { timeoutMs: 60_000 }).counter("absent").get().then(console.log)`;
    const outfile = join(shared.project, format === "esm" ? "bundle.mjs" : "bundle.cjs");
    await esbuild({
        stdin: { contents, resolveDir: shared.project },
        bundle: true,
        platform: "node",
        format,
        banner: { js: format === "esm" ? 'import { createRequire } from "module";' : "" },
        outfile,
    });
    expect(await node(outfile)).toBe("0n\n");
});
