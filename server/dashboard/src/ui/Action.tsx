import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";

import { may, type Need } from "../state/access";
import { type Command, CommandLine, Copyable } from "./CommandLine";
import { Dialog } from "./Dialog";
import { ErrorNote } from "./Note";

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
    const submit = (event: Event) => {
        event.preventDefault();
        if (isBusy) return;
        setState({ isBusy: true });
        Promise.resolve()
            .then(run)
            .then(onClose, (error: unknown) => setState({ error }));
    };
    return (
        <Dialog title={title} onClose={onClose}>
            <form class="stack" onSubmit={submit}>
                {children}
                {line ? <Copyable text={line} /> : <CommandLine args={args} ids={ids} />}
                <ErrorNote error={error} />
                <div class="row end">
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
