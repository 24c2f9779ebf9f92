//! The replication manager: `GET /v1/rm`, `GET /v1/hello`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::view::Health;

/// The answer to `GET /v1/rm`: the cluster as the manager sees it, and the manager's next
/// decisions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ManagerStatus {
    /// Whether the manager only shows its decisions and does not execute them.
    pub dry_run: bool,
    /// The id of the managed cluster, once it is known.
    pub cluster_id: Option<String>,
    /// `active` or `passive`.
    pub mode: Option<String>,
    /// The primary's name.
    pub primary: Option<String>,
    /// The Raft term.
    pub term: Option<u64>,
    /// The membership's log id (`term-index`).
    pub membership: Option<String>,
    /// Whether the last repair has finished: the manager neither plans a change nor waits for one.
    #[serde(default)]
    pub repaired: bool,
    /// Whether the cluster is repaired and fully redundant, so that it can survive the next
    /// failure.
    pub settled: bool,
    /// What the cluster needs to be fully redundant again: one sentence for each item.
    #[serde(default)]
    pub missing: Vec<String>,
    /// The replicated settings by name; absent while no server answers.
    pub settings: Option<BTreeMap<String, String>>,
    /// The revision of the settings' last change.
    pub settings_revision: Option<u64>,
    /// The revision of the view; absent while the global fault detector does not answer.
    pub view_revision: Option<u64>,
    /// The health of each server in the view, by name.
    pub view: BTreeMap<String, Health>,
    /// The members, and how long each has been in its present condition.
    #[serde(default)]
    pub members: Vec<Observed>,
    /// The names of the servers that the manager wants to launch.
    pub launch: Vec<String>,
    /// The next membership change.
    pub next: Option<Next>,
    /// The changes that the manager wants to make but cannot make yet, each with the reason.
    pub waits: Vec<String>,
    /// The changes that the manager does not make because an operator has decided otherwise.
    pub notes: Vec<String>,
    /// The membership change in progress.
    pub doing: Option<String>,
    /// The result of the last membership change.
    pub last: Option<String>,
}

/// A planned membership change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "PlannedChange"))]
pub struct Next {
    /// The change, as a phrase such as `remove S3 (node 3)`.
    pub change: String,
    /// The reason for the change.
    pub why: String,
}

/// A member, as the manager observes it. Times are in milliseconds, and absent if the condition
/// does not hold now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Observed {
    /// The member's name.
    pub name: String,
    /// The member's Raft node id.
    pub node_id: u64,
    /// Whether the member votes.
    pub voter: bool,
    /// Whether the member is a witness.
    pub witness: bool,
    /// How long the member has been ready and caught up.
    pub steady_ms: Option<u64>,
    /// How long the primary has had no contact with the member.
    pub silent_ms: Option<u64>,
    /// How long the member has been dead in the view.
    pub view_dead_ms: Option<u64>,
}

/// The answer to `GET /v1/hello`: the addresses that a client needs to start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// `active`: any server accepts requests. `passive`: only the primary does.
    pub mode: Option<String>,
    /// Whether the primary is ready.
    pub ready: bool,
    /// The primary, if there is one.
    pub primary: Option<HelloServer>,
    /// All members of the cluster.
    pub servers: Vec<HelloServer>,
}

/// A server that clients can use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HelloServer {
    /// The server's name.
    pub name: String,
    /// The URL at which clients reach the server.
    pub url: String,
    /// Whether the server has caught up and knows a primary.
    pub ready: bool,
}
