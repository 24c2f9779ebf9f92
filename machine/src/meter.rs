//! Counts the memory that the commands of one log entry take: their rows, events and replies.
//!
//! The count depends only on what commands write and return, so it is equal on all replicas. Reads are
//! not counted. They hold no memory, and a service may skip one because it has cached the row.
//!
//! Invariants:
//! - After one command of a sender is postponed, so are all its later ones in that entry. Sending
//!   them again therefore keeps their order.
//! - The first command of an entry always runs.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io;
use std::ops::Bound;

use quorate_service::tables::{EachRow, Rows};

use crate::bounds::Room;

/// What a changed row takes besides its key and its value, in a draft and in the cache.
const ROW_BYTES: usize = 200;
/// A reply is copied this often on its way to the client.
const REPLY_COPIES: usize = 4;
/// The sender of a command that takes this many bytes is *heavy*.
const HEAVY_BYTES: usize = 16 << 10;
/// Once the replies of an entry have this many bytes, only the current sender continues. A follower combines
/// the requests of many clients, and all their replies must fit into one message of 24 MiB.
const MAX_REPLIES: usize = 12 << 20;

/// A principal and a session.
pub(super) type Sender = (u64, u64);

/// What the current entry has taken.
pub(super) struct Meter {
    limit: usize,
    /// The room for the data when the entry was proposed.
    room: Option<Room>,
    total: usize,
    heavy: BTreeSet<Sender>,
    replies: usize,
    /// The sender of the last command.
    current: Sender,
}

/// What one command has taken, in bytes.
pub(super) struct Usage {
    pub(super) rows: usize,
    pub(super) events: usize,
    pub(super) reply: usize,
}

impl Meter {
    pub(super) fn new(limit: u64) -> Self {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        Self { limit, room: None, total: 0, heavy: BTreeSet::new(), replies: 0, current: Sender::default() }
    }

    pub(super) fn with_room(self, room: Option<Room>) -> Self {
        Self { room, ..self }
    }

    pub(super) fn room(&self) -> Option<Room> {
        self.room
    }

    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    pub(super) fn total(&self) -> usize {
        self.total
    }

    #[inline]
    pub(super) fn charge(&mut self, sender: Sender, Usage { rows, events, reply }: Usage) {
        let bytes = rows + events + reply * REPLY_COPIES;
        self.total += bytes;
        self.replies += reply;
        self.current = sender;
        if bytes >= HEAVY_BYTES {
            self.heavy.insert(sender);
        }
    }

    /// Whether the next command of `sender` must wait for a later entry. Those who are not heavy get half
    /// of the limit in addition, so that a renewal does not wait behind a large batch.
    #[inline]
    pub(super) fn postpones(&self, sender: Sender) -> bool {
        // An entry without a limit is from before cluster version 5.
        if self.replies >= MAX_REPLIES && sender != self.current && self.limit < usize::MAX {
            return true;
        }
        let Some(excess) = self.total.checked_sub(self.limit) else { return false };
        excess >= self.limit / 2 || self.heavy.contains(&sender)
    }
}

/// Rows that count what is written to them.
pub(super) struct MeteredRows<'a> {
    rows: &'a mut dyn Rows,
    written: usize,
}

impl<'a> MeteredRows<'a> {
    pub(super) fn new(rows: &'a mut dyn Rows) -> Self {
        Self { rows, written: 0 }
    }

    pub(super) fn written(&self) -> usize {
        self.written
    }
}

impl Rows for MeteredRows<'_> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Cow<'_, [u8]>>> {
        self.rows.get(key)
    }

    fn scan(&self, from: Bound<&[u8]>, to: Bound<&[u8]>, each: &mut EachRow<'_>) -> io::Result<()> {
        self.rows.scan(from, to, each)
    }

    fn scan_past_removed(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        each: &mut EachRow<'_>,
    ) -> io::Result<u64> {
        self.rows.scan_past_removed(from, to, each)
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.written += ROW_BYTES + key.len() + value.len();
        self.rows.put(key, value)
    }

    fn put_new(&mut self, key: &[u8], value: &[u8]) {
        self.written += ROW_BYTES + key.len() + value.len();
        self.rows.put_new(key, value);
    }

    fn remove(&mut self, key: &[u8]) -> io::Result<()> {
        self.written += ROW_BYTES + key.len();
        self.rows.remove(key)
    }

    fn hash(&self) -> u128 {
        self.rows.hash()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_replies_postpone_the_other_senders_of_a_bounded_entry() {
        for (limit, postpones) in [(1 << 30, true), (u64::MAX, false)] {
            let mut meter = Meter::new(limit);
            for session in 1..=3 {
                assert!(!meter.postpones((0, session)));
                meter.charge((0, session), Usage { rows: 0, events: 0, reply: MAX_REPLIES / 3 });
            }
            assert_eq!([2, 3, 4].map(|session| meter.postpones((0, session))), [postpones, false, postpones]);
        }
    }
}
