// A list of names by prefix. It polls the page that it shows, so its memory and traffic depend
// neither on the number of names nor on how fast they change.

import type { ComponentChildren } from "preact";

import { hasCode } from "../client";
import { may, prefixes } from "../state/access";
import { useLoad } from "../state/hooks";
import { useParam } from "../state/route";
import "./lists.css";
import { ErrorNote } from "./Note";
import { Pager, useTrail } from "./Pager";
import { visible } from "./UserText";

export const PAGE_ROWS = 20;
export const POLL_MS = 1_000;

/** The fields of a query that lists names. */
export type Range = { prefix: string; after?: string; limit: number };

interface Page {
    next: string | null;
}

/** Polls a page of `service`, which is the full name. It asks only for what the token may read. */
export function useListing<T extends Page>(
    service: string,
    load: (range: Range, signal: AbortSignal) => Promise<T>,
) {
    const readable = [...new Set(prefixes(service, "read"))].sort();
    const [prefix, setPrefix] = useParam("prefix", readable[0]);
    const trail = useTrail<string>([service, prefix]);
    const isAllowed = may({ service, level: "read", name: prefix });
    const page = useLoad(
        async (signal) =>
            isAllowed ? load({ prefix, after: trail.after, limit: PAGE_ROWS }, signal) : undefined,
        [service, prefix, trail.after, isAllowed],
        POLL_MS,
    );
    return { service, readable, prefix, setPrefix, trail, isAllowed, page };
}

interface Props {
    of: ReturnType<typeof useListing<Page>>;
    /** What the list contains, such as `counters`. */
    nouns: string;
    /** Whether the page has no rows. */
    isEmpty: boolean;
    /** How to create the first one. */
    hint: ComponentChildren;
    /** The table. */
    children: ComponentChildren;
}

/** The prefix field and the pager of a list, and its table, or the reason why there is none. */
export function Listing(props: Props) {
    const { service, readable, prefix, setPrefix, trail, page } = props.of;
    if (readable.length === 0) {
        return (
            <p class="empty">
                Your token may not read {props.nouns}. That needs the permission <code>{service}=read</code>.
            </p>
        );
    }
    if (hasCode(page.error, "unknown_service")) {
        return <p class="empty">This cluster does not run the service {service}.</p>;
    }
    return (
        <>
            <div class="toolbar">
                <label class="row">
                    Prefix
                    <input
                        type="search"
                        class="mono"
                        maxLength={256}
                        autocapitalize="off"
                        spellcheck={false}
                        value={prefix}
                        onInput={(event) => setPrefix(event.currentTarget.value)}
                    />
                </label>
                <Pager nouns={props.nouns} trail={trail} next={page.data?.next} />
            </div>
            <Rows {...props} />
        </>
    );
}

function Rows({
    of: { readable, prefix, setPrefix, trail, isAllowed, page },
    nouns,
    isEmpty,
    hint,
    children,
}: Props) {
    if (!isAllowed) {
        return (
            <div class="empty hint">
                Your token may read only the {nouns} with these prefixes:
                <div class="row">
                    {readable.map((own) => (
                        <button key={own} type="button" class="mono" onClick={() => setPrefix(own)}>
                            {visible(own)}
                        </button>
                    ))}
                </div>
            </div>
        );
    }
    if (!page.data && page.error) return <ErrorNote error={page.error} />;
    if (!isEmpty) return <>{children}</>;
    if (trail.after !== undefined || page.data?.next)
        return <p class="empty">No {nouns} are left on this page.</p>;
    if (prefix) return <p class="empty">No {nouns} begin with this prefix.</p>;
    return <div class="empty hint">{hint}</div>;
}
