//! What each member has acknowledged to this node as the primary, and which members lost entries
//! that they had acknowledged.
//!
//! Within one term a member's log only grows. So when a member reports a conflict at or below the
//! last entry that it acknowledged, its disk has lost entries. openraft does not handle that: a
//! debug build panics, and a release build requests the lost entries for ever. Therefore the
//! network checks each answer before openraft gets it. Once a member is known to have lost entries,
//! nothing more is sent to it in that term, and openraft considers it unreachable.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_storage::raft_types::{LogId, NodeId, Vote};
use tokio::sync::watch;

use crate::message::{Evidence, Reversion};

/// The state is shared by all links of one node.
#[derive(Clone, Default)]
pub(crate) struct Acknowledged {
    upto: Arc<Mutex<BTreeMap<NodeId, (Vote, LogId)>>>,
    reverted: Arc<watch::Sender<Vec<Reversion>>>,
}

impl Acknowledged {
    /// Records that `id` has acknowledged all entries up to `upto` to the primary of `vote`.
    pub(crate) fn note(&self, id: NodeId, vote: Vote, upto: LogId) {
        let mut known = self.upto.lock();
        let (of, before) = known.entry(id).or_insert((vote, upto));
        if *of != vote || *before < upto {
            (*of, *before) = (vote, upto);
        }
    }

    /// Returns the last index that `id` acknowledged to this node as the primary of `term`, or 0.
    pub(crate) fn upto(&self, id: NodeId, term: u64) -> u64 {
        let known = self.upto.lock().get(&id).copied();
        known.filter(|(of, _)| of.leader_id.term == term).map_or(0, |(_, upto)| upto.index)
    }

    /// Handles a report from `id` to the primary of `vote` that its log lacks the entry `lacks`.
    /// Returns true, and records `id` as reverted, if `id` had acknowledged that entry.
    pub(crate) fn conflicts(&self, id: NodeId, vote: Vote, lacks: LogId) -> bool {
        let acknowledged = match self.upto.lock().get(&id) {
            Some((of, upto)) if *of == vote && upto.index >= lacks.index => *upto,
            _ => return false,
        };
        self.reverted.send_if_modified(|reverted| {
            let known = reverted.iter().any(|reversion| reversion.node_id == id);
            if !known {
                let evidence = Evidence { vote, acknowledged, lacks };
                reverted.push(Reversion { node_id: id, evidence, fenced: false });
            }
            !known
        });
        true
    }

    /// Records a report from `id` itself that it lost entries and is fenced.
    pub(crate) fn fenced_itself(&self, id: NodeId, evidence: Evidence) {
        let known = self.is_reverted(id);
        if !known {
            self.reverted.send_modify(|reverted| {
                reverted.push(Reversion { node_id: id, evidence, fenced: true });
            });
        }
        self.fenced(id);
    }

    /// Returns whether `id` lost entries that it had acknowledged.
    pub(crate) fn is_reverted(&self, id: NodeId) -> bool {
        self.reverted.borrow().iter().any(|reversion| reversion.node_id == id)
    }

    /// Follows the list of members that lost acknowledged entries.
    pub(crate) fn reversions(&self) -> watch::Receiver<Vec<Reversion>> {
        self.reverted.subscribe()
    }

    /// Records that `id` has confirmed that it is fenced.
    pub(crate) fn fenced(&self, id: NodeId) {
        self.reverted.send_if_modified(|reverted| {
            let one = reverted.iter_mut().find(|reversion| reversion.node_id == id && !reversion.fenced);
            one.map(|reversion| reversion.fenced = true).is_some()
        });
    }

    /// Drops the records of servers that are no longer members. Node ids are never reused.
    pub(crate) fn retain(&self, member: impl Fn(&NodeId) -> bool) {
        self.upto.lock().retain(|id, _| member(id));
        self.retain_reversions(|reversion| member(&reversion.node_id));
    }

    /// Drops the losses that were noticed before `term`. A member accepts evidence only from the
    /// current term, and may have caught up under another primary.
    pub(crate) fn forget_before(&self, term: u64) {
        self.retain_reversions(|reversion| reversion.evidence.vote.leader_id.term >= term);
    }

    fn retain_reversions(&self, keep: impl FnMut(&Reversion) -> bool) {
        self.reverted.send_if_modified(|reverted| {
            let before = reverted.len();
            reverted.retain(keep);
            reverted.len() < before
        });
    }
}

#[cfg(test)]
mod tests {
    use quorate_storage::raft_types::log_id;

    use super::*;

    #[test]
    fn only_a_conflict_with_an_acknowledgement_of_the_same_term_is_proof() {
        let acknowledged = Acknowledged::default();
        let [old, new] = [1, 2].map(|term| Vote::new_committed(term, 1));
        assert!(!acknowledged.conflicts(2, old, log_id(1, 5)), "nothing was acknowledged");
        acknowledged.note(2, old, log_id(1, 9));
        acknowledged.note(2, old, log_id(1, 7));
        assert_eq!([(2, 1), (2, 2), (3, 1)].map(|(id, term)| acknowledged.upto(id, term)), [9, 0, 0]);
        assert!(
            !acknowledged.conflicts(2, old, log_id(1, 10)),
            "the entry is above the last acknowledged one"
        );
        assert!(!acknowledged.conflicts(2, new, log_id(1, 5)), "the term is another one");
        assert!(!acknowledged.conflicts(3, old, log_id(1, 5)), "the member is another one");
        acknowledged.note(2, new, log_id(1, 3));
        assert!(!acknowledged.conflicts(2, old, log_id(1, 3)), "the answer belongs to an earlier term");
        assert!(!acknowledged.is_reverted(2));
        assert!(acknowledged.conflicts(2, new, log_id(1, 3)) && acknowledged.is_reverted(2));
        acknowledged.fenced(2);
        let reversion = acknowledged.reversions().borrow()[0];
        let evidence = Evidence { vote: new, acknowledged: log_id(1, 3), lacks: log_id(1, 3) };
        assert_eq!(reversion, Reversion { node_id: 2, evidence, fenced: true });
        acknowledged.fenced_itself(2, evidence);
        acknowledged.fenced_itself(3, evidence);
        assert_eq!(acknowledged.reversions().borrow().len(), 2);
        acknowledged.retain(|id| *id == 3);
        assert!(acknowledged.is_reverted(3));
        assert!(!acknowledged.is_reverted(2));
    }
}
