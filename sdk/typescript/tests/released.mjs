// Compiles and runs the programs of a release with the package `quorate` of a project.
//
//     cd PROJECT && node released.mjs SOURCES
//
// SOURCES is the release's `sdk/typescript/src`. `scripts/promises.sh clients` runs this for each release.

import assert from "node:assert/strict";
import { existsSync, mkdtempSync, realpathSync, rmSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { run, tsc } from "./cluster.mjs";
import { surfaceProgram } from "./surface.mjs";

const ENTRY_POINTS = [
    ["index.ts", "quorate"],
    ["node/testing.ts", "quorate/testing"],
];

/** Uses all of each entry point, as an ES module and as CommonJS. */
export async function checkSurface(sources, project) {
    const entries = ENTRY_POINTS.filter(([file]) => existsSync(resolve(sources, file)));
    assert.ok(entries.length > 0, `${sources} has no entry point`);
    const dir = mkdtempSync(join(project, "surface-"));
    try {
        const programs = entries.flatMap(([file, specifier], number) => {
            const code = surfaceProgram(resolve(sources, file), specifier);
            return ["m", "c"].map((format) => {
                writeFileSync(join(dir, `${number}.${format}ts`), code);
                return join(dir, `${number}.${format}js`);
            });
        });
        const compilerOptions = { strict: true, module: "NodeNext", types: [], skipLibCheck: true };
        writeFileSync(join(dir, "tsconfig.json"), JSON.stringify({ compilerOptions }));
        await tsc("--pretty", "-p", dir);
        for (const program of programs) await run(process.execPath, [program]);
    } finally {
        rmSync(dir, { recursive: true });
    }
}

if (realpathSync(process.argv[1]) === fileURLToPath(import.meta.url)) {
    assert.equal(process.argv.length, 3, "usage: node released.mjs SOURCES");
    await checkSurface(process.argv[2], process.cwd());
    console.log("the package has kept the release's exports, members and options");
}
