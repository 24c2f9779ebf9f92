import { duration, plural } from "../../format";
import type { Loaded } from "../../state/hooks";
import type { Verdict } from "../../state/verdict";
import type { Overview } from "../../types";
import { Icon, type Tone } from "../../ui/Icon";
import { Stale } from "../../ui/Stale";

/** Can the cluster write, and how many more failures can it bear? */
export function Summary({ verdict, loaded }: { verdict: Verdict; loaded: Loaded<Overview> }) {
    const name = loaded.data?.cluster.settings?.["cluster-name"];
    return (
        <section class={`summary ${verdict.tone}`} aria-label="Summary">
            <div class="verdict">
                <Icon name={verdict.tone} />
                <div>
                    <h2>{name ? `${name}: ${verdict.headline}` : verdict.headline}</h2>
                    <p>
                        {verdict.detail} <Stale of={loaded} />
                    </p>
                </div>
            </div>
            {loaded.data && !loaded.error && <Figures overview={loaded.data} />}
        </section>
    );
}

function Figures({
    overview: { cluster, writable, tolerated_failures: spare, backups, archive_age_ms: archiveAge },
}: {
    overview: Overview;
}) {
    const primary = cluster.servers.find(
        ({ name, ready }) => name === cluster.primary && (ready || writable),
    );
    const voters = `of ${plural(cluster.membership.voters.length, "voter")}`;
    const schedule = backups?.every_ms ? `every ${duration(backups.every_ms)}` : "no schedule";
    return (
        <dl>
            <Figure
                title="Primary"
                value={primary?.name ?? "None"}
                tone={primary ? undefined : "bad"}
                note={`term ${cluster.term}${cluster.mode === "passive" ? ", passive" : ""}`}
            />
            {spare < 0 ? (
                <Figure title="Must come back" value={plural(-spare, "server")} tone="bad" note={voters} />
            ) : (
                <Figure
                    title="Can bear"
                    value={plural(spare, "failure")}
                    tone={spare > 0 ? undefined : "warn"}
                    note={voters}
                />
            )}
            {backups && (
                <Figure
                    title="Last backup"
                    value={
                        backups.age_ms === null ? "None" : `${duration(Math.max(backups.age_ms, 1_000))} ago`
                    }
                    note={
                        typeof archiveAge === "number"
                            ? `${schedule}; archive ${duration(Math.max(archiveAge, 1_000))} ago`
                            : schedule
                    }
                />
            )}
        </dl>
    );
}

function Figure({ title, value, note, tone }: { title: string; value: string; note: string; tone?: Tone }) {
    return (
        <div>
            <dt>{title}</dt>
            <dd class={`value ${tone ?? ""}`}>{value}</dd>
            <dd>{note}</dd>
        </div>
    );
}
