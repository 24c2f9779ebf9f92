//! Notices voters that the last scheduled backup lacks.
//!
//! Empty peers take a cluster for lost if they are all the voters in its backup. Every server keeps this
//! record, so that it outlasts a failover.

use std::collections::BTreeSet;

use quorate_cluster::node::Node;

#[derive(Default)]
pub(super) struct BackedUpVoters {
    run: Option<u64>,
    /// The peer addresses of the voters just before that run, or at this server's start.
    backed_up: BTreeSet<String>,
    /// The same at the last call.
    previous: Option<BTreeSet<String>>,
}

impl BackedUpVoters {
    /// Call this regularly, with the number of the last run.
    pub(super) fn lack_one(&mut self, node: &Node, run: u64) -> bool {
        if !node.ready() {
            return false;
        }
        let members = node.members();
        let ids = node.voter_sets().into_iter().flatten();
        let voters = BTreeSet::from_iter(ids.filter_map(|id| Some(members.get(&id)?.peer.clone())));
        let previous = self.previous.replace(voters.clone());
        if self.run.replace(run) != Some(run) {
            self.backed_up = previous.unwrap_or_else(|| voters.clone());
        }
        !voters.is_subset(&self.backed_up)
    }
}
