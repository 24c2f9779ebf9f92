//! The paths that servers, detectors and managers serve. Routers and clients take them from here.
//!
//! A path begins with `/`. A segment in braces, such as `{id}`, is a parameter.
//!
//! ```
//! use quorate_api::paths;
//!
//! assert_eq!(paths::STATUS, "/v1/status");
//! assert_eq!(paths::service("counter", "add"), "/v1/counter/add");
//! assert_eq!(paths::url("http://10.0.0.1:8001/", paths::HEALTH), "http://10.0.0.1:8001/healthz");
//! ```

/// Every process answers this while it is alive.
pub const HEALTH: &str = "/healthz";
/// A server answers this with 200 when it has caught up and knows a primary.
pub const READY: &str = "/readyz";
/// The metrics of a process, for Prometheus.
pub const METRICS: &str = "/metrics";
/// The dashboard.
pub const UI: &str = "/ui";

/// The prefix of all other paths.
pub const API: &str = "/v1/";
/// The OpenAPI description of a server and its services.
pub const OPENAPI: &str = "/v1/openapi.json";
/// The commands and queries of all services. See [`service`].
pub const SERVICE: &str = "/v1/{service}/{name}";
/// Runs several commands in order, as one log entry if they fit into one.
pub const BATCH: &str = "/v1/batch";
/// The keys that have changed since a revision.
pub const KV_CHANGES: &str = "/v1/kv/changes";
/// Reads many keys from one state.
pub const KV_GET_MANY: &str = "/v1/kv/get_many";
/// Runs several independent queries.
pub const BATCH_READ: &str = "/v1/batch/read";
/// Writes the keys of an import.
pub const IMPORT: &str = "/v1/import";
/// Streams the events of services.
pub const WATCH: &str = "/v1/watch";
/// The commands that are still in the log.
pub const LOG: &str = "/v1/log";
/// Opens a session.
pub const SESSIONS: &str = "/v1/sessions";
/// Ends a session. See [`session`].
pub const SESSION: &str = "/v1/sessions/{id}";
/// Keeps a session open. See [`keep_alive`].
pub const KEEP_ALIVE: &str = "/v1/sessions/{id}/keepalive";
/// The status of the server that answers.
pub const STATUS: &str = "/v1/status";
/// The status of all servers. The paths in [`cluster`] are below it.
pub const CLUSTER: &str = "/v1/cluster";

/// The paths for operators.
pub mod cluster {
    /// Recent throughput and latency.
    pub const ACTIVITY: &str = "/v1/cluster/activity";
    /// The calls of users' services that the servers have skipped.
    pub const PANICS: &str = "/v1/cluster/panics";
    /// The last administrative acts.
    pub const AUDIT: &str = "/v1/cluster/audit";
    /// Replaces the certificate authority.
    pub const AUTHORITY: &str = "/v1/cluster/authority";
    /// Writes a backup, or shows the schedule.
    pub const BACKUPS: &str = "/v1/cluster/backups";
    /// Streams all keys as of one revision.
    pub const EXPORT: &str = "/v1/cluster/export";
    /// Measures a server's disk and connections.
    pub const CHECKUP: &str = "/v1/cluster/checkup";
    /// Reports that the process of a primary has ended.
    pub const DEATHS: &str = "/v1/cluster/deaths";
    /// Kills, pauses, resumes or starts a process of a `quorate dev` cluster.
    pub const DEV: &str = "/v1/cluster/dev";
    /// The findings of `quorate doctor`.
    pub const DOCTOR: &str = "/v1/cluster/doctor";
    /// What has happened to the cluster, such as elections and repairs.
    pub const EVENTS: &str = "/v1/cluster/events";
    /// Finalizes an upgrade.
    pub const FINALIZE: &str = "/v1/cluster/finalize";
    /// The tokens with which servers can join.
    pub const JOIN_TOKENS: &str = "/v1/cluster/join-tokens";
    /// Changes the membership.
    pub const MEMBERS: &str = "/v1/cluster/members";
    /// The members with the addresses of their detectors.
    pub const NODES: &str = "/v1/cluster/nodes";
    /// The health of the cluster in one answer.
    pub const OVERVIEW: &str = "/v1/cluster/overview";
    /// Replaces the permissions of a token.
    pub const PERMISSIONS: &str = "/v1/cluster/permissions";
    /// Rotates a token with a grace period.
    pub const ROTATIONS: &str = "/v1/cluster/rotations";
    /// Lists or closes the sessions of all tokens.
    pub const SESSIONS: &str = "/v1/cluster/sessions";
    /// Changes the cluster's settings.
    pub const SETTINGS: &str = "/v1/cluster/settings";
    /// Writes a snapshot file.
    pub const SNAPSHOT: &str = "/v1/cluster/snapshot";
    /// Lists or changes tokens.
    pub const TOKENS: &str = "/v1/cluster/tokens";
    /// Makes another server the primary.
    pub const TRANSFER: &str = "/v1/cluster/transfer";
    /// The cluster version, and each server's program.
    pub const VERSION: &str = "/v1/cluster/version";
    /// The memory of the server that answers.
    pub const MEMORY: &str = "/v1/cluster/memory";
    /// The name and the permissions of the caller's token.
    pub const WHOAMI: &str = "/v1/cluster/whoami";
}

/// The paths of a local fault detector (LFD).
pub mod lfd {
    /// The status of the detector and its server.
    pub const STATUS: &str = "/v1/lfd";
    /// Starts the server.
    pub const LAUNCH: &str = "/v1/launch";
    /// Stops the server, and keeps it down.
    pub const STOP: &str = "/v1/stop";
    /// Keeps the server down after it ends.
    pub const HOLD: &str = "/v1/hold";
    /// Receives the heartbeats of global detectors.
    pub const HEARTBEAT: &str = "/v1/heartbeat";
}

/// The paths of a global fault detector (GFD).
pub mod gfd {
    /// Which servers are alive.
    pub const VIEW: &str = "/v1/view";
    /// Streams the changes of the view.
    pub const WATCH: &str = "/v1/view/watch";
    /// Receives the reports of local detectors.
    pub const REPORT: &str = "/v1/report";
    /// The number of managers that follow the view.
    pub const MANAGERS: &str = "/v1/managers";
}

/// The paths of a replication manager.
pub mod manager {
    /// What the manager sees and plans.
    pub const STATUS: &str = "/v1/rm";
    /// The addresses that a client needs to start.
    pub const HELLO: &str = "/v1/hello";
}

/// The path of a command or a query. The names are not escaped.
pub fn service(service: &str, name: &str) -> String {
    [API, service, "/", name].concat()
}

/// [`SESSION`] for the session `id`.
pub fn session(id: u64) -> String {
    SESSION.replace("{id}", &id.to_string())
}

/// [`KEEP_ALIVE`] for the session `id`.
pub fn keep_alive(id: u64) -> String {
    KEEP_ALIVE.replace("{id}", &id.to_string())
}

/// Appends `path` to the URL of a process, which may end in `/`.
pub fn url(base: impl AsRef<str>, path: &str) -> String {
    [base.as_ref().trim_end_matches('/'), path].concat()
}

/// Whether `path` is `parent` or lies below it.
pub fn is_within(path: &str, parent: &str) -> bool {
    path.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
