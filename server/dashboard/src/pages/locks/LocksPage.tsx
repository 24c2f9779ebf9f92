import { useState } from "preact/hooks";

import { count, duration } from "../../format";
import { ActionDialog } from "../../ui/Action";
import { Card } from "../../ui/Card";
import { CommandLine } from "../../ui/CommandLine";
import { Listing, useListing } from "../../ui/Listing";
import { Stale } from "../../ui/Stale";
import { type Column, Table } from "../../ui/Table";
import { visible } from "../../ui/UserText";
import { WriteButton } from "../../ui/WriteButton";
import { Claimant, Claims } from "./Claims";
import { forceRelease, listLocks, type Lock, LOCKS } from "./locks";

export function LocksPage() {
    const listing = useListing(LOCKS, listLocks);
    const { page } = listing;
    const locks = page.data?.locks;
    const [inspected, inspect] = useState<string>();
    const [released, release] = useState<Lock>();
    const close = () => {
        release(undefined);
        page.reload();
    };

    const columns: Column<Lock>[] = [
        {
            title: "Lock",
            kind: "text",
            cell: ({ name }) => (
                <button type="button" class="inline" aria-haspopup="dialog" onClick={() => inspect(name)}>
                    {visible(name)}
                </button>
            ),
        },
        { title: "Holder", kind: "text", cell: (lock) => <Holders lock={lock} /> },
        { title: "Token", kind: "number", cell: ({ holders: [oldest] }) => oldest && String(oldest.token) },
        {
            title: "Time left",
            kind: "number",
            cell: ({ holders: [oldest] }) => oldest && duration(oldest.remaining_ms),
        },
        { title: "Waiters", kind: "number", cell: (lock) => count(lock.waiting) },
        {
            title: "Actions",
            kind: "actions",
            cell: (lock) =>
                lock.holders.length > 0 && (
                    <WriteButton
                        label="Force release"
                        subject={lock.name}
                        needs={{ service: LOCKS, level: "admin", name: lock.name }}
                        onClick={() => release(lock)}
                    />
                ),
        },
    ];
    const hint = (
        <>
            Nobody holds a lock. This command holds one for a minute:
            <CommandLine args={["lock", "run", "reports", "--", "sleep", "60"]} />
        </>
    );
    return (
        <>
            <Card title="Held locks" aside={<Stale of={page} />}>
                <Listing of={listing} nouns="locks" isEmpty={locks?.length === 0} hint={hint}>
                    <Table
                        label="Locks"
                        columns={columns}
                        rows={locks}
                        rowKey={(lock) => lock.name}
                        empty=""
                    />
                </Listing>
            </Card>
            {inspected !== undefined && <Claims name={inspected} onClose={() => inspect(undefined)} />}
            {released && <ForceRelease lock={released} onClose={close} />}
        </>
    );
}

function Holders({ lock: { holders, held } }: { lock: Lock }) {
    const [oldest] = holders;
    if (!oldest) return <span class="muted">nobody</span>;
    return (
        <>
            <Claimant claim={oldest} />
            {held > 1 && <span class="muted"> and {count(held - 1)} more</span>}
        </>
    );
}

function ForceRelease({ lock, onClose }: { lock: Lock; onClose: () => void }) {
    const [oldest] = lock.holders;
    if (!oldest) return null;
    return (
        <ActionDialog
            title={`Force the release of ${visible(lock.name)}?`}
            label="Force release"
            destroys
            onClose={onClose}
            {...forceRelease(lock, oldest.token)}
        >
            <div>
                This takes the lock from{" "}
                <span class="mono">
                    <Holders lock={lock} />
                </span>
                .{lock.waiting > 0 && " It passes to the first waiter at once."}
            </div>
            <p>
                A holder may still be running. The cluster refuses its fenced commands, but cannot stop its
                other work.
            </p>
        </ActionDialog>
    );
}
