import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";

import { client } from "../client";
import { may, type Need } from "../state/access";
import { type Command, CommandLine, Copyable } from "./CommandLine";
import { Dialog } from "./Dialog";
import { lateFailures } from "./LateFailures";
import { ErrorNote } from "./Note";

/** The longest time between the two halves of a double tap or a double click. */
const DOUBLE_TAP_MS = 500;

export interface ActionDialogProps extends Command {
    /** The question, such as `Delete the counter hits?`. */
    title: string;
    /** The text of the button that confirms. */
    label: string;
    /** Instead of `args`: a finished command line. */
    line?: string;
    /** Whether the action destroys something. The focus then starts on Cancel. */
    destroys?: boolean;
    /** The dialog closes when this succeeds, and shows the error otherwise. */
    run: () => Promise<unknown>;
    /** The consequences, or the fields of a form. */
    children?: ComponentChildren;
}

/** Asks, shows the command line, and runs the action. Use it directly if its row can vanish. */
export function ActionDialog(props: ActionDialogProps & { onClose: () => void }) {
    const { title, label, args, ids, line, destroys, run, onClose, children } = props;
    const [{ isBusy, error }, setState] = useState<{ isBusy?: boolean; error?: unknown }>({});
    const element = useRef<HTMLFormElement>(null);
    // The second half of a double tap must not answer a question that the first has raised. That is the
    // dialog itself, or a conflict, after which the same button overwrites.
    const [isFresh, setFresh] = useState(true);
    useLayoutEffect(() => {
        if (isBusy) return;
        setFresh(true);
        const timer = setTimeout(() => setFresh(false), DOUBLE_TAP_MS);
        return () => clearTimeout(timer);
    }, [isBusy, error]);
    const submit = (event: Event) => {
        event.preventDefault();
        // A second Enter must not confirm a conflict that the user has not seen yet.
        if (isBusy || (isFresh && error)) return;
        setState({ isBusy: true });
        const sender = client.value;
        // The user can close the dialog meanwhile. `onClose` would then close the next one.
        Promise.resolve()
            .then(run)
            .then(
                () => element.current && onClose(),
                (error: unknown) => {
                    if (element.current) setState({ error });
                    else if (sender === client.value)
                        lateFailures.set([...lateFailures.value, { title, error }]);
                },
            );
    };
    return (
        <Dialog title={title} onClose={onClose}>
            <form ref={element} class="stack" onSubmit={submit}>
                {children}
                {line ? <Copyable text={line} /> : <CommandLine args={args} ids={ids} />}
                <ErrorNote error={error} />
                <div class={isFresh ? "row end untouchable" : "row end"}>
                    <button type="button" autofocus={destroys} onClick={onClose}>
                        {isBusy || error ? "Close" : "Cancel"}
                    </button>
                    <button class={destroys ? "danger" : "primary"} aria-disabled={isBusy}>
                        {isBusy ? "Working…" : label}
                    </button>
                </div>
            </form>
        </Dialog>
    );
}

/** A button that opens an `ActionDialog`. A token without the permission does not see it. */
export function Action({ needs, subject, ...dialog }: ActionDialogProps & { needs: Need; subject?: string }) {
    const [isOpen, setOpen] = useState(false);
    if (!may(needs)) return null;
    return (
        <>
            <button
                type="button"
                aria-label={subject && `${dialog.label} ${subject}`}
                onClick={() => setOpen(true)}
            >
                {dialog.label}
            </button>
            {isOpen && <ActionDialog {...dialog} onClose={() => setOpen(false)} />}
        </>
    );
}
