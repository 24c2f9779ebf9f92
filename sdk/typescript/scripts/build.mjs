// Builds the package: ES modules in DIRECTORY, by default dist, and CommonJS in DIRECTORY/cjs.
//
//     node scripts/build.mjs [DIRECTORY]
//
// It does not check types; `npm run lint` does.

import { execFileSync, execSync } from "node:child_process";
import { cpSync, existsSync, readdirSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { fileURLToPath } from "node:url";

const root = fileURLToPath(new URL("..", import.meta.url));
const esm = resolve(process.argv[2] ?? join(root, "dist"));
const cjs = join(esm, "cjs");
// The standard output belongs to `npm pack`, which prints the package's name there.
const options = { cwd: root, stdio: ["ignore", process.stderr, process.stderr] };

// A fresh clone has no compilers. The flags override those that the calling npm passes on.
if (!["typescript", "esbuild"].every((name) => existsSync(join(root, "node_modules", name))))
    execSync(
        "npm ci --prefix . --ignore-scripts --include dev --include optional --no-global --no-dry-run --no-audit",
        options,
    );

const tsc = ["node_modules/typescript/bin/tsc", "-p", "tsconfig.build.json", "--noCheck", "--outDir", esm];
execFileSync(process.execPath, tsc, options);

const { build } = await import("esbuild");
const common = {
    absWorkingDir: root,
    bundle: true,
    platform: "node",
    format: "cjs",
    target: "node20.4",
    keepNames: true,
};
const thread = await build({
    ...common,
    entryPoints: ["src/node/standin-thread.ts"],
    minify: true,
    write: false,
});
const contents = `export const SOURCE = ${JSON.stringify(thread.outputFiles[0].text)};\n`;
writeFileSync(join(esm, "node/standin-source.js"), contents);
await build({
    ...common,
    entryPoints: ["src/node/index.ts", "src/node/testing.ts"],
    outdir: join(cjs, "node"),
    packages: "external",
    // All entry points must have the same `Client`.
    external: ["./index.js"],
    inject: ["src/node/realm.ts"],
    plugins: [
        {
            name: "thread",
            setup: ({ onLoad }) => onLoad({ filter: /standin-source\.ts$/ }, () => ({ contents })),
        },
    ],
});

// The nearest package.json decides the format of a file, also that of a declaration.
writeFileSync(join(esm, "package.json"), '{ "type": "module" }\n');
writeFileSync(join(cjs, "package.json"), '{ "type": "commonjs" }\n');
for (const directory of ["", "node"])
    for (const name of readdirSync(join(esm, directory)).filter((name) => name.endsWith(".d.ts")))
        cpSync(join(esm, directory, name), join(cjs, directory, name));
