import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef } from "preact/hooks";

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
    return (
        <dialog ref={element} aria-labelledby={id} onClose={onClose}>
            <h2 id={id}>{title}</h2>
            {children}
        </dialog>
    );
}
