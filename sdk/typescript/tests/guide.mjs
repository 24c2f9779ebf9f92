// Type-checks and runs the examples of a guide, with the package `quorate` of a project.
//
//     cd PROJECT && node guide.mjs GUIDE
//
// Each example must exit by itself, and print what the comments after its `console.log` calls say.

import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, realpathSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { BINARY, run, tsc } from "./cluster.mjs";

/** Returns the number of examples. */
export async function checkGuide(guide, project, server) {
    const examples = [...readFileSync(guide, "utf8").matchAll(/^```ts\n(.*?)^```$/gms)].map(
        ([, code]) => code,
    );
    assert.ok(examples.length > 0, `${guide} has no examples`);
    const dir = mkdtempSync(join(project, "examples-"));
    try {
        examples.forEach((code, number) => writeFileSync(join(dir, `${number}.mts`), code));
        // The package's types must hold without Node's.
        const compilerOptions = {
            strict: true,
            target: "ES2022",
            module: "NodeNext",
            types: [],
            skipDefaultLibCheck: true,
        };
        writeFileSync(join(dir, "tsconfig.json"), JSON.stringify({ compilerOptions }));
        await tsc("-p", dir);
        for (const [number, code] of examples.entries()) {
            const printed = await run(process.execPath, [join(dir, `${number}.mjs`)], {
                QUORATE_SERVERS: server,
                QUORATE_BIN: BINARY,
            });
            const expected = [...code.matchAll(/console\.log\(.*\); \/\/ (.*\n)/g)].map(([, line]) => line);
            assert.deepEqual({ code, ...printed }, { code, stdout: expected.join(""), stderr: "" });
        }
    } finally {
        rmSync(dir, { recursive: true });
    }
    return examples.length;
}

if (realpathSync(process.argv[1]) === fileURLToPath(import.meta.url)) {
    assert.equal(process.argv.length, 3, "usage: node guide.mjs GUIDE");
    process.env.QUORATE_BIN = BINARY;
    const cluster = await createRequire(resolve("package.json"))("quorate/testing").DevCluster.start();
    try {
        console.log(
            `${await checkGuide(process.argv[2], process.cwd(), cluster.servers[0])} examples passed`,
        );
    } finally {
        await cluster.stop();
    }
}
