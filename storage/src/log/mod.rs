//! The delta log: votes, entries and commit marks in one ordered sequence of files.
//!
//! This is Raft's log, and also the write-ahead log of the tables. The log only appends: a vote, a
//! truncation and a purge are records too. A call queues its record and returns. One thread writes and syncs
//! all that is queued, and then completes the callbacks. So the entries that arrive during a sync share the
//! next one (*group commit*):
//!
//! ```text
//! append 10   the thread syncs entry 10
//! append 11   waits
//! append 12   waits
//!             entry 10 is acknowledged; one sync now covers entries 11 and 12
//! ```
//!
//! After a crash, a torn last write looks like a log that has lost its end. The [`LogMark`] tells them apart:
//! it records where the log ended at the last sync, outside of the log's files.
//!
//! Invariants:
//! - Acknowledged writes are synced to disk: votes when [`DeltaLog::save_vote`] returns, entries when
//!   their `IOFlushed` is completed.
//! - Writes reach the disk in the order of the calls, so a sync of the last one covers all.
//! - The log mark (`mark.rs`) covers a write before the write is acknowledged.
//! - Only a purge removes entries that this server knows to be committed.
//! - A failed write or sync ends the log: all later calls fail, and the node stops.

mod commit_times;
mod committed;
mod conversion;
mod extent;
mod group_commit;
mod mark;
mod open;
mod renewal;
mod salvage;
mod segments;
mod tail;
mod verification;

#[cfg(test)]
mod tests;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::{Stream, TryStreamExt as _, stream};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use self::commit_times::CommitTimes;
use self::extent::Extent;
use self::group_commit::{SyncCallback, SyncProgress, failed};
pub(crate) use self::mark::FILE as MARK_FILE;
use self::mark::MarkFile;
pub(crate) use self::renewal::{DAMAGED as DAMAGED_DIR, DamagedLog};
#[cfg(any(test, fuzzing))]
pub use self::segments::fuzz;
use self::segments::{Page, SegmentLog, Writer};
pub(crate) use self::segments::{intact_batches, segment_number};
pub use self::tail::{LostTail, TornTail};
pub use self::verification::Verified;
use crate::observer::Observer;
use crate::raft_types::{Entry, LogId, TypeConfig, Vote, term_of};
use crate::sometimes;

/// Approximate maximum of payload bytes that one read returns. Messages to lagging peers are built
/// from one read.
const MAX_READ_BYTES: usize = 4 << 20;

/// The name of the log's directory, in a server's directory.
pub(crate) const DIR: &str = "log";

/// Sizes of the log's files and cache.
#[derive(Debug, Clone)]
pub struct LogOptions {
    /// Maximum size of a file, in bytes. The first files are smaller.
    pub chunk_bytes: usize,
    /// Size of the payload cache for replication and apply, in bytes.
    pub cache_bytes: usize,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self { chunk_bytes: 32 << 20, cache_bytes: 64 << 20 }
    }
}

/// The end of the log on disk at some moment. Each sync writes it to `DIR/log-mark`, and each flush
/// to the tables. Opening the log checks both. The mark in the file is newer, except after a power
/// cut; the mark in the tables is durable.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct LogMark {
    /// The last entry on disk.
    pub last: Option<LogId>,
    /// The vote on disk.
    pub vote: Option<Vote>,
    /// The end of the log in bytes, counted since it was created. It only grows, because votes,
    /// truncations and purges are appended too. So a log that ends earlier has lost records.
    pub end: u64,
}

impl LogMark {
    /// Describes the entry and the vote, for messages.
    pub(crate) fn describe(&self) -> String {
        let vote = self.vote.as_ref().map_or("no vote".to_owned(), |vote| {
            format!("a vote for node {} in term {}", vote.leader_id.voted_for, vote.leader_id.term)
        });
        format!("{} and {vote}", describe(self.last.as_ref()))
    }
}

/// Describes a log id, for messages.
pub(crate) fn describe(id: Option<&LogId>) -> String {
    id.map_or("no entry".to_owned(), |id| format!("entry {} of term {}", id.index, term_of(id)))
}

/// A handle to the log. Clones share it.
#[derive(Clone)]
pub struct DeltaLog {
    inner: Arc<Inner>,
    /// Declared last: the writer ends once the log is dropped.
    _writer: Arc<Writer>,
}

struct Inner {
    /// The standard mutex, because a panic must poison it.
    state: std::sync::Mutex<State>,
    progress: Arc<SyncProgress>,
    /// The last applied entry. It is committed, even if its commit mark was lost.
    applied: Mutex<Option<LogId>>,
    /// The evidence that a primary tried to remove an entry that is committed here.
    overwritten: OnceLock<String>,
}

struct State {
    log: SegmentLog,
    /// The end of the log in bytes, synced or not.
    end: u64,
    /// The number of writes so far. [`SyncProgress::durable`] is the number of those that are on
    /// disk.
    written: u64,
    /// Callbacks for the next sync.
    waiters: Vec<IOFlushed<TypeConfig>>,
    times: CommitTimes,
}

impl State {
    fn mark(&self) -> LogMark {
        let Extent { last, vote, .. } = self.log.extent();
        LogMark { last, vote, end: self.end }
    }
}

impl DeltaLog {
    /// Wraps the records of `log`, which ends at byte `end`.
    fn from_parts(log: SegmentLog, end: u64, mark: MarkFile, writer: Writer) -> Self {
        let state = State { log, end, written: 0, waiters: Vec::new(), times: CommitTimes::default() };
        let inner = Arc::new(Inner {
            progress: SyncProgress::new(mark, state.mark()),
            state: std::sync::Mutex::new(state),
            applied: Mutex::default(),
            overwritten: OnceLock::new(),
        });
        Self { inner, _writer: Arc::new(writer) }
    }

    /// Waits until all earlier writes are on disk. Returns the end of the log as of the call.
    ///
    /// # Errors
    /// If the log has failed.
    pub async fn sync(&self) -> io::Result<LogMark> {
        let mut durable = self.inner.progress.durable.subscribe();
        let (upto, mark) = {
            let mut state = self.inner.lock();
            self.inner.request_sync(&mut state);
            (state.written, state.mark())
        };
        let reached = durable.wait_for(|durable| !matches!(durable, Ok(n) if *n < upto)).await;
        match reached.as_deref() {
            Ok(Ok(_)) => Ok(mark),
            Ok(Err(cause)) => Err(failed(cause)),
            Err(_) => Err(failed("it was closed")),
        }
    }

    /// Waits until the log fails, and returns the cause. The log then rejects all writes, and the
    /// node must stop.
    pub async fn failed(&self) -> String {
        self.inner.progress.failed().await
    }

    /// The duration of the current sync so far; `None` if none is running.
    pub fn sync_time(&self) -> Option<Duration> {
        self.inner.progress.sync_time()
    }

    /// How long a sync takes at present. A single stall does not count.
    pub fn usual_sync_time(&self) -> Duration {
        self.inner.progress.usual_sync_time()
    }

    /// From now on, reports to `observer` what this log and its state machine do. Only the first call
    /// has an effect.
    pub fn report_to(&self, observer: Arc<dyn Observer>) {
        self.inner.progress.observer.get_or_init(|| observer);
    }

    /// Calls the observer, if there is one.
    pub(crate) fn report(&self, report: impl FnOnce(&dyn Observer)) {
        self.inner.progress.report(report);
    }

    /// When this server learned that the entry `index` is committed. Right only for one of the latest
    /// entries.
    pub fn committed_at(&self, index: u64) -> Option<Instant> {
        self.inner.lock().times.committed_at(index)
    }

    /// The end of the log, synced or not.
    pub fn mark(&self) -> LogMark {
        self.inner.lock().mark()
    }

    /// The end of the log on disk.
    pub fn synced(&self) -> LogMark {
        self.inner.progress.synced().clone()
    }

    /// Whether the entry `id` is in the log, but not on disk yet.
    pub fn awaits_sync(&self, id: LogId) -> bool {
        let state = self.inner.lock();
        self.synced().last < Some(id) && state.log.log_id(id.index) == Some(id)
    }

    /// The first and last index that can be read, or `None` if the log is empty.
    pub fn range(&self) -> Option<(u64, u64)> {
        let Extent { purged, last, .. } = self.inner.lock().log.extent();
        let first = purged.map_or(0, |id| id.index + 1);
        let last = last?.index;
        (first <= last).then_some((first, last))
    }

    /// The last purged entry, if any.
    pub fn purged(&self) -> Option<LogId> {
        self.inner.lock().log.extent().purged
    }

    /// The last entry that this server knows to be committed.
    pub fn committed(&self) -> Option<LogId> {
        self.inner.lock().log.extent().committed
    }

    /// The names of the log's files, oldest first.
    pub fn files(&self) -> Vec<String> {
        self.inner.lock().log.files()
    }

    /// Ends the log. It acknowledges nothing from now on, not even writes that are being synced.
    pub fn end(&self, cause: &str) {
        self.inner.progress.fail(&io::Error::other(cause.to_owned()));
    }

    /// The size of the log on disk, in bytes.
    pub fn disk_bytes(&self) -> u64 {
        self.inner.lock().log.disk_bytes()
    }

    /// The last entry to purge so that [`Self::disk_bytes`] is at most `bytes`; `None` if it is already.
    pub fn purge_point(&self, bytes: u64) -> Option<u64> {
        self.inner.lock().log.purge_point(bytes)
    }

    /// Limits the size of each file to about `bytes`. Below [`LogOptions::chunk_bytes`], the log gives
    /// back what it has preallocated beyond that, and keeps no purged files for later use.
    pub fn limit_files(&self, bytes: u64) {
        let mut state = self.inner.lock();
        if let Some(end) = state.log.limit_files(bytes) {
            state.end = end;
            self.inner.request_sync(&mut state);
        }
    }

    /// Reads the entries `from..to`, up to about 4 MiB. Returns at least one entry if any exists.
    ///
    /// # Errors
    /// If an entry cannot be read from disk.
    pub fn read(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        self.read_bounded(from, to, MAX_READ_BYTES)
    }

    fn read_bounded(&self, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<Entry>> {
        loop {
            let Page { on_disk, cached } = self.inner.lock().log.page(from, to, max_bytes);
            let Some(on_disk) = on_disk else { return Ok(cached) };
            sometimes::READ_FROM_DISK.reach();
            match on_disk.read() {
                Ok(entries) => return Ok(entries.into_iter().chain(cached).collect()),
                Err(error) if on_disk.is_in(&self.inner.lock().log) => return Err(error),
                // A purge or a truncation has overtaken the read.
                Err(_) => {}
            }
        }
    }

    /// Like [`Self::read_bounded`], but another thread waits for the disk.
    async fn fetch(&self, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<Entry>> {
        let Page { on_disk, cached } = self.inner.lock().log.page(from, to, max_bytes);
        let Some(on_disk) = on_disk else { return Ok(cached) };
        let log = self.clone();
        on_disk.blocking().run(move || log.read_bounded(from, to, max_bytes)).await?
    }

    /// Runs `write` on the log. It returns the new end of the log, or `None` if nothing was
    /// written. The next sync makes the write durable.
    fn write(
        &self,
        waiter: Option<IOFlushed<TypeConfig>>,
        write: impl FnOnce(&mut State) -> io::Result<Option<u64>>,
    ) -> io::Result<()> {
        let mut state = self.inner.lock();
        if let Some(e) = self.inner.progress.failure() {
            return Err(e);
        }
        if let Some(end) = write(&mut state).inspect_err(|e| self.inner.progress.fail(e))? {
            assert!(end >= state.end, "the end of the log goes back from {} to {end}", state.end);
            state.end = end;
        }
        state.written += 1;
        if let Some(waiter) = waiter {
            state.waiters.push(waiter);
            self.inner.start_sync(&mut state);
        }
        Ok(())
    }
}

impl Inner {
    /// Locks the state. If another thread panicked while it held the lock, the state may be
    /// inconsistent, so the log fails.
    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|poisoned| {
            self.progress.fail(&io::Error::other("a thread panicked while it was writing to the log"));
            poisoned.into_inner()
        })
    }

    /// Has a sync run even if the last write had no callback. This counts as a write.
    fn request_sync(self: &Arc<Self>, state: &mut State) {
        state.written += 1;
        state.waiters.push(IOFlushed::noop());
        self.start_sync(state);
    }

    /// Starts a sync if callbacks are waiting and no sync is running.
    fn start_sync(self: &Arc<Self>, state: &mut State) {
        if state.waiters.is_empty() || !self.progress.try_start() {
            return;
        }
        let waiters = std::mem::take(&mut state.waiters);
        let callback = SyncCallback::new(self, state.written, state.mark(), waiters);
        // A dropped callback notifies the waiters; `progress` notifies callers of `sync`.
        if self.progress.failure().is_none()
            && let Err(e) = state.log.sync(callback)
        {
            self.progress.fail(&e);
        }
    }
}

impl RaftLogReader<TypeConfig> for DeltaLog {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = half_open(&range);
        self.fetch(from, to, usize::MAX).await
    }

    /// Reads the entries to apply, page by page. openraft's default reads them all at once, which
    /// takes too much memory on a server that is catching up.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = half_open(&range);
        let log = self.clone();
        let pages = stream::try_unfold(from, move |next| {
            let log = log.clone();
            async move {
                if next >= to {
                    return Ok(None);
                }
                let page = log.read(next, to)?;
                // Missing entries must be an error: openraft treats the end of the stream as the
                // end of the range and would skip them.
                match (page.first(), page.last()) {
                    (Some(first), Some(last)) if first.log_id.index == next => {
                        let after = last.log_id.index + 1;
                        Ok(Some((page, after)))
                    }
                    (None, None) if log.range().is_none_or(|(_, last)| next > last) => Ok(None),
                    _ => Err(missing(next)),
                }
            }
        });
        pages.map_ok(|page| stream::iter(page.into_iter().map(Ok))).try_flatten()
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.inner.lock().log.extent().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.fetch(start, end, MAX_READ_BYTES).await
    }
}

fn missing(index: u64) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("entry {index} must be applied but is missing in the log"),
    )
}

impl RaftLogStorage<TypeConfig> for DeltaLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let Extent { purged, last, .. } = self.inner.lock().log.extent();
        Ok(LogState { last_log_id: last.max(purged), last_purged_log_id: purged })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let is_on_disk = self.synced().vote.is_some_and(|synced| synced.leader_id == vote.leader_id);
        self.write(None, |state| state.log.save_vote(*vote).map(Some))?;
        // openraft saves a vote again when its candidate has won. Raft needs only the term and the candidate on
        // disk, so that mark shares the sync of the winner's first entry. It saves a failover two syncs in a row.
        if is_on_disk {
            return Ok(());
        }
        self.sync().await.map(|_| ())
    }

    /// Does not sync; the next append does. A lost commit mark only makes the next replay longer.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed else { return Ok(()) };
        self.write(None, |state| {
            let log = state.log.extent();
            let known = log.committed.max(log.purged) >= Some(committed);
            if known || Some(committed) > log.last {
                return Ok(None);
            }
            state.times.committed(committed.index, |time| self.report(|observer| observer.committed(time)));
            state.log.commit(committed).map(Some)
        })
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.committed())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let begun = Instant::now();
        self.write(Some(callback), |state| {
            let end = state.log.append(entries)?;
            if let Some(last) = state.log.extent().last {
                state.times.appended(last.index, begun);
            }
            Ok(Some(end))
        })
    }

    /// Fails if it would remove an entry that this server knows to be committed: see
    /// [`DeltaLog::overwritten`].
    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.write(None, |state| {
            let keep = last.map_or(0, |id| id.index + 1);
            let end = state.log.extent().last.map_or(0, |id| id.index + 1);
            if keep >= end {
                return Ok(None);
            }
            self.check_removable(state, last)?;
            sometimes::TRUNCATION.reach();
            state.times.truncated(keep);
            state.log.truncate(keep).map(Some)
        })
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        sometimes::PURGE.reach();
        self.write(Some(IOFlushed::noop()), |state| state.log.purge(upto).map(Some))
    }
}

fn half_open(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(&n) => n,
        Bound::Excluded(&n) => n + 1,
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(&n) => n + 1,
        Bound::Excluded(&n) => n,
        Bound::Unbounded => u64::MAX,
    };
    (from, to.max(from))
}
