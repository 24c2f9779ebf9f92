//! Reads keys outside the log. This works in every cluster version.

use quorate_redis::{Action, Call, Database, Entry, Key, Lookup, Now, Page, Read, Reply, query};
use quorate_service::{Millis, Refusal, Timed as _, View};

use super::condition::{Condition, Ends};
use super::meter::Meter;
use super::transaction::{self, Stamped};
use crate::expiry::End;
use crate::revisions;
use crate::strings::Name;

/// The keys of a view, for one command. Its refusals have no text yet.
pub struct Reading<'a> {
    view: &'a View<'a>,
    now: Now,
    meter: Meter,
}

impl<'a> Reading<'a> {
    /// `unix` is the current time, in milliseconds since the Unix epoch. The view knows the key time.
    pub fn new(view: &'a View<'a>, unix: Millis) -> Self {
        Self { view, now: Now { uptime: view.key_time(), unix }, meter: Meter::default() }
    }

    /// Returns the lease of a key, if it has one.
    pub fn lease(&mut self, key: Key<'_>) -> Result<Option<u64>, Refusal> {
        Ok(match self.meter.row(self.view, &Name::of(key))?.end() {
            Some(End::Lease(lease)) => Some(lease),
            _ => None,
        })
    }
}

impl Lookup for Reading<'_> {
    type Error = Refusal;

    fn now(&self) -> Now {
        self.now
    }

    fn get(&mut self, key: Key<'_>) -> Result<Option<Entry>, Refusal> {
        self.meter.get(self.view, key)
    }

    fn scan(
        &mut self,
        database: Database,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Page, Refusal> {
        self.meter.scan(self.view, database, prefix, after, limit)
    }

    fn spend(&mut self, steps: usize) -> Result<(), Refusal> {
        self.meter.step(steps)
    }
}

impl Stamped for Reading<'_> {
    fn last_write(&mut self, key: Key<'_>) -> Result<u64, Refusal> {
        self.meter.last_write(self.view, key)
    }
}

/// Answers a read at the Unix time `unix`.
///
/// # Errors
/// If it reads too much.
pub fn read(view: &View<'_>, unix: Millis, database: Database, read: &Read) -> Result<Reply, Refusal> {
    query(&mut Reading::new(view, unix), database, read)
}

/// Like [`Command::Multi`](super::Command::Multi), for calls that write nothing.
///
/// # Errors
/// If it reads too much.
pub fn read_all(
    view: &View<'_>,
    unix: Millis,
    conditions: &[Condition],
    calls: &[Call],
) -> Result<Reply, Refusal> {
    transaction::run(&mut Reading::new(view, unix), conditions, calls, |keys, call| match &call.action {
        Action::Read(read) => query(keys, call.database, read),
        Action::Write(_) => Ok(Reply::error("a transaction that writes must go through the log")),
    })
}

/// `WATCH`: returns the conditions that the keys stay as they are. `revision` is that of the view.
///
/// # Errors
/// If it reads too much.
pub fn watch<'k>(
    view: &View<'_>,
    revision: u64,
    keys: impl IntoIterator<Item = Key<'k>>,
) -> Result<Vec<Condition>, Refusal> {
    let mut meter = Meter::default();
    let condition = |key| {
        let seen = Condition::of(key, meter.get(view, key)?.as_ref());
        // The digest stays, because a removal and an expiry leave no later stamp.
        Ok(if revisions::exist(view) { Condition { ends: Ends::Unwritten(revision), ..seen } } else { seen })
    };
    keys.into_iter().map(condition).collect()
}
