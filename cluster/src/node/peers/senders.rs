//! Decides which Raft requests this server believes.
//!
//! A vote or an append must come from the candidate or primary that it names. The sender must be a
//! voter, and its term must be close to this server's. But this server may lag behind: it then
//! knows neither the newest voters nor the current term, and it must not lock them out. So it asks
//! the other servers about a sender or a term that it does not know, and meanwhile refuses the
//! request. The sender repeats it.
//!
//! An unknown sender is believed if one of the others lists it as a member. It is also believed if
//! no majority of the voters that this server knows has answered. Each new set of voters is
//! committed by a majority of the previous one. So if a majority answers and nobody lists the
//! sender, it is not a voter, and the cluster can elect a primary without it. While this server
//! hears a primary, an unknown sender is believed only if another server follows it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use quorate_policy::quorum::majority;
use quorate_storage::raft_types::{NodeId, Vote};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::member_search::MemberSearch;
use super::moves;
use crate::error::{Code, NodeError};
use crate::message::{Reply, Request};
use crate::node::shared::core::Core;
use crate::node::shared::lanes::Lanes;
use crate::repeated::Repeated;
use crate::sometimes;
use crate::terms;

/// A term that is at most this far ahead is believed without asking the other servers.
const NEAR: u64 = 1 << 10;
/// Pause after each round of questions.
const PAUSE: Duration = Duration::from_millis(100);
/// Refused senders are logged once in this period.
const LOG_PERIOD: Duration = Duration::from_secs(30);

type Result<T> = std::result::Result<T, NodeError>;

/// The part that checks the senders of Raft requests.
pub(crate) struct Senders {
    core: Arc<Core>,
    lanes: Arc<Lanes>,
    search: Arc<MemberSearch>,
    /// Starts a round of questions.
    doubt: Notify,
    survey: Mutex<Survey>,
    refused: Repeated,
}

/// The answers of the last round.
#[derive(Debug, Default)]
struct Survey {
    ended: Option<Instant>,
    answers: Vec<Answer>,
}

/// What one server answered.
#[derive(Debug)]
struct Answer {
    node_id: NodeId,
    term: u64,
    /// The primary that it follows.
    leader: Option<NodeId>,
    /// The servers that it lists as members, including itself.
    members: BTreeSet<NodeId>,
}

/// What this server itself knows.
#[derive(Debug)]
struct Knowledge {
    id: NodeId,
    term: u64,
    /// Empty if this server has just joined.
    voters: BTreeSet<NodeId>,
    /// Whether this server hears a primary other than the sender.
    has_other_primary: bool,
}

impl Senders {
    pub(crate) fn new(core: Arc<Core>, lanes: Arc<Lanes>, search: Arc<MemberSearch>) -> Self {
        let doubt = Notify::new();
        let survey = Mutex::default();
        Self { core, lanes, search, doubt, survey, refused: Repeated::every(LOG_PERIOD) }
    }

    /// Checks a Raft request of `from` with its vote, before openraft or the disk gets it.
    pub(crate) fn check(&self, from: NodeId, vote: &Vote) -> Result<()> {
        let sender = vote.leader_id.voted_for;
        let term = vote.leader_id.term;
        if sender != from {
            let text = format!("node {from} sent a Raft request in the name of node {sender}");
            return Err(NodeError::not_applied(Code::BadRequest, text));
        }
        let (own_term, voters) = {
            let metrics = self.core.metrics.borrow_watched();
            // This runs on every append. A server that this one has voted for, or follows, was checked
            // before. An older term changes nothing here, and openraft's answer informs a deposed
            // primary, or a candidate that lags behind.
            if metrics.vote.leader_id == vote.leader_id || term < metrics.current_term {
                return Ok(());
            }
            (metrics.current_term, metrics.membership_config.membership().voter_ids().collect())
        };
        let has_other_primary = self.core.hears_other_primary(from);
        let knowledge = Knowledge { id: self.core.id, term: own_term, voters, has_other_primary };
        let checked = {
            let survey = self.survey.lock();
            let is_fresh = survey.ended.is_some_and(|at| at.elapsed() < self.core.recent());
            knowledge.check(from, term, &survey.answers, is_fresh)
        };
        checked.map_err(|cause| {
            self.doubt.notify_one();
            if let Some(times) = self.refused.note() {
                tracing::warn!(from, term, %cause, times, "Raft request refused");
            }
            NodeError::not_applied(Code::Refused, cause.to_string()).retry_after(PAUSE.as_millis() as u64)
        })
    }

    /// Like [`Self::check`], for a piece of a snapshot, which is written to disk before openraft
    /// compares the votes.
    pub(crate) fn check_snapshot(&self, from: NodeId, vote: &Vote) -> Result<()> {
        self.check(from, vote)?;
        if vote.leader_id.term < self.core.metrics.borrow_watched().current_term {
            let text = "the sender of the snapshot is no longer the primary";
            return Err(NodeError::not_applied(Code::NotPrimary, text));
        }
        Ok(())
    }

    /// Asks all servers that this one knows who the members are and what the term is.
    async fn ask(&self) -> Vec<Answer> {
        let peers = self.search.candidates().await;
        let answers = join_all(peers.into_iter().map(|peer| self.ask_one(peer))).await;
        answers.into_iter().flatten().collect()
    }

    async fn ask_one(&self, peer: String) -> Option<Answer> {
        let lane = self.lanes.dial_anew(0, peer);
        let here = moves::here(&self.core);
        let patience = self.core.contacts.patience_for_stranger();
        let Ok(Reply::Met { here, known }) = lane.call(&Request::Meet(here), patience).await else {
            return None;
        };
        let Ok(Reply::Status(status)) = lane.call(&Request::Status, patience).await else { return None };
        let members = known.iter().chain([&here]).map(|found| found.node_id).collect();
        Some(Answer { node_id: here.node_id, term: status.term, leader: status.leader, members })
    }
}

/// Asks the other servers whenever a sender or a term is in doubt.
pub(crate) async fn run(senders: Arc<Senders>) {
    loop {
        senders.doubt.notified().await;
        sometimes::SENDER_IN_DOUBT.reach();
        let answers = senders.ask().await;
        let survey = Survey { ended: Some(Instant::now()), answers };
        *senders.survey.lock() = survey;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Why a Raft request is not believed now.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Doubt {
    #[error(transparent)]
    Implausible(#[from] terms::ImplausibleTerm),
    #[error("no other server has confirmed term {term}, far ahead of term {own}")]
    UnconfirmedTerm { term: u64, own: u64 },
    #[error("node {from} is not a known voter, and there is a working primary")]
    NoVoter { from: NodeId },
    #[error("node {from} is not known to be a member of the cluster")]
    NoMember { from: NodeId },
}

impl Knowledge {
    /// Checks the sender and its term. `answers` are those of the other servers; they are fresh if
    /// the others were asked lately.
    fn check(
        &self,
        from: NodeId,
        term: u64,
        answers: &[Answer],
        is_fresh: bool,
    ) -> std::result::Result<(), Doubt> {
        let has_joined = !self.voters.is_empty();
        // A new server does not know any term yet, so it believes the servers through which it has
        // joined.
        if has_joined {
            terms::check(self.term, term, from)?;
        }
        let is_near = |known: u64| term.saturating_sub(known) <= NEAR;
        if !is_near(self.term) && !answers.iter().any(|answer| is_near(answer.term)) {
            return Err(Doubt::UnconfirmedTerm { term, own: self.term });
        }
        if !has_joined || self.voters.contains(&from) {
            return Ok(());
        }
        if answers.iter().any(|answer| answer.node_id != from && answer.leader == Some(from)) {
            return Ok(());
        }
        // A learner, which is listed as well, must not depose the primary.
        if self.has_other_primary {
            return Err(Doubt::NoVoter { from });
        }
        let asked = answers.iter().map(|answer| answer.node_id).chain([self.id]);
        let known_voters: BTreeSet<NodeId> = asked.filter(|id| self.voters.contains(id)).collect();
        let has_majority = known_voters.len() >= majority(self.voters.len());
        if answers.iter().any(|answer| answer.members.contains(&from)) || (is_fresh && !has_majority) {
            return Ok(());
        }
        Err(Doubt::NoMember { from })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(node_id: NodeId, term: u64, members: &[NodeId]) -> Answer {
        Answer { node_id, term, leader: None, members: members.iter().copied().collect() }
    }

    /// Node 2 of the voters 1, 2 and 3, in term 5. It hears no primary.
    fn follower() -> Knowledge {
        Knowledge { id: 2, term: 5, voters: BTreeSet::from([1, 2, 3]), has_other_primary: false }
    }

    #[test]
    fn a_voter_is_believed_without_a_question() {
        for has_other_primary in [false, true] {
            let follower = Knowledge { has_other_primary, ..follower() };
            assert_eq!(follower.check(3, 6, &[], false), Ok(()));
            assert!(follower.check(9, 6, &[], false).is_err());
        }
    }

    #[test]
    fn an_unknown_sender_is_believed_if_it_is_listed_or_no_majority_answers() {
        let old = answer(3, 5, &[1, 2, 3]);
        let new = answer(1, 6, &[1, 2, 4]);
        let follower = follower();
        assert!(follower.check(4, 6, &[], false).is_err(), "nobody was asked yet");
        assert!(follower.check(4, 6, &[old], true).is_err(), "a majority does not know it");
        assert_eq!(follower.check(4, 6, &[], true), Ok(()), "this server is alone");
        assert_eq!(follower.check(4, 6, &[new], false), Ok(()), "node 1 has a newer membership");
        let led = Knowledge { has_other_primary: true, ..follower };
        let follows = |node_id| Answer { leader: Some(4), ..answer(node_id, 6, &[1, 2, 4]) };
        assert!(led.check(4, 6, &[answer(1, 6, &[1, 2, 4])], true).is_err(), "it may be a learner");
        assert!(led.check(4, 6, &[follows(4)], true).is_err(), "only it itself says that it leads");
        assert_eq!(led.check(4, 6, &[follows(1)], true), Ok(()), "it leads");
    }

    #[test]
    fn a_term_far_ahead_needs_another_server_that_has_it() {
        let follower = follower();
        let far = 5 + 2 * NEAR;
        assert!(follower.check(3, far, &[answer(1, 5, &[1, 2, 3])], true).is_err());
        assert_eq!(follower.check(3, far, &[answer(1, far - 1, &[1, 2, 3])], true), Ok(()));
        assert!(follower.check(3, u64::MAX, &[answer(1, u64::MAX, &[1, 2, 3])], true).is_err());
    }

    #[test]
    fn a_new_server_learns_from_those_through_which_it_joined() {
        let new = Knowledge { id: 4, term: 0, voters: BTreeSet::new(), has_other_primary: false };
        assert_eq!(new.check(1, 7, &[], false), Ok(()));
        assert!(new.check(1, u64::MAX, &[], true).is_err());
        assert_eq!(new.check(1, 1 << 50, &[answer(3, 1 << 50, &[1, 2, 3])], false), Ok(()));
    }
}
