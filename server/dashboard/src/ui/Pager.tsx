import { useMemo, useState } from "preact/hooks";

/** The cursors of the pages that the user has passed. The API can only go forwards. */
export interface Trail<Cursor> {
    /** The cursor of the current page; `undefined` for the first. */
    after?: Cursor;
    cursors: Cursor[];
    /** Whether the user has ever left the first page of this list. */
    hasMoved: boolean;
    go: (cursors: Cursor[]) => void;
}

/** Returns to the first page when `inputs` change. */
export function useTrail<Cursor>(inputs: unknown[]): Trail<Cursor> {
    const list = useMemo(() => ({}), inputs);
    const [state, setState] = useState<{ list: object; cursors: Cursor[] }>();
    const hasMoved = state?.list === list;
    const cursors = hasMoved ? state.cursors : [];
    return { after: cursors.at(-1), cursors, hasMoved, go: (cursors) => setState({ list, cursors }) };
}

interface Props<Cursor> {
    /** What the pages list, such as `counters`. */
    nouns: string;
    trail: Trail<Cursor>;
    next: Cursor | null | undefined;
}

/** The buttons are never `disabled`, so they keep the focus at the last page. */
export function Pager<Cursor>({ nouns, trail: { cursors, hasMoved, go }, next }: Props<Cursor>) {
    if (!hasMoved && next == null) return null;
    return (
        <div class="row" role="group" aria-label={`Pages of ${nouns}`}>
            <button
                type="button"
                aria-disabled={cursors.length === 0}
                onClick={() => go(cursors.slice(0, -1))}
            >
                Previous
            </button>
            <span class="muted" aria-live="polite">
                Page {cursors.length + 1}
            </span>
            <button
                type="button"
                aria-disabled={next == null}
                onClick={() => next != null && go([...cursors, next])}
            >
                Next
            </button>
        </div>
    );
}
