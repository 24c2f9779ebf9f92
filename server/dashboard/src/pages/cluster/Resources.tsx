import { bytes, count } from "../../format";
import type { Server } from "./servers";

/** The checkpoint, the snapshot, the disk, the memory and the version of a server that answers. */
export function Resources({ server: { member, program } }: { server: Server }) {
    const { memory_bytes: used, memory_limit_bytes: limit, version } = program ?? {};
    const free = member?.disk_free ?? undefined;
    const { checkpoint, flushed } = member ?? {};
    return (
        <dl class="resources">
            <div>
                <dt title="At a checkpoint, all servers take a snapshot and compare their states">
                    Checkpoint
                </dt>
                <dd title={checkpoint ? `At revision ${count(checkpoint.revision)}` : undefined}>
                    {checkpoint ? count(checkpoint.number) : "none yet"}
                </dd>
            </div>
            <div>
                <dt title="The revision up to which the server has flushed its state">Snapshot</dt>
                <dd>{flushed ? `rev. ${count(flushed)}` : "none yet"}</dd>
            </div>
            <div>
                <dt>Disk</dt>
                <dd class={member?.disk_low ? "bad" : undefined}>
                    {free === undefined ? "unknown" : `${bytes(free)} free`}
                </dd>
            </div>
            <div>
                <dt>Memory</dt>
                <dd>{used && limit ? `${bytes(used)} / ${bytes(limit)}` : "unknown"}</dd>
            </div>
            <div>
                <dt>Version</dt>
                <dd>{version ?? "unknown"}</dd>
            </div>
        </dl>
    );
}
