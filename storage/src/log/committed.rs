//! Protects committed entries. If a primary lacks one of them, the cluster has lost it.
//!
//! In Raft, a new primary has all committed entries, so it never replaces one. If it does, servers
//! that lost the end of their logs have elected it. openraft does not detect this: up to the last
//! committed entry, it assumes that both logs are equal, without comparing the terms. The server
//! would continue with a state that differs from the primary's.

use std::io;

use super::{DeltaLog, State, describe};
use crate::raft_types::{LogId, Vote};

impl DeltaLog {
    /// Records that the entry was applied, or is covered by an installed snapshot. It is therefore
    /// committed.
    pub fn note_applied(&self, id: LogId) {
        let mut applied = self.inner.applied.lock();
        *applied = (*applied).max(Some(id));
    }

    /// The evidence that a primary lacks an entry that is committed here, if one does. The state
    /// then differs from the cluster's, so it must not be read, and the log rejects all writes.
    pub fn overwritten(&self) -> Option<&str> {
        self.inner.overwritten.get().map(String::as_str)
    }

    /// Compares log ids from a primary, in ascending order, with the entries that are committed
    /// here. Ignores a deposed primary, which openraft rejects.
    ///
    /// # Errors
    /// The evidence, with both log ids, when the primary lacks an entry that is committed here. See
    /// [`Self::overwritten`].
    pub fn check_agrees(&self, vote: &Vote, theirs: impl Iterator<Item = LogId>) -> Result<(), String> {
        let state = self.inner.lock();
        let Some(committed) = self.committed_in(&state) else { return Ok(()) };
        // A primary with an older term than this server's vote may lack entries that were committed
        // later.
        let deposed = state.log.extent().vote.is_some_and(|own| vote.leader_id.term < own.leader_id.term);
        if deposed {
            return Ok(());
        }
        // Two logs that agree on one entry also agree on all earlier ones, so the last one is
        // enough.
        let Some(theirs) = theirs.take_while(|id| id.index <= committed.index).last() else { return Ok(()) };
        let ours =
            if theirs.index == committed.index { Some(committed) } else { state.log.log_id(theirs.index) };
        match ours.filter(|ours| *ours != theirs) {
            None => Ok(()),
            Some(ours) => {
                Err(self.refuse(Some(vote), &ours, &format!("has {} instead", describe(Some(&theirs)))))
            }
        }
    }

    /// Checks that no entry after `keep` is committed, so that they can be removed.
    ///
    /// # Errors
    /// As [`Self::check_agrees`].
    pub(super) fn check_removable(&self, state: &State, keep: Option<LogId>) -> io::Result<()> {
        match self.committed_in(state).filter(|committed| keep < Some(*committed)) {
            None => Ok(()),
            Some(committed) => {
                let text = format!("asks to remove all entries after {}", describe(keep.as_ref()));
                let vote = state.log.extent().vote;
                Err(io::Error::new(io::ErrorKind::InvalidData, self.refuse(vote.as_ref(), &committed, &text)))
            }
        }
    }

    /// The last entry of this log that this server knows to be committed.
    fn committed_in(&self, state: &State) -> Option<LogId> {
        let applied = *self.inner.applied.lock();
        let log = state.log.extent();
        let marked = log.committed.max(log.purged);
        // An installed snapshot can be ahead of the log. The log may then contain entries that were
        // never committed.
        let applied = applied.filter(|id| Some(*id) > marked && state.log.log_id(id.index) == Some(*id));
        marked.max(applied)
    }

    /// Ends the log, and returns the evidence.
    fn refuse(&self, vote: Option<&Vote>, ours: &LogId, theirs: &str) -> String {
        let primary = vote.map_or("the primary".to_owned(), |vote| {
            format!("the primary of term {} (node {})", vote.leader_id.term, vote.leader_id.voted_for)
        });
        let evidence = format!(
            "{} is committed on this server and may have been acknowledged, but {primary} {theirs}. The \
             other servers have lost committed entries, so this server stops serving requests",
            describe(Some(ours)),
        );
        // Set before the log fails, because its failure handlers look for the cause here.
        let evidence = self.inner.overwritten.get_or_init(|| evidence).clone();
        self.inner.progress.fail(&io::Error::other(evidence.clone()));
        evidence
    }
}
