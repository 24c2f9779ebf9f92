//! What the clients have asked and seen in one run. The clients write it, and the checkers read it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use quorate_client::ReadLevel;
use serde::Deserialize;

use crate::journal::{Entry, Id, Key};
use crate::world;

/// The counter to which each atomic batch adds 1.
pub(crate) const ATOMIC_COUNTER: &str = "batches";

/// A point in true time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment {
    /// Orders the moments of one millisecond too.
    pub(crate) order: u64,
    pub(crate) time: Duration,
}

impl Moment {
    pub(crate) fn now() -> Self {
        Self { order: world::stamp(), time: world::now() }
    }
}

/// What a client has learnt about a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The write was acknowledged with this reply.
    Applied(Entry),
    /// The service refused it, because the register had this value.
    Refused(Option<Id>),
    /// The error said that this call applied nothing.
    NotApplied,
    /// The error said that it may have been applied, or the call never returned.
    Unknown,
    /// The session no longer had a reply that it had to keep.
    Forgotten,
}

impl Outcome {
    pub(crate) fn reply(self) -> Option<Entry> {
        if let Self::Applied(reply) = self { Some(reply) } else { None }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Applied(Entry { revision, change }) => {
                write!(f, "applied at revision {revision}, after {:?}", change.previous)
            }
            Self::Refused(value) => write!(f, "refused because of {value:?}"),
            Self::NotApplied => f.write_str("not applied"),
            Self::Unknown => f.write_str("outcome unknown"),
            Self::Forgotten => f.write_str("reply forgotten"),
        }
    }
}

/// One call of a write. A deliberate repeat is another call with the same id.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Write {
    /// The index of the write's first call in [`History::writes`].
    pub(crate) id: Id,
    pub(crate) key: Key,
    pub(crate) called: Moment,
    /// Equal to `called` until the call returns.
    pub(crate) returned: Moment,
    pub(crate) outcome: Outcome,
}

impl fmt::Display for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, key, called, returned, outcome } = self;
        write!(f, "write {id} to register {key} ({:?} to {:?}: {outcome})", called.time, returned.time)
    }
}

/// A read that was answered. Other reads constrain nothing.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Read {
    pub(crate) key: Key,
    pub(crate) level: ReadLevel,
    pub(crate) called: Moment,
    pub(crate) returned: Moment,
    pub(crate) seen: Seen,
}

impl fmt::Display for Read {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, level, called, returned, seen: Seen { value, revision, age_ms } } = self;
        let (from, to) = (called.time, returned.time);
        let age = age_ms.map(|ms| format!(", {ms} ms old")).unwrap_or_default();
        write!(
            f,
            "{level:?} read of register {key} ({from:?} to {to:?}: {value:?} at revision {revision}{age})"
        )
    }
}

/// The answer to a read, as a server sends it.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(crate) struct Seen {
    pub(crate) value: Option<Id>,
    pub(crate) revision: u64,
    pub(crate) age_ms: Option<u64>,
}

/// A watch from the first revision on, over all its connections.
#[derive(Debug, Clone, Default)]
pub(crate) struct Watch {
    /// The only register that it watches; `None` for all.
    pub(crate) key: Option<Key>,
    pub(crate) events: Vec<Entry>,
    /// The revision up to which it claims to have returned all events.
    pub(crate) position: u64,
}

impl Watch {
    pub(crate) fn wants(&self, entry: &Entry) -> bool {
        self.key.is_none_or(|key| key == entry.change.key)
    }
}

#[derive(Debug, Default)]
pub(crate) struct History {
    /// In the order of their calls.
    pub(crate) writes: Vec<Write>,
    /// The fencing token of each write under a lock.
    pub(crate) fences: BTreeMap<Id, u64>,
    /// The writes that are part of an atomic batch.
    pub(crate) atomic: BTreeSet<Id>,
    /// The revision and the value of each event of [`ATOMIC_COUNTER`].
    pub(crate) atomic_counts: Vec<(u64, i64)>,
    pub(crate) reads: Vec<Read>,
    pub(crate) watches: Vec<Watch>,
    /// The cluster's journal, ordered by revision. It is read after all clients have stopped.
    pub(crate) journal: Vec<Entry>,
    /// The times in which a server's clock stood still.
    pub(crate) standstills: Vec<Range<Duration>>,
}

impl History {
    /// How much of this time a server's clock may have missed.
    pub(crate) fn standstill(&self, Range { start, end }: Range<Duration>) -> Duration {
        self.standstills.iter().map(|stop| stop.end.min(end).saturating_sub(stop.start.max(start))).sum()
    }

    /// The calls that were acknowledged, each with its reply.
    pub(crate) fn acknowledged(&self) -> impl DoubleEndedIterator<Item = (&Write, Entry)> {
        self.writes.iter().filter_map(|write| Some((write, write.outcome.reply()?)))
    }

    /// An acknowledged write that the answer to `read` does not include, among those that are `due`.
    pub(crate) fn missed_by(&self, read: &Read, due: impl Fn(&Write) -> bool) -> Option<&Write> {
        let mut newer = self.acknowledged().filter(|(_, reply)| reply.revision > read.seen.revision);
        newer.find_map(|(write, _)| due(write).then_some(write))
    }

    /// The revision that `watch` must reach to have the events of all acknowledged writes.
    pub(crate) fn goal_of(&self, watch: &Watch) -> u64 {
        let replies = self.acknowledged().map(|(_, reply)| reply);
        replies.filter(|reply| watch.wants(reply)).map(|reply| reply.revision).max().unwrap_or(0)
    }
}

/// Small histories on one register, for the tests of the checkers. Times are in milliseconds.
#[cfg(test)]
pub(crate) mod examples {
    use super::*;
    use crate::journal::Change;

    fn at(ms: u64) -> Moment {
        Moment { order: ms, time: Duration::from_millis(ms) }
    }

    /// The entry of write `id`, if all writes are applied in the order of their ids.
    pub(crate) fn entry(id: Id) -> Entry {
        Entry { revision: id as u64 + 1, change: Change { key: 0, id, previous: id.checked_sub(1) } }
    }

    pub(crate) fn write(id: Id, time: Range<u64>, outcome: Outcome) -> Write {
        Write { id, key: 0, called: at(time.start), returned: at(time.end), outcome }
    }

    /// A read that sees the state after write `id`.
    pub(crate) fn read(id: Id, time: Range<u64>, level: ReadLevel) -> Read {
        let seen = Seen { value: Some(id), revision: entry(id).revision, age_ms: None };
        Read { key: 0, level, called: at(time.start), returned: at(time.end), seen }
    }

    /// Write 0 is acknowledged at 10 ms, and write 1 at 30 ms.
    pub(crate) fn two_writes() -> History {
        let writes =
            vec![write(0, 0..10, Outcome::Applied(entry(0))), write(1, 20..30, Outcome::Applied(entry(1)))];
        History { writes, journal: vec![entry(0), entry(1)], ..History::default() }
    }
}
