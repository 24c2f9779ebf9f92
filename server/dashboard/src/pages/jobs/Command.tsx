import { useState } from "preact/hooks";

import { ActionDialog, type ActionDialogProps } from "../../ui/Action";
import { visible } from "../../ui/UserText";
import { WriteButton } from "../../ui/WriteButton";

interface Props extends Omit<ActionDialogProps, "title"> {
    /** The queue whose permission it needs. */
    queue: string;
    /** Such as `the schedule nightly`. */
    subject: string;
}

/** A button for a queue or a schedule. Its dialog keeps the question, even if the row changes meanwhile. */
export function Command(props: Props) {
    const [asked, ask] = useState<Props>();
    return (
        <>
            <WriteButton
                label={props.label}
                subject={props.subject}
                needs={{ service: "jobs", level: "write", name: props.queue }}
                onClick={() => ask(props)}
            />
            {asked && (
                <ActionDialog
                    {...asked}
                    title={`${asked.label} ${visible(asked.subject)}?`}
                    onClose={() => ask(undefined)}
                />
            )}
        </>
    );
}
