import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef } from "preact/hooks";

import { LateFailures } from "./LateFailures";

interface Props {
    title: string;
    /** Called for Escape. The caller then stops rendering the dialog. */
    onClose: () => void;
    children: ComponentChildren;
}

/** A modal dialog, open while it is rendered. The browser traps the focus, and returns it. */
export function Dialog({ title, onClose, children }: Props) {
    const id = useId();
    const element = useRef<HTMLDialogElement>(null);
    useLayoutEffect(() => {
        const dialog = element.current;
        dialog?.showModal();
        return () => dialog?.close();
    }, []);
    // The event also arrives after the unmount, when another dialog may be open.
    const closed = () => element.current && onClose();
    return (
        <dialog ref={element} aria-labelledby={id} onClose={closed}>
            <h2 id={id}>{title}</h2>
            {children}
            <LateFailures />
        </dialog>
    );
}
