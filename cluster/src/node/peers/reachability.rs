//! Logs each leader change, and on the primary when a peer becomes unreachable and reachable again.
//! Each change is logged once, unlike openraft's own messages, which repeat with each heartbeat.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_storage::raft_types::{NodeId, NodeInfo};

use crate::contacts::Absence;
use crate::node::shared::core::{Core, POLL};

/// A server that is joining again answers before its new replica is a member. So another server at a member's
/// address is logged only after this time.
const REJOIN_TIME: Duration = Duration::from_secs(5);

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
pub(crate) async fn watch(core: Arc<Core>) {
    let mut unreachable = Unreachable::default();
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
        let members = if core.is_leader() { core.members() } else { BTreeMap::new() };
        unreachable.0.retain(|id, _| members.contains_key(id));
        for (id, info) in &members {
            log_contact(&core, &mut unreachable, *id, info);
        }
    }
}

/// Logs what has changed in the contact with a member.
fn log_contact(core: &Core, unreachable: &mut Unreachable, id: NodeId, info: &NodeInfo) {
    let NodeInfo { name, peer, .. } = info;
    if core.alive(id) {
        if unreachable.end(id) {
            tracing::info!(%name, node_id = id, "peer reachable again");
        }
        return;
    }
    // A new primary or a new member needs time for the first contact.
    let missed_for = core.missed_for(id);
    if missed_for < core.recent().max(core.contacts.patience_for_stranger()) {
        return;
    }
    let is_new = unreachable.begin(id);
    // The old node id never comes back. The old member is removed as soon as the new one votes.
    if let Some(newer) = core.named(name).into_iter().find(|other| *other > id) {
        if unreachable.is_news(id, format!("node {newer} replaces it")) {
            tracing::info!(
                %name, node_id = id, newer,
                "old replica unreachable, its server has joined as a new replica"
            );
        }
        return;
    }
    let cause = core.contacts.absence(id);
    if is_new {
        tracing::warn!(%name, node_id = id, %peer, %cause, "peer unreachable, retrying");
    }
    // Only a new answer at the member's address is logged again. A new kind of silence is not.
    if let Absence::OtherServer(answer) = &cause
        && missed_for >= core.recent() + REJOIN_TIME
        && unreachable.is_news(id, answer.to_string())
    {
        tracing::warn!(%name, node_id = id, %peer, %cause, "another server answers in the place of a member");
    }
}

/// The members that were logged as unreachable, each with the last news about it.
#[derive(Debug, Default)]
struct Unreachable(BTreeMap<NodeId, Option<String>>);

impl Unreachable {
    /// Returns whether `id` was not listed yet.
    fn begin(&mut self, id: NodeId) -> bool {
        let is_new = !self.0.contains_key(&id);
        self.0.entry(id).or_default();
        is_new
    }

    /// Returns whether `id` was listed.
    fn end(&mut self, id: NodeId) -> bool {
        self.0.remove(&id).is_some()
    }

    /// Records `news` and returns whether it differs from the last.
    fn is_news(&mut self, id: NodeId, news: String) -> bool {
        self.0.insert(id, Some(news.clone())).flatten() != Some(news)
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
        let mut unreachable = Unreachable::default();
        assert!(!unreachable.end(2), "it was never unreachable");
        assert!(unreachable.begin(2) && !unreachable.begin(2));
        assert!(unreachable.begin(3), "each member is counted separately");
        assert!(
            unreachable.is_news(2, "another".to_owned()) && !unreachable.is_news(2, "another".to_owned())
        );
        assert!(unreachable.end(2) && !unreachable.end(2));
    }
}
