import { count, duration } from "../../format";
import { useLoad } from "../../state/hooks";
import { Dialog } from "../../ui/Dialog";
import { POLL_MS } from "../../ui/Listing";
import { ErrorNote } from "../../ui/Note";
import { Stale } from "../../ui/Stale";
import { type Column, Table } from "../../ui/Table";
import { UserText, visible } from "../../ui/UserText";
import { type Claim, showLock } from "./locks";

/** Who has made a claim: its value, or else its lease. */
export function Claimant({ claim }: { claim: Claim }) {
    return claim.value ? <UserText text={claim.value} /> : <>lease {String(claim.lease)}</>;
}

const COLUMNS: Column<Claim>[] = [
    { title: "Who", kind: "text", cell: (claim) => <Claimant claim={claim} /> },
    {
        title: "Token",
        kind: "number",
        cell: ({ token }) => (token === undefined ? <span class="muted">waits</span> : String(token)),
    },
    { title: "Time left", kind: "number", cell: (claim) => duration(claim.remaining_ms) },
];

/** The holders of a lock, and then its waiters in the order in which they will be served. */
export function Claims({ name, onClose }: { name: string; onClose: () => void }) {
    const loaded = useLoad((signal) => showLock(name, signal), [name], POLL_MS);
    const lock = loaded.data;
    const claims = lock && [...lock.holders, ...lock.waiters];
    return (
        <Dialog title={`Lock ${visible(name)}`} onClose={onClose}>
            <div class="stack">
                <div class="toolbar">
                    <span>
                        {lock && `${count(lock.held)} holding, ${count(lock.waiting)} waiting`}
                        {lock && Math.max(lock.held, lock.waiting) > 100 && "; the first 100 of each"}{" "}
                        <Stale of={loaded} />
                    </span>
                    <button type="button" onClick={onClose}>
                        Close
                    </button>
                </div>
                {!lock && <ErrorNote error={loaded.error} />}
                <Table
                    label="Holders and waiters"
                    columns={COLUMNS}
                    rows={claims}
                    rowKey={(claim) => String(claims?.indexOf(claim))}
                    empty="The lock is free."
                />
            </div>
        </Dialog>
    );
}
