//! Logs each leader change, and on the primary when a peer becomes unreachable and reachable again.
//! Each change is logged once, unlike openraft's own messages, which repeat with each heartbeat.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_storage::raft_types::{NodeId, NodeInfo};
use tokio::time::Instant;

use crate::error::NodeError;
use crate::message::Request;
use crate::node::shared::core::{Core, POLL};
use crate::node::shared::lanes::Lanes;
use crate::transport::lane::CallError;

/// Interval at which an unreachable member's address is checked again.
const ASK_AGAIN: Duration = Duration::from_secs(5);
/// Time limit for that check.
const ASK_LIMIT: Duration = Duration::from_secs(1);

/// A member that does not answer this primary.
#[derive(Debug)]
struct Silent {
    since: Instant,
    /// When the member was logged as unreachable, or its address was last checked.
    logged: Option<Instant>,
    /// The last cause that was logged.
    cause: Option<String>,
}

/// A change in the contact with a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    /// The member has become unreachable.
    Unreachable,
    /// The member is still unreachable, and its address should be checked again.
    StillUnreachable,
    /// The member answers again.
    Reachable,
}

/// The members that do not answer.
#[derive(Debug, Default)]
struct Reachability(BTreeMap<NodeId, Silent>);

impl Reachability {
    /// Records whether `id` is alive. A member counts as unreachable after `patience`, which gives
    /// a new primary or a new member time for the first contact.
    fn update(&mut self, id: NodeId, alive: bool, patience: Duration) -> Option<Change> {
        if alive {
            return self.0.remove(&id).and_then(|silent| silent.logged).map(|_| Change::Reachable);
        }
        let new = || Silent { since: Instant::now(), logged: None, cause: None };
        let silent = self.0.entry(id).or_insert_with(new);
        let (since, wait, change) = match silent.logged {
            None => (silent.since, patience, Change::Unreachable),
            Some(logged) => (logged, ASK_AGAIN, Change::StillUnreachable),
        };
        if since.elapsed() < wait {
            return None;
        }
        silent.logged = Some(Instant::now());
        Some(change)
    }

    /// Records `cause` and returns whether it differs from the last one that was logged.
    fn is_news(&mut self, id: NodeId, cause: &str) -> bool {
        let Some(silent) = self.0.get_mut(&id) else { return false };
        silent.cause.replace(cause.to_owned()).as_deref() != Some(cause)
    }
}

/// A change of the leader, as seen by this server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LeaderChange {
    /// An election has a new result.
    Elected(NodeId),
    /// The last leader works again, or this server hears it again. There was no election.
    Back(NodeId),
    /// No leader is known.
    Lost,
}

/// The leader that was logged last.
#[derive(Debug, Default)]
struct KnownLeader {
    /// The working leader; `None` if there is none.
    working: Option<NodeId>,
    /// The last leader that was logged as elected, and the term.
    elected: Option<(NodeId, u64)>,
}

impl KnownLeader {
    /// Records the working leader and the current term.
    fn update(&mut self, leader: Option<NodeId>, term: u64) -> Option<LeaderChange> {
        if leader == self.working {
            return None;
        }
        self.working = leader;
        let Some(id) = leader else { return Some(LeaderChange::Lost) };
        let before = self.elected.replace((id, term));
        Some(if before == Some((id, term)) { LeaderChange::Back(id) } else { LeaderChange::Elected(id) })
    }
}

/// Watches who leads and, on the primary, the contact with the other members.
pub(crate) async fn watch(core: Arc<Core>, lanes: Arc<Lanes>) {
    let mut contacts = Reachability::default();
    let mut known = KnownLeader::default();
    loop {
        core.pace(POLL).await;
        let leader = core.working_leader();
        let term = core.metrics.borrow_watched().current_term;
        match known.update(leader, term) {
            Some(LeaderChange::Elected(id)) => tracing::info!(name = %core.name_of(id), "leader elected"),
            Some(LeaderChange::Back(id)) => {
                tracing::info!(name = %core.name_of(id), "leader reachable again");
            }
            Some(LeaderChange::Lost) => tracing::warn!("no leader: election in progress or no majority"),
            None => {}
        }
        if !core.is_leader() {
            contacts = Reachability::default();
            continue;
        }
        let members = core.members();
        contacts.0.retain(|id, _| members.contains_key(id));
        for (id, info) in &members {
            match contacts.update(*id, core.alive(*id), core.recent()) {
                Some(Change::Reachable) => {
                    tracing::info!(name = %info.name, node_id = id, "peer reachable again");
                }
                Some(change) => {
                    let newer = core.named(&info.name).into_iter().find(|other| other > id);
                    log_unreachable(&lanes, &mut contacts, (*id, info), newer, change).await;
                }
                None => {}
            }
        }
    }
}

/// Logs that a member is unreachable, and why. `newer` is the new node id of the same server, if it
/// has joined again.
async fn log_unreachable(
    lanes: &Lanes,
    contacts: &mut Reachability,
    (id, info): (NodeId, &NodeInfo),
    newer: Option<NodeId>,
    change: Change,
) {
    let name = &info.name;
    let peer = &info.peer;
    if let Some(newer) = newer {
        // The old node id never comes back. The old member is removed as soon as the new one votes.
        if contacts.is_news(id, &format!("node {newer} replaces it")) {
            tracing::info!(
                %name, node_id = id, newer,
                "old replica unreachable, its server has joined as a new replica"
            );
        }
        return;
    }
    let cause = why_unreachable(lanes, id, info).await;
    if change == Change::Unreachable {
        tracing::warn!(%name, node_id = id, %peer, %cause, "peer unreachable, retrying");
    }
    // A server that is joining again answers before its new replica is a member, so only a later check
    // counts. Only a new answer at the member's address is logged again. A new kind of silence is not.
    if change == Change::StillUnreachable
        && let Silence::OtherServer(answer) = &cause
        && contacts.is_news(id, &answer.to_string())
    {
        tracing::warn!(%name, node_id = id, %peer, %cause, "another server answers in the place of a member");
    }
}

/// Why a member is unreachable.
#[derive(Debug, thiserror::Error)]
enum Silence {
    #[error(transparent)]
    NoAnswer(CallError),
    #[error("it answers status requests, but acknowledges no log entries")]
    NoAcknowledgement,
    /// The answer of another server that has its address.
    #[error(transparent)]
    OtherServer(NodeError),
}

/// Asks an unreachable member for its status.
async fn why_unreachable(lanes: &Lanes, id: NodeId, info: &NodeInfo) -> Silence {
    match lanes.to(id, info).call(&Request::Status, ASK_LIMIT).await {
        Ok(_) => Silence::NoAcknowledgement,
        Err(CallError::Peer(error)) => Silence::OtherServer(error),
        Err(error) => Silence::NoAnswer(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_that_works_again_is_not_logged_as_elected() {
        use LeaderChange::{Back, Elected, Lost};

        let mut known = KnownLeader::default();
        assert_eq!([known.update(Some(1), 4), known.update(Some(1), 4)], [Some(Elected(1)), None]);
        assert_eq!([known.update(None, 4), known.update(Some(1), 4)], [Some(Lost), Some(Back(1))]);
        assert_eq!([known.update(None, 5), known.update(Some(1), 5)], [Some(Lost), Some(Elected(1))]);
        assert_eq!(known.update(Some(2), 6), Some(Elected(2)));
    }

    #[test]
    fn a_member_is_logged_once_as_unreachable_and_once_as_reachable() {
        let mut contacts = Reachability::default();
        let long = Duration::from_secs(3_600);
        let none = Duration::ZERO;
        assert_eq!(contacts.update(2, true, none), None, "it was never unreachable");
        assert_eq!(contacts.update(2, false, long), None, "the silence is too short");
        assert_eq!(contacts.update(2, true, none), None, "it was not logged as unreachable");
        assert_eq!(contacts.update(2, false, none), Some(Change::Unreachable));
        assert_eq!(contacts.update(2, false, none), None);
        assert_eq!(
            contacts.update(3, false, none),
            Some(Change::Unreachable),
            "each member is counted separately"
        );
        contacts.0.get_mut(&2).unwrap().logged = Some(Instant::now() - ASK_AGAIN);
        assert_eq!(contacts.update(2, false, none), Some(Change::StillUnreachable));
        assert!(contacts.is_news(2, "another") && !contacts.is_news(2, "another"));
        assert_eq!(contacts.update(2, true, none), Some(Change::Reachable));
        assert_eq!(contacts.update(2, true, none), None);
    }
}
