//! The storage of the log's records: in files ([`segments`](super::segments)), or in memory for
//! simulations.

use std::io;
use std::ops::ControlFlow;

use serde::{Deserialize, Serialize};

use super::group_commit::SyncCallback;
use crate::raft_types::{Entry, LogId, Payload, Vote};

/// The vote and the bounds of a log, synced or not.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Extent {
    pub(crate) vote: Option<Vote>,
    /// The last entry; the last purged one if all entries are purged.
    pub(crate) last: Option<LogId>,
    pub(crate) committed: Option<LogId>,
    pub(crate) purged: Option<LogId>,
}

impl Extent {
    /// # Errors
    /// `InvalidInput` if the term is lower than that of the vote so far.
    pub(crate) fn save_vote(&mut self, new: Vote) -> io::Result<()> {
        if self.vote.is_some_and(|old| new.leader_id.term < old.leader_id.term) {
            let text = format!("a vote of term {} after {:?}", new.leader_id.term, self.vote);
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        self.vote = Some(new);
        Ok(())
    }

    /// # Errors
    /// `InvalidInput` if the entry does not follow the last one.
    pub(crate) fn append(&mut self, id: LogId) -> io::Result<()> {
        if self.last.is_some_and(|last| id <= last || id.index != last.index + 1) {
            let text = format!("entry {id} after {:?}", self.last);
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        self.last = Some(id);
        Ok(())
    }

    pub(crate) fn purge(&mut self, upto: LogId) {
        self.purged = self.purged.max(Some(upto));
        self.last = self.last.max(Some(upto));
    }
}

/// The approximate size of a payload in memory, in bytes.
pub(crate) fn payload_size(payload: &Payload) -> usize {
    match payload {
        Payload::Normal(deltas) => deltas.0.len() + 64,
        Payload::Blank | Payload::Membership(_) => 256,
    }
}

/// An ordered sequence of records. Each write returns the new end of the log. Written records are
/// durable once the callback of a later sync reports success.
pub(crate) trait Wal: Send {
    fn extent(&self) -> Extent;

    /// Passes the entries `from..to` to `each` in order, until it breaks.
    fn read(&self, from: u64, to: u64, each: &mut dyn FnMut(Entry) -> ControlFlow<()>) -> io::Result<()>;

    fn append(&mut self, entries: &mut dyn Iterator<Item = Entry>) -> io::Result<u64>;

    fn save_vote(&mut self, vote: Vote) -> io::Result<u64>;

    fn commit(&mut self, id: LogId) -> io::Result<u64>;

    /// Removes the entries from `index` on.
    fn truncate(&mut self, index: u64) -> io::Result<u64>;

    /// Removes the entries up to `upto`, which may be after the last one.
    fn purge(&mut self, upto: LogId) -> io::Result<u64>;

    /// Starts a sync of all earlier writes. Only one may run at a time.
    fn sync(&mut self, callback: SyncCallback) -> io::Result<()>;

    /// The names of the log's files, oldest first.
    fn files(&self) -> Vec<String>;

    fn disk_bytes(&self) -> u64;
}
