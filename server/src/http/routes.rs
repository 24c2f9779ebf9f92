//! The table of all HTTP routes. It says which permission each route needs in a secured cluster,
//! and it is the source of the OpenAPI description and of the tables in the HTTP reference.
//!
//! Most requests are commands and queries. To save time, they do not use this table
//! (`connections::route`), so the pipeline checks their permissions ([`Needs::Checked`]). The routes
//! of an embedding program are in `local`.

use axum::body::Bytes;
use axum::extract::State;
use axum::routing::MethodFilter;
use quorate_api::activity::{Activity, ActivityQuery};
use quorate_api::authority::{AuthorityChange, AuthorityChanged};
use quorate_api::backup::{BackupStatus, CreateBackup, Created};
use quorate_api::checkup::Report;
use quorate_api::cluster::{DetailedStatus, Snapshot};
use quorate_api::deaths::{DeathNotice, Succession};
use quorate_api::dev::{DevDone, DevRequest};
use quorate_api::doctor::Findings;
use quorate_api::events::{ClusterEvents, EventsQuery};
use quorate_api::log::{DetailedPage, LogQuery};
use quorate_api::membership::{Members, MembersChange, Transfer};
use quorate_api::nodes::{Nodes, Publish};
use quorate_api::overview::{Memory, Overview};
use quorate_api::panics::Panics;
use quorate_api::paths;
use quorate_api::session::{CloseSessions, Open, Session, SessionPage, SessionQuery, SessionsClosed};
use quorate_api::settings::{Settings, SettingsChange};
use quorate_api::status::OwnStatus;
use quorate_api::tokens::{Audit, JoinTokens, Rotation, TokenChange, TokenUpdate, Tokens};
use quorate_api::version::{ClusterVersion, Finalize};
use quorate_api::whoami::Whoami;
use quorate_machine::access::Level;
use quorate_services::kv::{GetMany, KeyValues};
use schemars::{JsonSchema as _, SchemaGenerator};

use self::Needs::{Checked, Token};
use super::openapi::schemas::{Batch, BatchReply, Object};
pub(crate) use super::route::Needs;
use super::route::{Refuses, Reply, Route, route};
use super::{
    Answer, Shared, batch, cluster, dashboard, events, gateway, json, metrics, nodes, openapi, operations,
    panics, query, session_admin, sessions, tokens, transfer, watch,
};

const GET: MethodFilter = MethodFilter::GET;
const POST: MethodFilter = MethodFilter::POST;
const DELETE: MethodFilter = MethodFilter::DELETE;
const READ: Needs = Needs::Cluster(Level::Read);
const ADMIN: Needs = Needs::Cluster(Level::Admin);

/// All routes. The tags have capitals, so that they differ from the names of services.
pub(crate) fn all() -> Vec<Route> {
    let groups = [
        ("Services", service_routes()),
        ("Sessions", session_routes()),
        ("Status", status_routes()),
        ("Administration", admin_routes()),
        ("Security", security_routes()),
    ];
    let tagged = |(tag, routes): (_, Vec<Route>)| routes.into_iter().map(move |route| route.tag(tag));
    groups.into_iter().flat_map(tagged).collect()
}

fn service_routes() -> Vec<Route> {
    vec![
        route(POST, paths::SERVICE, Checked, Refuses::Nothing, gateway::command)
            .about("runCommand", "Runs a command of any service. Its fields are the JSON body.")
            .body::<Object>()
            .returns::<Object>(),
        route(GET, paths::SERVICE, Checked, Refuses::Nothing, query::get)
            .about("runQuery", "Runs a query of any service. Its fields are the URL's parameters.")
            .params(openapi::schemas::any_parameters)
            .returns::<Object>(),
        route(POST, paths::BATCH, Checked, Refuses::Params, batch::post)
            .about(
                "runBatch",
                "Runs up to 4,096 commands in order. The body is a list such as \
                 `[{\"counter\":{\"add\":{\"amount\":1}}}]`.",
            )
            .body::<Batch>()
            .returns::<BatchReply>(),
        route(POST, paths::IMPORT, Needs::Write, Refuses::Session, transfer::import)
            .about(
                "importKeys",
                "Writes up to 1,000 `keys`, each like a line of an export. It keeps existing keys unless `overwrite` \
                 is true, and changes nothing if `dry_run` is. The answer has an item in `actions` for each key.",
            )
            .guide("operations/export.md#over-http")
            .body::<Object>()
            .returns::<Object>(),
        route(GET, paths::WATCH, Token, Refuses::Nothing, watch::watch)
            .about("watch", "Streams the events that the caller may read, as server-sent events.")
            .guide("reference/http.md#watches")
            .params(watch::parameters)
            .reply(Reply::Events),
        route(GET, paths::KV_CHANGES, Checked, Refuses::Nothing, query::get_changes)
            .about("getKeyChanges", "Returns the keys that have changed since a revision, or waits for a change.")
            .guide("reference/http.md#changes-of-keys")
            .params(watch::changes::Params::json_schema)
            .returns::<Object>(),
        route(POST, paths::KV_GET_MANY, Checked, Refuses::Nothing, query::many_keys::post)
            .about("getManyKeys", "Returns the values of up to 10,000 keys, from one state. It changes nothing.")
            .guide("reference/http.md#many-reads")
            .body::<GetMany>()
            .returns::<KeyValues>(),
        route(POST, paths::BATCH_READ, Checked, Refuses::Nothing, query::batch::post)
            .about(
                "runQueries",
                "Runs up to 1,000 independent queries. The body is a list such as `[\"kv/get?key=a\"]`. It changes \
                 nothing.",
            )
            .guide("reference/http.md#many-reads")
            .body::<Vec<String>>()
            .returns::<Vec<Object>>(),
        route(GET, paths::LOG, Token, Refuses::Nothing, cluster::log)
            .about(
                "readLog",
                "Lists the commands that are still in the log, and hides those that the caller may not read. A \
                 response has 100 commands, or `limit`, which is clamped to 1 – 1,000, and about 1 MiB at most. \
                 Continue with `from` set to `next`.",
            )
            .params(LogQuery::json_schema)
            .returns::<DetailedPage>(),
        route(GET, paths::OPENAPI, Token, Refuses::Nothing, description)
            .about("describeApi", "Describes this server's API and services in OpenAPI 3.1. It needs no quorum.")
            .returns::<Object>(),
    ]
}

fn session_routes() -> Vec<Route> {
    vec![
        route(POST, paths::SESSIONS, Needs::Write, Refuses::Params, sessions::open)
            .about(
                "openSession",
                "Opens a session (201), or returns the open session of that name (200). It ends if it is unused \
                 for `ttl_ms`, by default 60,000. The TTL is clamped to 1 s – 24 h.",
            )
            .body::<Open>()
            .reply(Reply::MaybeCreated(SchemaGenerator::subschema_for::<Session>)),
        route(POST, paths::KEEP_ALIVE, Token, Refuses::Params, sessions::keep_alive)
            .about("keepSessionAlive", "Keeps an unused session open for another `ttl_ms`.")
            .returns::<Session>(),
        route(DELETE, paths::SESSION, Token, Refuses::Params, sessions::close)
            .about("closeSession", "Ends a session. An administrator can end the session of any token.")
            .returns::<Session>(),
    ]
}

fn status_routes() -> Vec<Route> {
    vec![
        route(GET, paths::HEALTH, Needs::Nothing, Refuses::Nothing, cluster::healthz).about(
            "checkHealth",
            "Answers 200 while the process is alive. A server with a text port names its address in the header \
             `Quorate-Text`, and the primary its Raft term in `Quorate-Leads`.",
        ),
        route(GET, paths::READY, Needs::Nothing, Refuses::Nothing, cluster::readyz).about(
            "checkReadiness",
            "Answers 200 when the server has caught up, a primary is known, and the cluster version is at least 7. \
             A node that is to become a voter must also have its vote. The headers `Quorate-Redis` and \
             `Quorate-Sentinel` then name the addresses of these ports, if it has them. In a secured cluster, other \
             responses do not give the reason.",
        ),
        route(GET, paths::METRICS, READ, Refuses::Nothing, metrics::metrics)
            .about("getMetrics", "Returns the metrics for Prometheus. With `--metrics-open`, it needs no token.")
            .guide("reference/metrics.md"),
        // Clients find the other servers with these three.
        route(GET, paths::STATUS, Token, Refuses::Nothing, cluster::status)
            .diagnostic()
            .about("getStatus", "Returns the state of this server. With `confirm=true`, it first waits up to 1 s until a primary has \
                 confirmed that it leads.")
            .returns::<OwnStatus>(),
        route(GET, paths::CLUSTER, Token, Refuses::Nothing, cluster::cluster)
            .for_diagnosis_tokens()
            .about(
                "getCluster",
                "Returns the state of all servers, the membership, the settings, and which servers the detectors \
                 consider alive.",
            )
            .returns::<DetailedStatus>(),
        route(GET, paths::cluster::NODES, Token, Refuses::Nothing, nodes::list)
            .diagnostic()
            .about(
                "listNodes",
                "Lists the members that this server knows, with their addresses, and for a node the URLs of its \
                 detectors. It needs no quorum.",
            )
            .guide("operations/membership.md#nodes")
            .returns::<Nodes>(),
        route(GET, paths::cluster::OVERVIEW, Token, Refuses::Nothing, dashboard::overview)
            .for_diagnosis_tokens()
            .about(
                "getOverview",
                "Returns the health of the cluster in one answer, and is cheap enough to poll every second. It \
                 waits 0.5 s for a member that hangs. Its `findings` are those of the doctor that need no \
                 measurements.",
            )
            .returns::<Overview>(),
        route(GET, paths::cluster::MEMORY, Token, Refuses::Nothing, dashboard::memory)
            .about("getMemory", "Returns how much memory this server uses, and how much it may use.")
            .returns::<Memory>(),
        route(GET, paths::cluster::ACTIVITY, READ, Refuses::Nothing, metrics::activity)
            .diagnostic()
            .about(
                "getActivity",
                "Returns the throughput and the commit latency for each second of the last 10 minutes, as this \
                 server saw them. It needs no quorum.",
            )
            .params(ActivityQuery::json_schema)
            .returns::<Activity>(),
        route(GET, paths::cluster::EVENTS, Token, Refuses::Nothing, events::list)
            .for_diagnosis_tokens()
            .about(
                "listEvents",
                "Lists what has happened to the cluster, such as elections and repairs. There are at most 1,000 \
                 events. It needs no quorum.",
            )
            .guide("operations/monitoring.md#events-in-programs")
            .params(EventsQuery::json_schema)
            .returns::<ClusterEvents>(),
        route(GET, paths::cluster::VERSION, READ, Refuses::Nothing, operations::version)
            .diagnostic()
            .about(
                "getVersion",
                "Returns the cluster version, each server's program, and what prevents the end of an upgrade.",
            )
            .guide("operations/upgrades.md")
            .returns::<ClusterVersion>(),
        route(GET, paths::cluster::BACKUPS, READ, Refuses::Nothing, operations::backups)
            .diagnostic()
            .about("getBackupStatus", "Returns the schedule of backups, and the age of the newest one.")
            .returns::<BackupStatus>(),
        route(GET, paths::cluster::PANICS, ADMIN, Refuses::Nothing, panics::list)
            .about("listPanics", "Lists the last failed call of each callback in your own services.")
            .guide("guides/writing-a-service.md#when-it-panics")
            .returns::<Panics>(),
        route(POST, paths::cluster::CHECKUP, ADMIN, Refuses::Both, operations::checkup)
            .diagnostic()
            .about("runCheckup", "Makes this server measure its disk and its connections, for the doctor.")
            .guide("operations/troubleshooting.md#the-doctor")
            .returns::<Report>(),
        route(POST, paths::cluster::DOCTOR, ADMIN, Refuses::Both, dashboard::doctor)
            .diagnostic()
            .about(
                "runDoctor",
                "Runs the checks of `quorate doctor`. Every server measures its disk for 2 s. This server waits at \
                 most 15 s for one.",
            )
            .guide("operations/troubleshooting.md#the-doctor")
            .returns::<Findings>(),
    ]
}

fn admin_routes() -> Vec<Route> {
    vec![
        route(POST, paths::cluster::MEMBERS, ADMIN, Refuses::Params, cluster::members)
            .about(
                "changeMembers",
                "Changes the membership. `op` is `promote`, `demote`, `remove` or `retire`. Without `node_id`, \
                 `remove` is final for the server's data directory. The manager also uses `replace`, `finish` and \
                 `take_back`.",
            )
            .guide("operations/membership.md")
            .body::<MembersChange>()
            .returns::<Members>(),
        route(POST, paths::cluster::TRANSFER, ADMIN, Refuses::Params, cluster::transfer)
            .about("transferLeadership", "Makes another server the primary.")
            .body::<Transfer>()
            .returns::<Members>(),
        route(POST, paths::cluster::NODES, ADMIN, Refuses::Both, nodes::publish)
            .about(
                "publishNode",
                "Stores the URLs of this server's node (`lfd`, `gfd`, `rm`), which sends the request itself. It is \
                 idempotent. `name` must be this server's. A URL has no path and at \
                 most 300 bytes; a cluster has at most 256 nodes.",
            )
            .body::<Publish>()
            .returns::<Nodes>(),
        route(POST, paths::cluster::DEATHS, ADMIN, Refuses::Both, nodes::death)
            .about(
                "reportDeath",
                "Starts a failover, because the primary's process has ended. Its local fault detector sends this \
                 to all servers. In a secured cluster, it needs that server's certificate, and any token gets 403.",
            )
            .guide("operations/membership.md#failover")
            .body::<DeathNotice>()
            .returns::<Succession>(),
        route(POST, paths::cluster::SETTINGS, ADMIN, Refuses::Params, cluster::settings)
            .about(
                "changeSettings",
                "Changes settings of the cluster, such as `{\"mode\":\"passive\"}`. A new `backup-schedule` gets 409 \
                 unless this server can write to its location.",
            )
            .guide("reference/configuration.md#settings-of-the-cluster")
            .body::<SettingsChange>()
            .returns::<Settings>(),
        route(POST, paths::cluster::SNAPSHOT, ADMIN, Refuses::Params, cluster::snapshot)
            .about("writeSnapshot", "Writes a snapshot file on this server, and returns its path.")
            .returns::<Snapshot>(),
        route(POST, paths::cluster::BACKUPS, ADMIN, Refuses::Both, operations::create_backup)
            .about("createBackup", "Makes this server write and verify a backup.")
            .guide("operations/backups.md")
            .body::<CreateBackup>()
            .returns::<Created>(),
        route(GET, paths::cluster::EXPORT, ADMIN, Refuses::Nothing, transfer::export)
            .about("exportKeys", "Streams all keys as of one revision. The last line says whether they are complete.")
            .guide("operations/export.md#over-http")
            .params(transfer::ExportQuery::json_schema)
            .reply(Reply::Lines),
        route(POST, paths::cluster::FINALIZE, ADMIN, Refuses::Both, operations::finalize)
            .about("finalizeUpgrade", "Finalizes an upgrade.")
            .guide("operations/upgrades.md")
            .body::<Finalize>()
            .returns::<ClusterVersion>(),
        route(POST, paths::cluster::DEV, ADMIN, Refuses::Both, dashboard::dev)
            .about(
                "controlDevProcess",
                "Kills, pauses, resumes or starts a process. It gets 404 unless `quorate dev` has started the \
                 cluster. `action` is `kill`, `kill_stay`, `pause`, `resume` or `start`. Send it to another server \
                 than `name`, or it gets 409. A server runs at most 4 commands at a time (429), each for at most \
                 20 s (504).",
            )
            .guide("reference/dev.md")
            .body::<DevRequest>()
            .returns::<DevDone>(),
    ]
}

fn security_routes() -> Vec<Route> {
    vec![
        route(GET, paths::cluster::WHOAMI, Needs::Nothing, Refuses::Nothing, dashboard::whoami)
            .about(
                "whoAmI",
                "Returns the name and the permissions of the caller's token. Without a token, it only says whether \
                 the cluster is secured. An unknown token gets 401 within a second, even without a primary.",
            )
            .returns::<Whoami>(),
        route(GET, paths::cluster::TOKENS, ADMIN, Refuses::Nothing, tokens::list)
            .about("listTokens", "Lists the tokens, without their secrets.")
            .guide("operations/security.md#tokens")
            .returns::<Tokens>(),
        route(POST, paths::cluster::TOKENS, ADMIN, Refuses::Both, tokens::change)
            .about(
                "changeToken",
                "Creates, rotates or revokes a token. `create_server` creates one with which servers can join. \
                 `hash` is the SHA-256 hash of the secret, which has 32 bytes.",
            )
            .body::<TokenChange>()
            .returns::<tokens::TokenChangedWithEffects>(),
        route(POST, paths::cluster::PERMISSIONS, ADMIN, Refuses::Both, tokens::update)
            .about("updateToken", "Replaces the permissions of a token (version 6).")
            .guide("operations/security.md#change-the-permissions")
            .body::<TokenUpdate>()
            .returns::<tokens::TokenChangedWithEffects>(),
        route(POST, paths::cluster::ROTATIONS, ADMIN, Refuses::Both, tokens::rotate)
            .about("rotateToken", "Rotates a token, and lets the old secret work for up to 90 days (version 4).")
            .guide("operations/security.md#replace-or-revoke-a-token")
            .body::<Rotation>()
            .returns::<tokens::TokenChangedWithEffects>(),
        route(GET, paths::cluster::JOIN_TOKENS, ADMIN, Refuses::Nothing, tokens::list_join_tokens)
            .about("listJoinTokens", "Lists the join tokens, without their secrets. `revoke` takes their names, too.")
            .guide("operations/security.md#join-tokens")
            .returns::<JoinTokens>(),
        route(GET, paths::cluster::SESSIONS, ADMIN, Refuses::Nothing, session_admin::list)
            .about("listSessions", "Lists up to 1,000 sessions, by default 100, and how many each token holds.")
            .guide("operations/security.md#sessions-and-other-shared-limits")
            .params(SessionQuery::json_schema)
            .returns::<SessionPage>(),
        route(POST, paths::cluster::SESSIONS, ADMIN, Refuses::Both, session_admin::close)
            .about(
                "closeSessions",
                "Closes up to 1,000 sessions of any token. `close_all` closes up to 1,000 of one token, and returns \
                 how many are `left`.",
            )
            .body::<CloseSessions>()
            .returns::<SessionsClosed>(),
        route(POST, paths::cluster::AUTHORITY, ADMIN, Refuses::Both, tokens::replace_authority)
            .about(
                "replaceAuthority",
                "Replaces the certificate authority (CA). `replace` is first `begin`, and then `finish`.",
            )
            .guide("operations/security.md#replace-the-authority")
            .body::<AuthorityChange>()
            .returns::<AuthorityChanged>(),
        route(GET, paths::cluster::AUDIT, ADMIN, Refuses::Nothing, tokens::audit)
            .about("readAudit", "Lists the last 1,000 administrative acts.")
            .guide("operations/security.md#see-who-did-what")
            .returns::<Audit>(),
    ]
}

/// `GET /v1/openapi.json`. The first request builds the description, and the server keeps it.
async fn description(State(app): Shared) -> Answer {
    let registry = app.node.state().registry().clone();
    let build = move || Ok(Bytes::from(openapi::document(&all(), &registry).to_string()));
    let document = app.openapi.get_or_try_init(|| gateway::aside(&app, true, build)).await?;
    Ok(json(document.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_of_the_api_is_pinned() {
        let scripts = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/it/pins/golden"));
        let scripts: String =
            scripts.unwrap().map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap()).collect();
        for route in all().into_iter().filter(|route| route.path.starts_with("/v1/")) {
            let path = route.path.replace("{id}", "$session").replace("{service}/{name}", "counter/");
            let request = format!("{} {path}", route.method_name());
            assert!(scripts.contains(&request), "no script in tests/it/pins/golden has {request}");
        }
    }
}
