import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { gzipSync } from "node:zlib";
import { defineConfig, type Plugin } from "vite";

/** The files that the server embeds. */
const FILES = ["app.css", "app.js", "icon.svg", "index.html"];
const MAX_GZIP_BYTES = 150 * 1024;

/** Fails the build if the server could not embed its output. */
const checkOutput: Plugin = {
    name: "check-output",
    writeBundle({ dir = "" }) {
        const names = readdirSync(dir).sort();
        if (names.join() !== FILES.join()) this.error(`expected the files ${FILES}, but built ${names}`);
        const bytes = names.reduce((sum, name) => sum + gzipSync(readFileSync(join(dir, name))).length, 0);
        if (bytes > MAX_GZIP_BYTES) this.error(`${bytes} bytes with gzip; the limit is ${MAX_GZIP_BYTES}`);
    },
};

/** The licences of the libraries ask for this notice in every copy. */
const notices = ["preact", "uplot"].map((name) => `${name}: ${readFileSync(`node_modules/${name}/LICENSE`)}`);

const target = process.env.QUORATE_SERVERS?.split(",")[0] ?? "http://127.0.0.1:8001";

export default defineConfig({
    base: "/ui/",
    plugins: [checkOutput],
    resolve: { tsconfigPaths: true },
    build: {
        outDir: "../ui",
        emptyOutDir: true,
        modulePreload: false,
        // These browsers know `light-dark()` and `AbortSignal.any`.
        target: ["chrome123", "firefox124", "safari17.5"],
        rolldownOptions: {
            output: {
                entryFileNames: "app.js",
                assetFileNames: "app[extname]",
                postFooter: `/*\n${notices.join("\n")}*/`,
            },
        },
    },
    // For `npm run dev`.
    server: { proxy: { "^/(v1/|healthz)": { target, changeOrigin: true, headers: { origin: target } } } },
});
