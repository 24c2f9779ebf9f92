import type { ComponentType } from "preact";
import { useEffect, useErrorBoundary } from "preact/hooks";

import { hasQuorum, logOut } from "../client";
import { clock } from "../format";
import { ClusterPage } from "../pages/cluster/ClusterPage";
import { DataPage } from "../pages/data/DataPage";
import { JobsPage } from "../pages/jobs/JobsPage";
import { LocksPage } from "../pages/locks/LocksPage";
import { ServicesPage } from "../pages/services/ServicesPage";
import { useStore } from "../state/hooks";
import { followOverview, overview } from "../state/overview";
import { link, usePage } from "../state/route";
import { verdict } from "../state/verdict";
import type { Whoami } from "../types";
import { Badge } from "../ui/Badge";
import { LateFailures } from "../ui/LateFailures";
import { ErrorNote, Note } from "../ui/Note";

const HOME = { path: "", title: "Cluster", Page: ClusterPage };
const PAGES = [
    HOME,
    { path: "data", title: "Data", Page: DataPage },
    { path: "locks", title: "Locks", Page: LocksPage },
    { path: "jobs", title: "Jobs", Page: JobsPage },
    { path: "services", title: "Services", Page: ServicesPage },
];

/** The header, and the current page. */
export function Frame({ user }: { user: Whoami }) {
    const path = usePage();
    const pages = user.diagnosis_only ? [HOME] : PAGES;
    const page = pages.find((page) => page.path === path) ?? HOME;
    const name = useStore(overview).data?.cluster.settings?.["cluster-name"] || undefined;
    useEffect(followOverview, []);
    return (
        <>
            <header class="top">
                <span class="brand">
                    <img src="/ui/icon.svg" alt="" width={24} height={24} />
                    <bdi>{name ?? "Quorate"}</bdi>
                </span>
                <nav aria-label="Pages">
                    {pages.map(({ path, title }) => (
                        <a
                            key={path}
                            href={link(path)}
                            aria-current={path === page.path ? "page" : undefined}
                        >
                            {title}
                        </a>
                    ))}
                </nav>
                <div class="row end">
                    {user.diagnosis_only && user.expires_ms && (
                        <span class="muted via">Diagnosis only, until {clock(user.expires_ms)}</span>
                    )}
                    <Health title={name ? `${page.title} · ${name}` : page.title} />
                    {user.secured && (
                        <button type="button" class="quiet" onClick={logOut}>
                            Log out <bdi>{user.name}</bdi>
                        </button>
                    )}
                </div>
            </header>
            <main class="stack">
                <h1 class={page === HOME ? "visually-hidden" : undefined}>{page.title}</h1>
                {page !== HOME && <Outage />}
                <Guarded key={page.path} Page={page.Page} />
                <LateFailures />
            </main>
        </>
    );
}

/** The verdict in the header, and in the tab's title. */
function Health({ title }: { title: string }) {
    const loaded = useStore(overview);
    const health = verdict(loaded);
    const warning = health && health.tone !== "ok" ? `${health.word} · ` : "";
    useEffect(() => void (document.title = `${warning}${title} · Quorate`), [warning, title]);
    return (
        <>
            {loaded.data && !loaded.error && <span class="muted via">via {loaded.data.server}</span>}
            <span role="status">{health && <Badge tone={health.tone}>{health.word}</Badge>}</span>
        </>
    );
}

function Outage() {
    const health = verdict(useStore(overview));
    if (health?.tone !== "bad") return null;
    return (
        <Note tone="bad">
            <span id="outage">
                <strong>{health.headline}.</strong> {health.detail}{" "}
                {!hasQuorum.value && "Actions are off, and data may be old."}
            </span>{" "}
            <a href={link("")}>See what to do</a>
        </Note>
    );
}

/** If a page cannot show an answer, the header and the other pages still work. */
function Guarded({ Page }: { Page: ComponentType }) {
    const [error, retry] = useErrorBoundary() as [unknown, () => void];
    if (!error) return <Page />;
    return (
        <div class="row">
            <ErrorNote error={error} />
            <button type="button" onClick={retry}>
                Show the page again
            </button>
        </div>
    );
}
