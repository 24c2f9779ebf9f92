import { bytes } from "../../format";
import type { Server } from "./servers";

/** The disk, the memory and the version of a server that answers. */
export function Resources({ server: { member, program } }: { server: Server }) {
    const { memory_bytes: used, memory_limit_bytes: limit, version } = program ?? {};
    const free = member?.disk_free ?? undefined;
    return (
        <dl class="resources">
            <dt>Disk</dt>
            <dd class={member?.disk_low ? "bad" : undefined}>
                {free === undefined ? "unknown" : `${bytes(free)} free`}
            </dd>
            <dt>Memory</dt>
            <dd>{used && limit ? `${bytes(used)} / ${bytes(limit)}` : "unknown"}</dd>
            <dt>Version</dt>
            <dd>{version ?? "unknown"}</dd>
        </dl>
    );
}
