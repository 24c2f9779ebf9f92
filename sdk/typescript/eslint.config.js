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
        // A project in CommonJS, with Jest's defaults.
        files: ["tests/app/*.js"],
        languageOptions: {
            sourceType: "commonjs",
            globals: {
                afterAll: false,
                beforeAll: false,
                expect: false,
                fetch: false,
                jest: false,
                test: false,
            },
        },
        rules: { "@typescript-eslint/no-require-imports": "off" },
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
