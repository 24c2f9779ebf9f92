import { hasQuorum } from "../client";
import { may, type Need } from "../state/access";
import { useStore } from "../state/hooks";
import { visible } from "./UserText";

interface Props {
    label: string;
    /** Tells screen readers which row the button belongs to. */
    subject?: string;
    needs: Need;
    onClick: () => void;
}

/** Begins a change. It is hidden from a token without the permission, and off without a majority. */
export function WriteButton({ label, subject, needs, onClick }: Props) {
    const canWrite = useStore(hasQuorum);
    if (!may(needs)) return null;
    return (
        <button
            type="button"
            aria-label={subject && `${label} ${visible(subject)}`}
            aria-disabled={!canWrite}
            aria-describedby={canWrite ? undefined : "outage"}
            onClick={() => canWrite && onClick()}
        >
            {label}
        </button>
    );
}
