// The check against the releases notices a break.

import { cpSync, mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import { PACKAGE } from "./cluster.mjs";
import { checkSurface } from "./released.mjs";
import { shared } from "./support.js";

test("the check names an emptied entry point, a renamed field, a removed option and a narrowed type", async () => {
    const project = mkdtempSync(join(shared.project, "broken-"));
    const installed = join(project, "node_modules/quorate");
    cpSync(join(shared.project, "node_modules/quorate"), installed, { recursive: true });
    for (const [name, from, to] of [
        ["node/testing.d.ts", /.+/s, "export {};"],
        ["schema.d.ts", /\battempts\b/g, "tries"],
        ["client.d.ts", /sessionTtlMs\?.*/, ""],
        ["client.d.ts", /discover\?: boolean/, "discover?: true"],
    ] as const) {
        const file = join(installed, "dist", name);
        writeFileSync(file, readFileSync(file, "utf8").replace(from, to));
    }
    const errors = await checkSurface(join(PACKAGE, "src"), project).catch(String);
    for (const path of ["DevCluster", "job()[].attempts", "ClientOptions.sessionTtlMs", "(options).discover"])
        expect(errors).toContain(path);
}, 400_000);
