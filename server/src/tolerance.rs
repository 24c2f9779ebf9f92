//! Determines how many more failures the cluster can bear.

use std::collections::BTreeSet;

use quorate_api::cluster::{ClusterStatus, MemberStatus};
use quorate_api::status::ServerState;
use quorate_cluster::node::Node;
use quorate_policy::quorum::Quorum;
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
    let quorum = Quorum::joint(sets);
    let spare = |members: BTreeSet<NodeId>| quorum.spare(|id| members.contains(id)).unwrap_or(0);
    match spare(working.filter_map(|member| member.node_id).collect()) {
        lacking @ ..0 => lacking,
        _ => spare(with_room.filter_map(|member| member.node_id).collect()).max(0),
    }
}
