import { useMemo, useRef, useState } from "preact/hooks";
import { toJson } from "quorate/json";

import { prefixes } from "../../state/access";
import { Badge } from "../../ui/Badge";
import { Card } from "../../ui/Card";
import { CommandLine } from "../../ui/CommandLine";
import { Listing, useListing } from "../../ui/Listing";
import { Stale } from "../../ui/Stale";
import { type Column, Table } from "../../ui/Table";
import { visible } from "../../ui/UserText";
import { WriteButton } from "../../ui/WriteButton";
import { KeyDialog, type Task } from "./KeyDialog";
import { type Key, type Kind, listKeys } from "./keys";
import { KeyValue } from "./KeyValue";
import { Ttl, useExpiries } from "./Ttl";

export const TITLES = { key: "Keys", counter: "Counters", register: "Registers" };
const EXAMPLES = {
    key: ["kv", "set", "config/color", "blue"],
    counter: ["client", "add", "visits", "1"],
    register: ["client", "register", "set", "hello", "--name", "greeting"],
};

/** The keys, or those of one kind. */
export function KeyList({ kind }: { kind: Kind }) {
    // For all keys, the token has the same permissions for both kinds.
    const service = kind === "key" ? "counter" : kind;
    const listing = useListing(service, (range, signal) => listKeys(kind, range, signal));
    const { page, prefix } = listing;
    const keys = page.data?.keys;
    const expiries = useExpiries(keys);
    const changed = useChanged(keys);
    const [task, setTask] = useState<Task>();
    const close = () => {
        setTask(undefined);
        page.reload();
        expiries.reload();
    };

    const writeTo = (name: string) => ({ service, level: "write" as const, name });
    const writable = prefixes(service, "write");
    const newName = writable.some((own) => prefix.startsWith(own)) ? prefix : (writable[0] ?? "");
    const columns: Column<Key>[] = [
        { title: "Name", kind: "text", cell: (key) => <bdi>{visible(key.name)}</bdi> },
        {
            title: "Value",
            kind: kind === "counter" ? "number" : "text",
            cell: ({ name, value, shared }) => (
                <div class={changed.has(name) ? "changed" : undefined}>
                    <KeyValue value={value} />
                    {shared && (
                        <>
                            {" "}
                            <Badge tone="warn">hides a register</Badge>
                        </>
                    )}
                </div>
            ),
        },
        { title: "TTL", kind: "number", cell: (key) => <Ttl reading={expiries.of(key.name)} /> },
        {
            title: "Actions",
            kind: "actions",
            cell: ({ name }) =>
                (["Edit", "Delete"] as const).map((label) => (
                    <WriteButton
                        key={label}
                        label={label}
                        subject={name}
                        needs={writeTo(name)}
                        onClick={() => setTask({ to: label === "Edit" ? "edit" : "delete", name })}
                    />
                )),
        },
    ];

    const aside = (
        <>
            <Stale of={page} />
            <WriteButton
                label={`New ${kind}`}
                needs={writeTo(newName)}
                onClick={() => setTask({ to: "create", name: newName })}
            />
        </>
    );
    const hint = (
        <>
            There are no {kind}s yet. This command creates one:
            <CommandLine args={EXAMPLES[kind]} />
        </>
    );
    return (
        <Card title={TITLES[kind]} aside={aside}>
            <Listing of={listing} nouns={`${kind}s`} isEmpty={keys?.length === 0} hint={hint}>
                <div class={kind === "counter" ? "keys counter" : "keys"}>
                    <Table
                        label={TITLES[kind]}
                        columns={columns}
                        rows={keys}
                        rowKey={(key) => key.name}
                        empty=""
                    />
                </div>
            </Listing>
            {task && <KeyDialog key={`${task.to} ${task.name}`} {...task} kind={kind} onClose={close} />}
        </Card>
    );
}

/** The names of the keys whose value differs from that of the poll before. */
function useChanged(keys: Key[] | undefined): Set<string> {
    const before = useRef(new Map<string, string>());
    return useMemo(() => {
        const old = before.current;
        const now = new Map(
            keys?.map(({ name, value }) => [name, typeof value === "string" ? value : toJson(value ?? null)]),
        );
        before.current = now;
        return new Set([...now.keys()].filter((name) => old.has(name) && old.get(name) !== now.get(name)));
    }, [keys]);
}
