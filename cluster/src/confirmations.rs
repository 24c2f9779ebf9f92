//! Which requests of this primary the members have answered. Reads are confirmed from this record.
//!
//! Invariant: a read is confirmed only by replies to requests that were sent after the read began,
//! and a lease counts from the sending of the request that was answered.
//!
//! A late reply that is credited to a newer request would let a replaced primary answer reads with
//! old data. The links know which request a reply answers, and record that here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_policy::quorum::Quorum;
use quorate_storage::raft_types::NodeId;
use tokio::sync::watch;

use crate::clock::{Clock, Moment};

/// When a request was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SendStamp {
    /// The last round of reads that had begun. Unlike `at`, it orders events within one tick of the
    /// clock.
    pub(crate) round: u64,
    pub(crate) at: Moment,
}

/// For each member, the latest request of `term` whose sender it accepted as the primary.
#[derive(Debug, Default)]
pub(crate) struct Answered {
    term: u64,
    latest: BTreeMap<NodeId, SendStamp>,
}

impl Answered {
    /// Returns whether a quorum has answered a request of `term` that `is_recent` accepts. `own` is the primary.
    pub(crate) fn has_quorum(
        &self,
        term: u64,
        own: NodeId,
        quorum: &Quorum,
        is_recent: impl Fn(&SendStamp) -> bool,
    ) -> bool {
        let counts =
            |id: &NodeId| *id == own || self.term == term && self.latest.get(id).is_some_and(&is_recent);
        quorum.is_met(counts)
    }
}

/// The record is shared by all links of one node.
#[derive(Clone)]
pub(crate) struct Confirmations {
    clock: Arc<dyn Clock>,
    round: Arc<AtomicU64>,
    answered: Arc<watch::Sender<Answered>>,
}

impl Confirmations {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, round: Arc::default(), answered: Arc::default() }
    }

    /// Begins a round of reads. Only requests that are stamped afterwards have at least this number.
    pub(crate) fn begin_round(&self) -> u64 {
        self.round.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// Stamps a request. Call it before the request is sent.
    pub(crate) fn stamp(&self) -> SendStamp {
        SendStamp { round: self.round.load(Ordering::SeqCst), at: Moment::now(&*self.clock) }
    }

    /// Records that `id` accepted this server as the primary of `term`, in its reply to the request
    /// with the stamp `sent`.
    pub(crate) fn note(&self, id: NodeId, term: u64, sent: SendStamp) {
        assert!(
            sent.round <= self.round.load(Ordering::SeqCst),
            "a reply confirms a round that has not begun"
        );
        self.answered.send_modify(|answered| {
            if term > answered.term {
                *answered = Answered { term, latest: BTreeMap::new() };
            }
            if term == answered.term {
                let latest = answered.latest.entry(id).or_insert(sent);
                *latest = sent.max(*latest);
            }
        });
    }

    /// Follows the record.
    pub(crate) fn answered(&self) -> watch::Receiver<Answered> {
        self.answered.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::clock::SystemClock;

    #[test]
    fn a_round_needs_later_requests_of_its_term_from_a_majority_of_each_set() {
        let confirmations = Confirmations::new(Arc::new(SystemClock));
        let before = confirmations.stamp();
        let round = confirmations.begin_round();
        let after = confirmations.stamp();
        let old = BTreeSet::from([1, 2, 3]);
        let new = BTreeSet::from([3, 4, 5]);
        let confirmed = |term, voters: &[BTreeSet<NodeId>]| {
            confirmations
                .answered()
                .borrow()
                .has_quorum(term, 1, &Quorum::joint(voters.to_vec()), |sent| sent.round >= round)
        };
        let joint = [old, new];
        assert!(confirmed(7, &[BTreeSet::from([1])]), "a single voter needs no answer");
        confirmations.note(2, 7, before);
        confirmations.note(3, 6, after);
        confirmations.note(9, 7, after);
        assert!(!confirmed(7, &joint[..1]), "an earlier request, an earlier term and a learner do not count");
        confirmations.note(3, 7, after);
        confirmations.note(3, 7, before);
        assert!(confirmed(7, &joint[..1]) && !confirmed(8, &joint[..1]));
        assert!(!confirmed(7, &joint), "the primary is no voter of the new set");
        confirmations.note(4, 7, after);
        assert!(confirmed(7, &joint));
    }
}
