//! Decides whether an empty server may take the place that the initial cluster has for its nonce.
//!
//! A process that has seen all peers empty is *cleared*: it is older than the cluster. Any other may have
//! crashed during the bootstrap. Or it runs on an old copy of a directory that has since voted and acknowledged
//! entries. It cannot tell which, so it is cleared only once its empty log can do no harm:
//!
//! - The other voters have committed an entry without it. A majority then has all earlier entries.
//! - Or they are too few for that, even with the silent ones. Every majority then includes all of them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_policy::quorum::majority;
use tokio::time::timeout;

use super::Bootstrap;
use super::asking::{ASK, GRACE};
use super::obstacle::Obstacle;
use crate::message::bootstrap::{InitialCluster, Nonce, PeerState};
use crate::message::{Reply, Request};

impl Bootstrap {
    /// Returns false if this server must join as a new replica.
    pub(super) async fn may_take_place(
        &self,
        initial: &InitialCluster,
        members: &[&String],
    ) -> Result<bool, Obstacle> {
        if self.is_cleared.load(Ordering::Relaxed) {
            return Ok(true);
        }
        if self.clear_if_needed(initial, GRACE).await {
            return Ok(true);
        }
        let is_vacant = self.clear_if_vacant(members).await;
        // Without a primary, only the answer of a slow peer can help.
        if is_vacant.is_err() && self.clear_if_needed(initial, ASK).await {
            return Ok(true);
        }
        is_vacant
    }

    /// Clears this server if every majority includes it. A peer counts as silent after `limit`.
    async fn clear_if_needed(&self, initial: &InitialCluster, limit: Duration) -> bool {
        let state_of = async |peer: &String| timeout(limit, self.state_of(peer)).await.ok().flatten();
        let states = join_all(self.options.join.iter().map(state_of)).await;
        let is_needed = is_needed(initial, self.member.nonce, &states);
        self.is_cleared.store(is_needed, Ordering::Relaxed);
        is_needed
    }

    /// Clears this server if the others commit without its place.
    async fn clear_if_vacant(&self, members: &[&String]) -> Result<bool, Obstacle> {
        if !self.is_vacant(members).await? {
            return Ok(false);
        }
        // Up to here, a peer may have left this server out of its count. So only a later commit is a proof.
        self.is_cleared.store(true, Ordering::Relaxed);
        let is_vacant = self.is_vacant(members).await;
        self.is_cleared.store(matches!(is_vacant, Ok(true)), Ordering::Relaxed);
        is_vacant
    }

    async fn state_of(&self, peer: &str) -> Option<PeerState> {
        if peer == self.options.info.peer {
            return Some(PeerState::Empty { nonce: self.member.nonce, is_cleared: false });
        }
        match self.call(peer, &Request::PeerState).await {
            Ok(Reply::PeerState(state)) => Some(state),
            _ => None,
        }
    }

    /// Asks the primary, through any of the `members`.
    async fn is_vacant(&self, members: &[&String]) -> Result<bool, Obstacle> {
        for peer in members {
            if let Ok(Reply::Vacancy(is_vacant)) = self.call(peer, &Request::Vacancy(self.member.nonce)).await
            {
                return Ok(is_vacant);
            }
        }
        Err(Obstacle::MayBeOldCopy)
    }
}

/// Whether the other first voters cannot form a majority without `own`. The state of a silent peer is `None`.
fn is_needed(initial: &InitialCluster, own: Nonce, states: &[Option<PeerState>]) -> bool {
    let ids = initial.node_ids();
    let mut others = initial.members.len().saturating_sub(states.len());
    for state in states {
        let may_vote = match state {
            None => true,
            // Of the peers that are not cleared, the lower nonce goes first.
            Some(PeerState::Empty { nonce, is_cleared }) => {
                initial.place_of(*nonce).is_some() && (*is_cleared || *nonce < own)
            }
            Some(PeerState::Replica { voters, .. }) if !initial.is_current(voters) => return false,
            Some(PeerState::Replica { node_id, .. }) => ids.as_ref().is_none_or(|ids| ids.contains(node_id)),
        };
        others += usize::from(may_vote);
    }
    others < majority(initial.members.len())
}

#[cfg(test)]
mod tests {
    use quorate_storage::raft_types::NodeInfo;

    use super::*;
    use crate::message::bootstrap::InitialMember;

    #[test]
    fn a_voter_is_needed_only_if_the_others_cannot_be_a_majority() {
        let initial = InitialCluster {
            cluster_id: String::new(),
            members: [1, 2, 3].map(|n| InitialMember { nonce: Nonce(n), info: NodeInfo::default() }).into(),
            origin: None,
            time: 0,
            commands: Vec::new(),
            fork: None,
            first_node_id: Some(1),
            replaced: None,
        };
        let empty = |nonce, is_cleared| Some(PeerState::Empty { nonce: Nonce(nonce), is_cleared });
        let replica = |node_id, voters: [u64; 3]| Some(PeerState::Replica { node_id, voters: voters.into() });
        let founder = || replica(1, [1, 2, 3]);
        for (own, third, expected) in [
            (2, None, false),
            (2, replica(3, [1, 2, 3]), false),
            (2, empty(3, true), false),
            (2, empty(3, false), true),
            (3, empty(2, false), false),
            // The third has lost its disk, has joined again, and has got a vote.
            (2, empty(0, false), true),
            (2, replica(4, [1, 2, 3]), true),
            (2, replica(4, [1, 2, 4]), false),
        ] {
            let states = [founder(), empty(own, false), third];
            assert_eq!(is_needed(&initial, Nonce(own), &states), expected, "{states:?}");
        }
        assert!(!is_needed(&initial, Nonce(2), &[founder(), empty(2, false)]), "a peer is not listed");
    }
}
