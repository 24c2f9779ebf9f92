//! The vote and the bounds of a log, and the rules for their changes.

use std::io;

use serde::{Deserialize, Serialize};

use crate::raft_types::{LogId, Payload, Vote};

/// The vote and the bounds of a log, synced or not.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Extent {
    pub(super) vote: Option<Vote>,
    /// The last entry; the last purged one if all entries are purged.
    pub(super) last: Option<LogId>,
    pub(super) committed: Option<LogId>,
    pub(super) purged: Option<LogId>,
}

impl Extent {
    /// # Errors
    /// `InvalidInput` if the term is lower than that of the vote so far.
    pub(super) fn save_vote(&mut self, new: Vote) -> io::Result<()> {
        if self.vote.is_some_and(|old| new.leader_id.term < old.leader_id.term) {
            let text = format!("a vote of term {} after {:?}", new.leader_id.term, self.vote);
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        self.vote = Some(new);
        Ok(())
    }

    /// # Errors
    /// `InvalidInput` if the entry does not follow the last one.
    pub(super) fn append(&mut self, id: LogId) -> io::Result<()> {
        if self.last.is_some_and(|last| id <= last || id.index != last.index + 1) {
            let text = format!("entry {id} after {:?}", self.last);
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        self.last = Some(id);
        Ok(())
    }

    pub(super) fn purge(&mut self, upto: LogId) {
        self.purged = self.purged.max(Some(upto));
        self.last = self.last.max(Some(upto));
    }
}

/// The approximate size of a payload in memory, in bytes.
pub(super) fn payload_size(payload: &Payload) -> usize {
    match payload {
        Payload::Normal(deltas) => deltas.0.len() + 64,
        Payload::Blank | Payload::Membership(_) => 256,
    }
}
