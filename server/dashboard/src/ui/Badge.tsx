import type { ComponentChildren } from "preact";

import { Icon, type Tone } from "./Icon";

/** A state in a word or two. */
export function Badge({ tone = "neutral", children }: { tone?: Tone; children: ComponentChildren }) {
    return (
        <span class={`badge ${tone}`}>
            {tone !== "neutral" && <Icon name={tone} />}
            {children}
        </span>
    );
}
