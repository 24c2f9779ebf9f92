//! Tells a member that has moved from a copy of its data directory (design/identity.md).
//!
//! A directory says which member it was, but not that it is the only one. These rules use what else is
//! known: the list of peers, who answers at a member's address, and the committed membership.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_storage::raft_types::{NodeId, NodeInfo, StoredMembership};

use crate::error::{Code, NodeError};
use crate::message::{BootId, Found, Reply, Request};
use crate::node::shared::core::Core;
use crate::node::shared::lanes::Lanes;
use crate::transport::lane::Lane;

/// The start of a data directory on another host than before.
#[derive(Debug)]
pub struct Relocation {
    /// The peer addresses of the other members, as the directory has stored them.
    pub members: BTreeSet<String>,
    /// The addresses of `--peers` now.
    pub peers: BTreeSet<String>,
    /// Whether the secret has another CA than the directory.
    pub has_other_secret: bool,
}

impl Relocation {
    /// Whether the directory must contact nobody until a person confirms the move.
    pub fn is_suspected_copy(&self) -> bool {
        if self.members.is_empty() { self.has_other_secret } else { self.members.is_disjoint(&self.peers) }
    }
}

fn address_in(membership: &StoredMembership, id: NodeId) -> Option<&String> {
    membership.membership().get_node(&id).map(|info| &info.peer)
}

/// Describes this server to the other members.
pub(crate) fn here(core: &Core) -> Found {
    let metrics = core.metrics.borrow_watched();
    let committed = &metrics.committed_membership_config;
    let is_listed = [committed, &metrics.membership_config]
        .iter()
        .all(|membership| address_in(membership, core.id) == Some(&core.info.peer));
    let is_moving = core.is_moving.load(Ordering::Relaxed);
    let listed_in = if is_listed && !is_moving { *committed.log_id() } else { None };
    Found { node_id: core.id, info: core.info.clone(), listed_in }
}

/// Whether a process other than `boot_id` answers as the member `id`, to which `lane` leads.
pub(crate) async fn has_other_process(core: &Core, lane: &Lane, id: NodeId, boot_id: BootId) -> bool {
    let answer = lane.call(&Request::Status, core.contacts.patience_for(id)).await;
    matches!(answer, Ok(Reply::Status(status)) if status.boot_id != Some(boot_id))
}

/// Returns the address of the member `id`, if another process than the asking one answers there. A copy cannot
/// always find that out itself: its record of the address may be old, and on the clone of a machine, the
/// host name can lead to the clone.
///
/// A restart is no copy: the question follows the request of the new process, so the old one has exited.
pub(crate) async fn find_original(
    core: &Core,
    lanes: &Lanes,
    id: NodeId,
    info: &NodeInfo,
    boot_id: BootId,
) -> Option<String> {
    // A follower may have missed a move, and would then take the replica that was left behind for the original.
    let known = core.member(id).filter(|known| known.peer == info.peer || core.is_leader())?;
    let is_copy = if id == core.id {
        boot_id != core.boot_id
    } else {
        // This connection is usually open, so it leads to the original even if DNS has the clone by now.
        has_other_process(core, &lanes.control(id, &known), id, boot_id).await
    };
    is_copy.then_some(known.peer)
}

/// Refuses a replica that knows nothing of its member's committed move. It lacks what that member has
/// acknowledged since.
pub(crate) fn check_not_left_behind(core: &Core, found: &Found) -> Result<(), NodeError> {
    let metrics = core.metrics.borrow_watched();
    let committed = &metrics.committed_membership_config;
    let is_outdated = found.listed_in.is_some() && found.listed_in < *committed.log_id();
    match address_in(committed, found.node_id) {
        Some(current) if is_outdated && *current != found.info.peer => {
            let text = format!(
                "{} (node {}) has moved to {current}, so the server at {} has an old copy of its data \
                 directory. Stop that server, or let it join with an empty directory. If it is the directory \
                 that has moved, start it at the new address once more",
                found.info.name, found.node_id, found.info.peer
            );
            Err(NodeError::not_applied(Code::Refused, text))
        }
        _ => Ok(()),
    }
}
