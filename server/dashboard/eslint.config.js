import js from "@eslint/js";
import ts from "typescript-eslint";

const markup = "/^(dangerouslySetInnerHTML|innerHTML|outerHTML|insertAdjacentHTML)$/";

export default ts.config({ ignores: ["test-results"] }, js.configs.recommended, ts.configs.recommended, {
    files: ["src/**"],
    extends: [ts.configs.recommendedTypeChecked],
    languageOptions: { parserOptions: { projectService: true } },
    rules: {
        eqeqeq: ["error", "always", { null: "ignore" }],
        "no-restricted-syntax": [
            "error",
            {
                selector: `:matches(Identifier, JSXIdentifier)[name=${markup}]`,
                message: "Users' names and texts must stay text.",
            },
        ],
        "no-restricted-globals": ["error", { name: "fetch", message: "Use src/client.ts." }],
    },
});
