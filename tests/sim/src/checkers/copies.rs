//! A reply with copies is true: that many voters have synced the command when the reply arrives.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_client::Copies;
use quorate_cluster::node::Node;
use quorate_storage::raft_types::{LogId, NodeId};

use crate::world::{self, Broken};

#[derive(Default)]
pub(super) struct Disks {
    /// Also those that have ended, because a disk may be lost while the reply travels.
    pub(super) nodes: Vec<Node>,
    /// For each revision, the last entry after which a server had it.
    entries: BTreeMap<u64, Option<LogId>>,
    /// When a running server last followed each set of voters.
    voters: BTreeMap<BTreeSet<NodeId>, Duration>,
}

impl Disks {
    pub(super) fn note(&mut self, node: &Node) {
        let applied = node.state().applied().borrow().clone();
        let entry = self.entries.entry(applied.revision).or_default();
        *entry = applied.log_id.max(*entry);
        self.note_voters(node, world::now());
    }

    /// Notes that the server has followed its voters at the time `at` or later.
    pub(super) fn note_voters(&mut self, node: &Node, at: Duration) {
        for set in node.voter_sets() {
            let last = self.voters.entry(set).or_default();
            *last = at.max(*last);
        }
    }

    /// Any voters since the command was `called` count.
    pub(super) fn check(&self, called: Duration, revision: u64, copies: Copies) -> Result<(), Broken> {
        let before = self.entries.range(..revision).next_back().and_then(|(_, entry)| *entry);
        let synced = |node: &Node| node.state().log().synced().last.max(node.state().last_flush().applied);
        let holders: BTreeSet<_> =
            self.nodes.iter().filter(|node| synced(node) > before).map(Node::node_id).collect();
        let sets: Vec<_> = self.voters.iter().filter(|(_, at)| **at >= called).map(|(set, _)| set).collect();
        let voting = holders.iter().filter(|id| sets.iter().any(|set| set.contains(id)));
        let is_true = match copies {
            Copies::AtLeast(count) => voting.count() >= count as usize,
            _ => sets.iter().any(|set| set.is_subset(&holders)),
        };
        let detail = format!("revision {revision} needs {copies} of {sets:?}, but is synced on {holders:?}");
        if is_true { Ok(()) } else { Err(Broken::new("a reply with copies is true", detail)) }
    }
}
