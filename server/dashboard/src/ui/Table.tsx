import type { ComponentChildren } from "preact";

export interface Column<Row> {
    title: string;
    cell: (row: Row) => ComponentChildren;
    /** `number` aligns right; `text` is for users' names and texts; `actions` hides the title. */
    kind?: "number" | "text" | "actions";
}

interface Props<Row> {
    /** The name for screen readers. */
    label: string;
    columns: Column<Row>[];
    /** `undefined` while they load. */
    rows: Row[] | undefined;
    rowKey: (row: Row) => string;
    /** Shown instead of a table without rows. */
    empty: ComponentChildren;
}

/** On a phone, each row becomes a block of labelled values. */
export function Table<Row>({ label, columns, rows, rowKey, empty }: Props<Row>) {
    if (!rows?.length) return <div class="empty">{rows ? empty : "Loading…"}</div>;
    return (
        <table aria-label={label}>
            <thead>
                <tr>
                    {columns.map(({ title, kind }) => (
                        <th key={title} scope="col" class={kind}>
                            <span class={kind === "actions" ? "visually-hidden" : undefined}>{title}</span>
                        </th>
                    ))}
                </tr>
            </thead>
            <tbody>
                {rows.map((row) => (
                    <tr key={rowKey(row)}>
                        {columns.map(({ title, kind, cell }) => (
                            <td key={title} class={kind} data-title={title}>
                                <div>{cell(row)}</div>
                            </td>
                        ))}
                    </tr>
                ))}
            </tbody>
        </table>
    );
}
