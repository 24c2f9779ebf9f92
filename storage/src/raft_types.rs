//! openraft's types, configured for Quorate. Only `storage` and `cluster` use them.

use std::fmt;

use bytes::Bytes;
use openraft::impls::leader_id_std;
use quorate_machine::delta::Outcome;
use serde::{Deserialize, Serialize};

use crate::runtime::Runtime;

/// A Raft node id. A server that rejoins with an empty disk gets a new one. Ids are never reused.
pub type NodeId = u64;

/// The name and addresses of a node, as stored in the membership.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// The server's stable name, such as `S1`.
    pub name: String,
    /// The address for clients: `http://host:port`.
    pub url: String,
    /// The address for peers: `host:port`.
    pub peer: String,
    /// True for a witness, which replicates everything but serves no clients.
    pub witness: bool,
}

impl fmt::Display for NodeInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name, self.peer)
    }
}

/// The encoded deltas of one log entry. openraft treats them as opaque bytes. See
/// [`quorate_machine::delta::encode_entry`].
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deltas(pub Bytes);

impl fmt::Debug for Deltas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Deltas({} bytes)", self.0.len())
    }
}

impl fmt::Display for Deltas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The results of applying one log entry: an outcome per delta, in order. Empty for blank and
/// membership entries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcomes(pub Vec<Outcome>);

openraft::declare_raft_types!(
    /// openraft's type configuration. Leader ids are as in standard Raft: unlike openraft's
    /// default, they allow at most one leader per term.
    pub TypeConfig:
        D = Deltas,
        R = Outcomes,
        NodeId = NodeId,
        Node = NodeInfo,
        LeaderId = leader_id_std::LeaderId<u64, NodeId>,
        AsyncRuntime = Runtime,
);

/// A log entry.
pub type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
/// A log entry's payload.
pub type Payload = openraft::EntryPayload<Deltas, openraft::Membership<NodeId, NodeInfo>>;
/// Term and index of a log entry.
pub type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
/// A vote.
pub type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
/// The membership, and the log id of the entry that set it.
pub type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
/// The last log id and membership that a snapshot covers.
pub type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

/// The log id of `term` and `index`.
pub fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(openraft::type_config::alias::CommittedLeaderIdOf::<TypeConfig>::new(term), index)
}

/// The term of a log id.
pub fn term_of(log_id: &LogId) -> u64 {
    **log_id.committed_leader_id()
}
