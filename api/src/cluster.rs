//! The status of the whole cluster (`GET /v1/cluster`), and snapshot files
//! (`POST /v1/cluster/snapshot`).

use std::collections::BTreeMap;
use std::ops::Deref;

use serde::{Deserialize, Serialize};

use crate::lenient::or_absent;
use crate::settings::as_text;
use crate::status::{ServerStatus, Sought};
use crate::view::View;

/// The entry in [`ClusterStatus::missing`] while the cluster refuses new data for lack of memory.
pub const MEMORY_FULL: &str = "the data has filled its share of the memory";

/// The answer to `GET /v1/cluster`: the cluster as the server that answers sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ClusterStatus {
    /// The cluster's id: 32 hexadecimal digits.
    #[serde(deserialize_with = "or_absent")]
    pub cluster_id: Option<String>,
    /// `active`: any server accepts requests. `passive`: only the primary does.
    pub mode: Option<String>,
    /// The Raft term.
    pub term: Option<u64>,
    /// The primary's name, if there is one.
    pub primary: Option<String>,
    /// Whether the cluster is repaired and fully redundant, so that it can survive the next
    /// failure.
    pub settled: Option<bool>,
    /// Whether the last repair has finished: no membership change is in progress, and all members
    /// that could be ready are ready. A dead voter that no server can replace does not count.
    pub repaired: Option<bool>,
    /// What the cluster needs to be fully redundant again: one sentence for each item.
    pub missing: Vec<String>,
    /// The names of the voters and the learners.
    pub membership: Membership,
    /// The status of each member.
    pub servers: Vec<MemberStatus>,
    /// The names of servers that were removed but still run; absent while the primary does not
    /// answer.
    pub strays: Option<Vec<String>>,
    /// The members that the answering server tries to reach while it knows no primary.
    pub seeking: Vec<Sought>,
    /// The replicated settings by name, as text.
    #[serde(deserialize_with = "as_text")]
    pub settings: BTreeMap<String, String>,
    /// The revision of the settings' last change; 0 if there was none.
    pub settings_revision: Option<u64>,
    /// The view of the global fault detector; absent if there is none, or if it does not answer.
    #[serde(deserialize_with = "or_absent")]
    pub view: Option<View>,
}

/// The cluster as the server that answers sees it, with the machines that it misses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct DetailedStatus {
    /// The fields that every server sends.
    #[serde(flatten)]
    pub status: ClusterStatus,
    /// The servers that have neither returned nor been retired, sorted by name. Needs cluster
    /// version 4.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub absent: Vec<AbsentServer>,
    /// During joint consensus, the node ids of the old voters and those of the new ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub joint_voters: Vec<Vec<u64>>,
    /// The members whose host names this server cannot look up in DNS, or not within a second.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unresolved: Vec<String>,
    /// The `HOST:PORT` of each Redis port, by server. Only servers that answer are listed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub redis: BTreeMap<String, String>,
    /// The `HOST:PORT` of each Sentinel port, by server. Only servers that answer are listed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sentinel: BTreeMap<String, String>,
}

impl Deref for DetailedStatus {
    type Target = ClusterStatus;

    fn deref(&self) -> &ClusterStatus {
        &self.status
    }
}

/// A server with which the primary has had no contact for at least `stabilization`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct AbsentServer {
    /// The name with which `quorate cluster remove` retires it.
    pub name: String,
    /// The URL at which clients reached it.
    pub url: String,
    /// When the primary lost contact with it, in milliseconds since 1970.
    pub since_ms: u64,
    /// Whether it is still a member. Otherwise the manager has replaced or removed it.
    pub member: bool,
    /// Whether the cluster has worked without it for `remove-after`.
    pub overdue: bool,
}

/// The Raft membership.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Membership {
    /// The id (`term-index`) of the log entry that set this membership. A change can name it as its
    /// condition (`if_membership`).
    #[serde(deserialize_with = "or_absent")]
    pub log_id: Option<String>,
    /// The names of the servers that vote.
    pub voters: Vec<String>,
    /// The names of the servers that replicate without a vote.
    pub learners: Vec<String>,
    /// Whether a change of the voters has begun but is not finished (joint consensus).
    pub joint: bool,
}

/// The status of one member of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MemberStatus {
    /// The status that the member itself reports.
    #[serde(flatten)]
    pub server: ServerStatus,
    /// How many entries of the longest log the member has not applied yet.
    pub lag: Option<u64>,
    /// Why the member is not ready, if that is known.
    pub reason: Option<String>,
    /// Whether the member votes.
    pub voter: Option<bool>,
    /// Whether the primary is in contact with the member; absent while the primary does not answer.
    pub heard: Option<bool>,
    /// The time since the primary's last contact with the member, in milliseconds; absent if there
    /// was none in the primary's term.
    pub silent_ms: Option<u64>,
}

/// `member.name` is short for `member.server.name`, as the JSON has both in one object.
impl Deref for MemberStatus {
    type Target = ServerStatus;

    fn deref(&self) -> &ServerStatus {
        &self.server
    }
}

/// The answer to `POST /v1/cluster/snapshot`: the snapshot file that the server has written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Snapshot {
    /// The server's name.
    pub server: String,
    /// The absolute path of the file on the server's machine.
    pub file: String,
    /// The size of the file in bytes.
    pub bytes: u64,
    /// The revision of the state in the file.
    pub revision: u64,
    /// The hash of the state in the file: 32 hexadecimal digits.
    pub state_hash: String,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::status::{Role, ServerState};

    #[test]
    fn a_status_of_another_version_is_read() {
        let status: ClusterStatus = serde_json::from_value(json!({
            "cluster_id": "c0ffee", "new_field": 1,
            "membership": {"log_id": {"term": 1, "index": 7}, "voters": ["S1"]},
            "servers": [{"name": "S1", "role": "observer", "state": "away", "new_field": 1}],
            "settings": {"target-size": 3, "mode": "active"}, "view": {"another": "shape"},
        }))
        .unwrap();
        assert_eq!(status.membership, Membership { voters: vec!["S1".to_owned()], ..Membership::default() });
        let server = &status.servers[0].server;
        assert_eq!(server.role, Some(Role::Other("observer".to_owned())));
        assert_eq!((&server.state, server.ready), (&Some(ServerState::Away), None));
        assert_eq!(status.settings["target-size"], "3");
        assert_eq!((status.term, status.view), (None, None));
    }
}
