import { duration, plural } from "../../format";
import type { Loaded } from "../../state/hooks";
import type { Verdict } from "../../state/verdict";
import type { Overview } from "../../types";
import { Icon, type Tone } from "../../ui/Icon";
import { Stale } from "../../ui/Stale";

/** Can the cluster write, and how many more failures can it tolerate? */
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
            {loaded.data && (
                <dl>
                    {!loaded.error && <Quorum overview={loaded.data} />}
                    <LastBackup
                        overview={loaded.data}
                        elapsedMs={loaded.error ? Date.now() - (loaded.at ?? 0) : 0}
                    />
                </dl>
            )}
        </section>
    );
}

function Quorum({ overview: { cluster, writable, tolerated_failures: spare } }: { overview: Overview }) {
    const primary = cluster.servers.find(
        ({ name, ready }) => name === cluster.primary && (ready || writable),
    );
    const voters = `of ${plural(cluster.membership.voters.length, "voter")}`;
    return (
        <>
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
                    title="Can tolerate"
                    value={plural(spare, "failure")}
                    tone={spare > 0 ? undefined : "warn"}
                    note={voters}
                />
            )}
        </>
    );
}

/** This matters most in an outage, so it stays when no server answers. `elapsedMs` is the overview's age. */
function LastBackup({ overview, elapsedMs }: { overview: Overview; elapsedMs: number }) {
    const { backups, archive_age_ms: archiveAge } = overview;
    if (!backups) return null;
    const ago = (ms: number) => `${duration(Math.max(ms + elapsedMs, 1_000))} ago`;
    const schedule = backups.every_ms ? `every ${duration(backups.every_ms)}` : "no schedule";
    return (
        <Figure
            title="Last backup"
            value={backups.age_ms === null ? "None" : ago(backups.age_ms)}
            note={typeof archiveAge === "number" ? `${schedule}; archive ${ago(archiveAge)}` : schedule}
        />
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
