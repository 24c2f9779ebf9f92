//! Determines how many more failures the cluster can bear.

use std::collections::BTreeSet;

use quorate_api::cluster::{ClusterStatus, MemberStatus};
use quorate_api::status::ServerState;
use quorate_cluster::node::Node;
use quorate_storage::raft_types::NodeId;

/// Returns how many voters can fail at once before the cluster loses its majority. If it has lost that,
/// the result is negative: so many voters must come back.
///
/// Writes need a majority with room on its disks, so a voter below its reserve is no spare. It still
/// votes and accepts deletes, so it never makes the result negative.
pub(crate) fn failures_tolerated(node: &Node, status: &ClusterStatus) -> i64 {
    let works = |member: &&MemberStatus| match status.primary {
        Some(_) => member.ready == Some(true),
        // No server is ready during an election.
        None => member.state == Some(ServerState::Alive),
    };
    let working = status.servers.iter().filter(works);
    let with_room = working.clone().filter(|member| member.disk_low != Some(true));
    let mut sets = node.voter_sets();
    // The voters may have changed while the members answered. The result must also fit those of `status`.
    let voters = status.servers.iter().filter(|member| member.voter == Some(true));
    sets.push(voters.filter_map(|member| member.node_id).collect());
    match spare_voters(&sets, &working.filter_map(|member| member.node_id).collect()) {
        lacking @ ..0 => lacking,
        _ => spare_voters(&sets, &with_room.filter_map(|member| member.node_id).collect()).max(0),
    }
}

/// While the voters change, a commit needs a majority of each set.
fn spare_voters(sets: &[BTreeSet<NodeId>], working: &BTreeSet<NodeId>) -> i64 {
    let spare =
        |voters: &BTreeSet<_>| voters.intersection(working).count() as i64 - (voters.len() / 2 + 1) as i64;
    // A server that has just joined knows no voters, or no committed ones.
    sets.iter().filter(|voters| !voters.is_empty()).map(spare).min().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_set_of_voters_with_the_fewest_to_spare_counts() {
        let spare = |sets: &[&[NodeId]], working: &[NodeId]| {
            let set = |ids: &[NodeId]| BTreeSet::from_iter(ids.iter().copied());
            spare_voters(&Vec::from_iter(sets.iter().copied().map(set)), &set(working))
        };
        assert_eq!(spare(&[&[1]], &[1]), 0);
        assert_eq!(spare(&[&[1, 2, 3]], &[1, 2, 3]), 1);
        assert_eq!(spare(&[&[1, 2, 3, 4]], &[1, 2, 3, 4]), 1);
        assert_eq!(spare(&[&[1, 2, 3]], &[1, 2, 4]), 0, "a learner does not count");
        assert_eq!(spare(&[&[1, 2, 3, 4, 5]], &[1]), -2);
        assert_eq!(spare(&[&[1, 2, 3], &[1, 2, 4]], &[1, 2, 4]), 0, "the old voters still count");
    }
}
