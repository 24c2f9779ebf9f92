//! What the peers of a cluster tell each other before it exists.

use std::collections::BTreeSet;
use std::ops::Range;

use quorate_machine::delta::Command;
use quorate_machine::provenance::{Fork, Replaced};
use quorate_machine::versions::Versions;
use quorate_service::Millis;
use quorate_storage::raft_types::{NodeId, NodeInfo};
use serde::{Deserialize, Serialize};

/// A random number that stands for one empty data directory. It ends with that directory, or when a
/// replica starts there. Only an old copy of the directory can bring it back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Nonce(pub u128);

/// A random number for a time in which a peer does nothing but wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitId(pub u128);

/// Whether a peer has a replica.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Standing {
    /// It has none, and is not about to get one.
    Empty(Box<Candidate>),
    /// It is founding or joining a cluster.
    Entering,
    /// It has one. Its initial cluster is present if it has a place for the nonce in the request.
    Member(Option<InitialCluster>),
}

/// What shows whether a peer is one of the first voters, or may become one.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum PeerState {
    /// It has no replica.
    Empty {
        /// The nonce of its directory.
        nonce: Nonce,
        /// Whether it takes a place for that nonce without further questions.
        is_cleared: bool,
    },
    /// It has a replica.
    Replica {
        /// The id of that replica.
        node_id: NodeId,
        /// The voters in its log; empty if it has no entries yet.
        voters: BTreeSet<NodeId>,
    },
}

/// An empty peer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Candidate {
    /// Its place in a new cluster.
    pub member: InitialMember,
    /// Changes after each attempt to bootstrap or join a cluster.
    pub wait: WaitId,
    /// The addresses of all peers, sorted.
    pub peers: Vec<String>,
    /// What its program supports.
    pub versions: Versions,
    /// What it has found in its last round, if all peers were empty.
    pub view: Option<View>,
    /// Whether it has `--clone-from`. An extension.
    #[serde(skip)]
    pub clones: bool,
    /// What it asks a person to do, if it would bootstrap the cluster. An extension.
    #[serde(skip)]
    pub question: Option<String>,
}

/// What a peer has found when all were empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// The waits of all peers, in the order of their addresses.
    pub waits: Vec<WaitId>,
    /// The state that it would restore, or why it cannot read the backups.
    pub origin: Result<Option<Origin>, String>,
}

/// A state of an earlier cluster in its backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The id of that cluster.
    pub cluster_id: String,
    /// The revision of the state.
    pub revision: u64,
}

/// One of the first voters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitialMember {
    /// The directory that may take the place.
    pub nonce: Nonce,
    /// The voter's name and addresses.
    pub info: NodeInfo,
}

/// All that the first voters of a cluster need to create equal replicas, each by itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct InitialCluster {
    /// The id of the new cluster.
    pub cluster_id: String,
    /// The voters, in the order of their node ids.
    pub members: Vec<InitialMember>,
    /// The state to begin with; `None` for an empty cluster.
    pub origin: Option<Origin>,
    /// The founder's wall clock.
    pub time: Millis,
    /// The commands to apply first.
    pub commands: Vec<Command>,
    /// How the cluster derives from its origin. An extension: release 0.4.0 does not send it.
    #[serde(skip)]
    pub fork: Option<Box<Fork>>,
    /// The node id of the first member, once a member has created its replica. An extension too.
    #[serde(skip)]
    pub first_node_id: Option<NodeId>,
    /// What a successor replaces. An extension too.
    #[serde(skip)]
    pub replaced: Option<Box<Replaced>>,
}

impl InitialCluster {
    /// The position of `nonce` among the members.
    pub(crate) fn place_of(&self, nonce: Nonce) -> Option<usize> {
        self.members.iter().position(|member| member.nonce == nonce)
    }

    /// The node ids of the members, if they are known.
    pub(crate) fn node_ids(&self) -> Option<Range<NodeId>> {
        self.first_node_id.map(|first| first..first.saturating_add(self.members.len() as u64))
    }

    /// Whether a replica with these `voters` knows of no other voters than the first ones.
    pub(crate) fn is_current(&self, voters: &BTreeSet<NodeId>) -> bool {
        voters.is_empty() || self.node_ids().is_some_and(|ids| BTreeSet::from_iter(ids) == *voters)
    }
}
