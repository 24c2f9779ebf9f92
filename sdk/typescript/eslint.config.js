import js from "@eslint/js";
import ts from "typescript-eslint";

export default ts.config(
    { ignores: ["dist", "src/schema.ts"] },
    js.configs.recommended,
    ts.configs.recommended,
    {
        files: ["**/*.mjs"],
        languageOptions: { globals: { console: "readonly", process: "readonly", URL: "readonly" } },
    },
    {
        files: ["src/**"],
        extends: [ts.configs.recommendedTypeChecked],
        languageOptions: { parserOptions: { projectService: true } },
        rules: { eqeqeq: "error" },
    },
    {
        // This code also runs in browsers.
        files: ["src/*.ts"],
        rules: {
            "no-restricted-imports": ["error", { patterns: [{ regex: "^(?!\\./[a-z]+\\.js$)" }] }],
            "no-restricted-globals": ["error", "process", "Buffer", "setImmediate"],
        },
    },
);
