//! The members that this server looks for while it hears no primary, and the result of the last
//! search.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use parking_lot::{Mutex, MutexGuard};
use quorate_policy::quorum::majority;
use quorate_storage::raft_types::NodeId;

/// A member that was not found, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingMember {
    /// Its name.
    pub name: String,
    /// Its node id.
    pub node_id: NodeId,
    /// Its last known peer address, where this server looked for it.
    pub peer: String,
    /// The reason why it was not found there.
    pub cause: String,
}

impl fmt::Display for MissingMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, node_id, peer, cause } = self;
        write!(f, "{name} (node {node_id}) at {peer}: {cause}")
    }
}

/// The result of the last search, shared by the parts of the node.
#[derive(Default)]
pub(crate) struct LastSearch(Mutex<Round>);

/// The result of one round of the search.
#[derive(Default)]
pub(crate) struct Round {
    /// The members that were not found.
    pub(crate) missing: Vec<MissingMember>,
    /// The results at other addresses: those of `--join`, and older addresses of members.
    pub(crate) others: BTreeMap<String, String>,
    /// Addresses that other members reported.
    pub(crate) named: BTreeSet<String>,
}

impl LastSearch {
    pub(crate) fn round(&self) -> MutexGuard<'_, Round> {
        self.0.lock()
    }

    /// Ends the search, because a primary is known.
    pub(crate) fn end(&self) {
        let mut round = self.round();
        if !round.missing.is_empty() {
            *round = Round::default();
        }
    }

    /// Describes which members were not found and where. Returns `None` if enough of the `voters`
    /// were found for an election.
    pub(crate) fn describe(&self, voters: &BTreeSet<NodeId>) -> Option<String> {
        let round = self.round();
        let missing = round.missing.iter().filter(|member| voters.contains(&member.node_id)).count();
        // A server that has just joined knows no voters yet.
        if missing == 0 || voters.len().saturating_sub(missing) >= majority(voters.len()) {
            return None;
        }
        let all: Vec<String> = round.missing.iter().map(MissingMember::to_string).collect();
        let elsewhere = if round.others.is_empty() {
            String::new()
        } else {
            let others: Vec<String> =
                round.others.iter().map(|(peer, cause)| format!("{peer}: {cause}")).collect();
            format!(" It also tried {}.", others.join("; "))
        };
        Some(format!("{}.{elsewhere}", all.join("; ")))
    }
}
