//! Describes this server and the other members as types of the API.

use quorate_api::status::{Checkpoint, OwnStatus, Predecessor, Role, ServerState, ServerStatus, Sought};
use quorate_cluster::error::{Attempt, NodeError};
use quorate_cluster::message::NodeStatus;
use quorate_cluster::node::{self, Node};
use quorate_policy::hashes::{DIFFER, first_difference};
use quorate_storage::fs::UNKNOWN_SPACE;
use quorate_storage::raft_types::term_of;

/// Returns the status of this server. [`OwnStatus`] explains the other arguments.
///
/// # Errors
/// If the server cannot read its state. It then stops.
pub(crate) fn own_status(
    node: &Node,
    pid: u32,
    incarnation: u64,
    insecure: bool,
) -> Result<OwnStatus, NodeError> {
    let status = node.status()?;
    let services = node.state().registry().iter();
    // To openraft, a leader without a majority is still the leader. It is not the primary, however.
    let mut server = describe(&status, node.is_voter(), status.leader == Some(status.node_id));
    if node.is_removed() {
        server.role = Some(Role::Removed);
    }
    let predecessor =
        node.state().read(|reader| reader.predecessor().map_err(std::io::Error::other)).flatten();
    let predecessor = predecessor.map_err(|error| NodeError::failed(Attempt::NotApplied, error))?;
    Ok(OwnStatus {
        server,
        reason: node.check_ready().err().map(|e| e.detail),
        cluster_id: node.cluster_id().to_owned(),
        primary: node.primary_name(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        clock_ahead_ms: status.clock_ahead_ms,
        time_ms: status.time,
        pid,
        incarnation,
        services: services.map(|service| (service.name().to_owned(), service.version())).collect(),
        seeking: seeking(node),
        insecure,
        election_timeout_ms: Some(node.election_timeout().as_millis() as u64),
        last_log_term: node.state().log().mark().last.as_ref().map(term_of),
        predecessor: predecessor.map(|old| Predecessor {
            cluster_id: old.cluster_id,
            revision: old.revision,
            state_hash: hex(old.hash),
            time_ms: old.time,
        }),
    })
}

/// The members that this server tries to reach while it knows no primary, with their addresses.
pub(crate) fn seeking(node: &Node) -> Vec<Sought> {
    let sought = node.seeking().into_iter();
    sought
        .map(|node::MissingMember { name, node_id, peer, cause }| Sought { name, node_id, peer, cause })
        .collect()
}

/// Converts the status that a member reports.
pub(crate) fn describe(status: &NodeStatus, voter: bool, primary: bool) -> ServerStatus {
    ServerStatus {
        name: status.info.name.clone(),
        node_id: Some(status.node_id),
        url: Some(status.info.url.clone()),
        peer: Some(status.info.peer.clone()),
        role: Some(role(status.info.witness, voter, primary)),
        state: Some(if status.differs_at.is_some() { ServerState::Differs } else { ServerState::Alive }),
        ready: Some(status.ready),
        term: Some(status.term),
        last_log: Some(status.last_log),
        committed: Some(status.committed),
        applied: Some(status.applied),
        revision: Some(status.revision),
        state_hash: Some(hex(status.state_hash)),
        checkpoint: status.checkpoints.last().map(|last| Checkpoint {
            number: last.number,
            revision: last.revision,
            state_hash: hex(last.hash),
        }),
        flushed: Some(status.flushed),
        dirty_bytes: Some(status.dirty_bytes),
        log_bytes: Some(status.log_bytes),
        disk_free: Some(status.disk_free).filter(|free| *free != UNKNOWN_SPACE),
        disk_low: Some(status.disk_low),
        uptime_secs: Some(status.uptime_secs),
    }
}

/// Returns a sentence if members have different state hashes at one revision. Members that are
/// already being repaired do not count.
pub(crate) fn hash_difference(status: &node::ClusterStatus) -> Option<String> {
    let members = status.members.iter().filter_map(|member| member.status.as_ref());
    let members = members.filter(|member| member.differs_at.is_none());
    let now = members.clone().map(|member| (member.revision, &*member.info.name, hex(member.state_hash)));
    // Under load, the members rarely have the same revision, but they share checkpoints.
    let checkpoints = members.flat_map(|member| {
        member.checkpoints.iter().map(|at| (at.revision, &*member.info.name, hex(at.hash)))
    });
    first_difference(checkpoints).or(first_difference(now)).map(|difference| format!("{DIFFER} {difference}"))
}

/// Formats a state hash: 32 hexadecimal digits.
pub(crate) fn hex(hash: u128) -> String {
    format!("{hash:032x}")
}

/// Returns the role of a member.
pub(crate) fn role(witness: bool, voter: bool, primary: bool) -> Role {
    match (witness, primary, voter) {
        (true, _, _) => Role::Witness,
        (_, true, _) => Role::Primary,
        (_, _, true) => Role::Backup,
        _ => Role::Learner,
    }
}
