//! What has happened to the cluster, such as elections and repairs: `GET /v1/cluster/events`.

use serde::{Deserialize, Serialize};

use crate::words::words;

/// The parameters in the URL.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct EventsQuery {
    /// The `cursor` of an earlier answer. The server then leaves out what it had at that time. Another
    /// server, or one that was restarted, ignores the cursor, so skip the ids that you know.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    /// Return only this many events, the newest ones. By default all: a server keeps at most 1,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<u64>,
}

/// The events that one server knows: its own, and those that it got from the others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ClusterEvents {
    /// The events, oldest first. After a partition, a later answer can add older events.
    pub events: Vec<ClusterEvent>,
    /// The value for `after` in the next request.
    pub cursor: String,
}

/// Something that has happened to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ClusterEvent {
    /// Identifies the event on all servers of the cluster. Its format can change.
    pub id: String,
    /// When it happened, by the clock of the server that noticed it, in milliseconds since 1970.
    pub time_ms: u64,
    /// What happened.
    pub kind: EventKind,
    /// The name of the server that it happened to, or that did it.
    pub server: String,
    /// The cause or the details, for people. "It" is `server`. The wording can change.
    pub cause: String,
}

impl ClusterEvent {
    /// Combines all fields.
    pub fn new(id: String, time_ms: u64, kind: EventKind, server: String, cause: String) -> Self {
        Self { id, time_ms, kind, server, cause }
    }
}

words! {
    /// The kind of a cluster event. Later versions can add kinds.
    EventKind: non_exhaustive {
        /// The server became the primary.
        Elected = "elected",
        /// The server hears no primary, and no election has succeeded.
        NoPrimary = "no_primary",
        /// The server works as the primary again, without an election.
        PrimaryBack = "primary_back",
        /// The server is late with an answer.
        Suspected = "suspected",
        /// The server's process has ended, or it does not answer.
        Dead = "dead",
        /// The server answers again, after it was suspected or dead.
        Alive = "alive",
        /// The server has started for the first time.
        Started = "started",
        /// The server has shut down, or has stopped because of an error.
        Stopped = "stopped",
        /// The server has started again.
        Relaunched = "relaunched",
        /// The server became a member, without a vote.
        Joined = "joined",
        /// The server became a voter.
        Promoted = "promoted",
        /// The server lost its vote, and stays a member.
        Demoted = "demoted",
        /// The server's vote went to another replica.
        Replaced = "replaced",
        /// The server is no longer a member.
        Removed = "removed",
        /// The server has changed a setting of the cluster.
        SettingChanged = "setting_changed",
        /// The server has written a backup.
        BackupDone = "backup_done",
        /// The server could not write a backup.
        BackupFailed = "backup_failed",
        /// The server's state hash differs from that of other servers.
        HashDiffers = "hash_differs",
        /// The server's state hash agrees with the majority's again.
        HashAgrees = "hash_agrees",
        /// The server has replaced its state with the primary's snapshot.
        Rebuilt = "rebuilt",
        /// The server gave up the role of the primary, because another voter is better suited.
        GaveWay = "gave_way",
    }
}
