import { useState } from "preact/hooks";

import { escapeInvisible } from "../format";
import "./lists.css";

const SHORT_ESCAPES: Record<string, string> = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };
const PREVIEW = /^.{0,160}/su;
/** A preview can end within an emoji or a word. */
const CUT_JOINER = /\p{Join_Control}$/u;

/** Escapes, as JSON does, the characters that are invisible or reorder their neighbours. */
export function visible(text: string): string {
    const escape = (unit: string) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`;
    return escapeInvisible(text, (hidden) => SHORT_ESCAPES[hidden] ?? hidden.split("").map(escape).join(""));
}

/** A user's text with its line breaks, in a box that scrolls. */
export function TextBlock({ text }: { text: string }) {
    return (
        <pre class="text-block" tabIndex={0}>
            {text.split("\n").map(visible).join("\n")}
        </pre>
    );
}

/** A user's text in a table. Of a long one, it shows the beginning until the user asks for all. */
export function UserText({ text }: { text: string }) {
    const [isWhole, setWhole] = useState(false);
    const preview = PREVIEW.exec(text)?.[0] ?? "";
    if (preview === text) return <bdi>{visible(text)}</bdi>;
    return (
        <>
            {isWhole ? <TextBlock text={text} /> : <bdi>{visible(preview.replace(CUT_JOINER, ""))}… </bdi>}
            <button type="button" class="inline" aria-expanded={isWhole} onClick={() => setWhole(!isWhole)}>
                {isWhole ? "Show less" : "Show all"}
            </button>
        </>
    );
}
