import type { ComponentChildren } from "preact";
import { OutcomeUnknownError } from "quorate";

import { Icon, type Tone } from "./Icon";

/** A message in a box. Screen readers announce it. */
export function Note({ tone, children }: { tone: Tone; children: ComponentChildren }) {
    return (
        <div class={`note ${tone}`} role={tone === "bad" ? "alert" : "status"}>
            <Icon name={tone} />
            <div>{children}</div>
        </div>
    );
}

/** Shows `error`, if there is one, and says if a command may have been applied. */
export function ErrorNote({ error }: { error: unknown }) {
    if (!(error instanceof Error)) return null;
    const isUnknown = error instanceof OutcomeUnknownError;
    return (
        <Note tone="bad">
            {isUnknown && <strong>Outcome unknown: check the state before you try again. </strong>}
            {error.message}
        </Note>
    );
}
