//! The status of one server: `GET /v1/status`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::lenient::or_absent;
use crate::words::words;

/// With `confirm=true`, `GET /v1/status` first waits up to 1 s until a primary has confirmed that it leads.
pub const CONFIRM: &str = "confirm";

words! {
    /// The role of a server in its cluster.
    Role {
        /// The server accepts commands and replicates them.
        Primary = "primary",
        /// The server votes, and follows the primary.
        Backup = "backup",
        /// The server follows the primary, but does not vote.
        Learner = "learner",
        /// The server replicates everything and serves no clients. It only votes if too few data
        /// servers are left.
        Witness = "witness",
        /// The server was removed from the cluster. Only its own status reports this role.
        Removed = "removed",
    }
}

words! {
    /// The condition of a server.
    ServerState {
        /// The server answers.
        Alive = "alive",
        /// The server does not answer the one that reports this.
        Away = "away",
        /// The server's state differs from the majority's, and is being replaced.
        Differs = "differs",
        /// The server has lost log entries that it had acknowledged. It neither votes nor serves.
        Fenced = "fenced",
    }
}

/// The part of a server's status that both `GET /v1/status` and `GET /v1/cluster` contain.
///
/// If the server is away, only its name, node id and addresses are known.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ServerStatus {
    /// The server's name, such as `S1`. It never changes.
    pub name: String,
    /// The Raft node id. A server that joins again with an empty disk gets a new one.
    pub node_id: Option<u64>,
    /// The URL at which clients reach the server.
    pub url: Option<String>,
    /// The `HOST:PORT` at which the other servers reach this one.
    pub peer: Option<String>,
    /// The server's role in the cluster.
    pub role: Option<Role>,
    /// Whether the server answers, and whether its data is intact.
    #[serde(deserialize_with = "or_absent")]
    pub state: Option<ServerState>,
    /// Whether the server has caught up and knows a primary.
    pub ready: Option<bool>,
    /// The Raft term.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
    /// The last index in the server's log.
    #[serde(deserialize_with = "or_absent")]
    pub last_log: Option<u64>,
    /// The last index that the server knows to be committed.
    #[serde(deserialize_with = "or_absent")]
    pub committed: Option<u64>,
    /// The last index that the server has applied.
    #[serde(deserialize_with = "or_absent")]
    pub applied: Option<u64>,
    /// The last revision that the server has applied.
    pub revision: Option<u64>,
    /// The hash of the server's state at `revision`: 32 hexadecimal digits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state_hash: Option<String>,
    /// The server's last checkpoint.
    #[serde(deserialize_with = "or_absent")]
    pub checkpoint: Option<Checkpoint>,
    /// The revision of the server's snapshot, which is its last flush.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flushed: Option<u64>,
    /// Bytes of rows that are not yet flushed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dirty_bytes: Option<u64>,
    /// Bytes of the log on disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_bytes: Option<u64>,
    /// Free bytes on the disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_free: Option<u64>,
    /// Whether the disk has less free space than its reserve. A primary then refuses writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_low: Option<bool>,
    /// Seconds since the server's start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uptime_secs: Option<u64>,
}

/// A checkpoint, as one replica reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Checkpoint {
    /// The checkpoint's number, from 1.
    pub number: u64,
    /// The revision at which every replica flushes and compares its state.
    pub revision: u64,
    /// The hash of the replica's state at `revision`: 32 hexadecimal digits.
    pub state_hash: String,
}

/// The answer to `GET /v1/status`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct OwnStatus {
    /// The part that `GET /v1/cluster` contains too. `revision` and `state_hash` are an atomic
    /// pair.
    #[serde(flatten)]
    pub server: ServerStatus,
    /// Why the server is not ready; absent if it is ready.
    pub reason: Option<String>,
    /// The cluster's id: 32 hexadecimal digits.
    pub cluster_id: String,
    /// The primary's name, if the server knows one.
    pub primary: Option<String>,
    /// The version of the server's program.
    pub version: String,
    /// How many milliseconds the server's wall clock is too far ahead to be used; absent if the
    /// clock is plausible.
    pub clock_ahead_ms: Option<u64>,
    /// The logged time at `revision`, in milliseconds since 1970.
    pub time_ms: u64,
    /// The server's process id.
    pub pid: u32,
    /// The number of the server's launch; 0 if no detector launched it.
    pub incarnation: u64,
    /// The names of the server's services, each with its version.
    pub services: BTreeMap<String, u32>,
    /// The members that the server tries to reach while it knows no primary.
    pub seeking: Vec<Sought>,
    /// Whether other machines can connect although the cluster is not secured; absent if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub insecure: bool,
    /// The election timeout in force: after this many milliseconds without a heartbeat, the server starts an
    /// election. It grows for ten minutes after a pause of a server or of the network.
    pub election_timeout_ms: Option<u64>,
    /// The term of the last entry in the server's log.
    pub last_log_term: Option<u64>,
    /// The state from which a restore or a recovery created the cluster, if one did.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub predecessor: Option<Predecessor>,
}

/// The state that a cluster took over from an earlier one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Predecessor {
    /// The id of the earlier cluster; absent after a restore from a snapshot file.
    pub cluster_id: Option<String>,
    /// The last revision that was taken over.
    pub revision: u64,
    /// The state hash at that revision: 32 hexadecimal digits.
    pub state_hash: String,
    /// The logged time at that revision, in milliseconds since 1970.
    pub time_ms: u64,
}

/// A member that a server tries to reach.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Sought {
    /// The member's name.
    pub name: String,
    /// The member's Raft node id.
    pub node_id: u64,
    /// The member's last known address, as `HOST:PORT`.
    pub peer: String,
    /// Why the last attempt to reach the member failed.
    pub cause: String,
}
