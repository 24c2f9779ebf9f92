//! Decides whether this server, as the primary, accepts writes.
//!
//! A primary that gets no answers from a majority is not ready and accepts no writes. The same
//! applies when the members answer but entries stay uncommitted, because disks or connections are
//! stuck. Each write would otherwise end with an unknown outcome, and the log would grow.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_storage::state_machine::State;
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::time::Instant;

use super::disk_space::DiskSpace;
use crate::error::{Code, NodeError};
use crate::node::shared::core::{Core, POLL};
use crate::node::shared::lifecycle::Lifecycle;
use crate::sometimes;

/// Maximum time for which entries may wait for the disks of a majority. A sync on a busy disk takes
/// about a second.
const STALL: Duration = Duration::from_secs(3);
/// A sync of the log that takes this long is logged as stalled. A sync on a disk that is only busy
/// takes about a second.
const HANG: Duration = Duration::from_secs(2);
/// After this time a primary with a stalled sync accepts no more writes. By then it has usually
/// transferred leadership.
pub(crate) const HANG_LIMIT: Duration = Duration::from_secs(5);
/// For this long after a stalled sync, the disk does not count as working. It must outlast the pauses
/// between the syncs of a cluster whose disks are all slow.
const PROBATION: Duration = Duration::from_secs(10);
/// For this long after its reads were slow, a server is no better choice than a primary with slow reads.
/// Followers read less, so they could otherwise take turns on disks that are all slow.
const READ_PROBATION: Duration = Duration::from_secs(300);
/// Bulk writes give way to a snapshot for at most this long, because it may hang.
const SNAPSHOT_PRIORITY: Duration = Duration::from_secs(60);

type Result<T> = std::result::Result<T, NodeError>;

/// The part that decides whether entries may be written.
pub(crate) struct Admission {
    core: Arc<Core>,
    lifecycle: Arc<Lifecycle>,
    state: State,
    /// The free disk space here and on the other servers.
    pub(crate) disk: DiskSpace,
    /// Whether commits have stopped although there are uncommitted entries.
    stalled: AtomicBool,
    /// When a sync of the log was last seen stalled.
    last_hang: Mutex<Option<Instant>>,
    /// When the reads of the tables were last seen slow.
    last_slow_reads: Mutex<Option<Instant>>,
    /// Held shared while an entry is written here, and exclusively during a transfer of leadership.
    writing: RwLock<()>,
}

impl Admission {
    pub(crate) fn new(core: Arc<Core>, lifecycle: Arc<Lifecycle>, state: State, disk: DiskSpace) -> Self {
        let (stalled, last_hang, last_slow_reads, writing) = Default::default();
        Self { core, lifecycle, state, disk, stalled, last_hang, last_slow_reads, writing }
    }

    /// Enters the gate. The guard is held while an entry is written here.
    pub(crate) async fn enter(&self) -> RwLockReadGuard<'_, ()> {
        self.writing.read().await
    }

    /// Closes the gate for a transfer of leadership, so that no entry is in flight whose outcome
    /// would become unknown.
    pub(crate) async fn close(&self) -> RwLockWriteGuard<'_, ()> {
        self.writing.write().await
    }

    /// Whether the gate is open, and no transfer waits to close it.
    pub(crate) fn is_open(&self) -> bool {
        self.writing.try_read().is_ok()
    }

    /// Checks that this server, as the primary, accepts any writes now. Most must also pass
    /// [`Self::check_load`], and need room on the disks.
    pub(crate) fn check_writes(&self) -> Result<()> {
        // Replies come from this server's state, so the state must be valid.
        self.lifecycle.check_readable()?;
        if self.disk.is_exhausted() {
            return Err(self.disk.error());
        }
        self.check_commits()?;
        self.check_hang()
    }

    /// Checks that the disk keeps up with the writes. `is_bulk` says whether the entry has many or long commands.
    ///
    /// Flushes wait for a snapshot, so bulk entries leave the last quarter of the room to the others until
    /// the next flush has ended. Otherwise this server would hand over, and its successor would begin the
    /// backup anew.
    pub(crate) fn check_load(&self, is_bulk: impl FnOnce() -> bool) -> Result<()> {
        let dirty =
            self.state.dirty_bytes().map_err(|e| NodeError::not_applied(Code::Failed, e.to_string()))?;
        let limit = self.state.dirty_limits().overloaded;
        let awaits_snapshot = || self.state.snapshot_time().is_some_and(|time| time < SNAPSHOT_PRIORITY);
        // The others can commit without this log, whose entries then wait in memory.
        let synced = self.state.log().synced().end;
        let unsynced = self.state.log().mark().end - synced;
        let text = if dirty >= limit || unsynced >= limit as u64 {
            "the disk is too slow for the current writes; retry later"
        } else if dirty >= limit / 4 * 3 && awaits_snapshot() && is_bulk() {
            "large writes wait until the primary has written a snapshot; retry later"
        } else {
            return Ok(());
        };
        Err(NodeError::not_applied(Code::Overloaded, text).retry_after(200))
    }

    /// The maximum time without a commit, while entries wait, for a primary that works.
    pub(crate) fn stall_limit(&self) -> Duration {
        STALL.max(self.core.recent())
    }

    /// Checks that this server, as the primary, can commit.
    pub(crate) fn check_commits(&self) -> Result<()> {
        if self.core.quorum_age() >= self.core.recent() {
            return Err(self.core.no_primary());
        }
        if self.commits_stall() {
            let text = format!(
                "the primary cannot commit: no majority has had its entries on disk for more than {STALL:?}. \
                 It rejects writes until then. To find the cause, run `quorate cluster status` and read the \
                 servers' logs"
            );
            return Err(NodeError::not_applied(Code::NoPrimary, text).retry_after(500));
        }
        Ok(())
    }

    /// Whether this server leads and its entries have waited too long for their commit.
    pub(crate) fn commits_stall(&self) -> bool {
        self.stalled.load(Ordering::Relaxed)
    }

    /// Checks that no sync of the log has been stalled for too long. If only the primary's disk is
    /// stalled, the others still commit, and the primary's log would grow without limit until
    /// another server takes over.
    fn check_hang(&self) -> Result<()> {
        let Some(time) = self.hang().filter(|time| *time >= HANG_LIMIT) else { return Ok(()) };
        let text = format!(
            "the primary's disk hangs: a sync of its log has not ended for {time:.0?}. It rejects writes \
             until the sync ends"
        );
        Err(NodeError::not_applied(Code::NotReady, text).retry_after(1000))
    }

    /// Returns how long the current sync of the log has taken, if it is stalled, and notes the stall.
    pub(crate) fn hang(&self) -> Option<Duration> {
        let time = self.state.log().sync_time().filter(|time| *time >= HANG)?;
        *self.last_hang.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        Some(time)
    }

    pub(crate) fn note_slow_reads(&self) {
        *self.last_slow_reads.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Whether the reads of the tables have been slow lately.
    pub(crate) fn has_slow_reads(&self) -> bool {
        let last = *self.last_slow_reads.lock().unwrap_or_else(PoisonError::into_inner);
        last.is_some_and(|at| at.elapsed() < READ_PROBATION)
    }

    /// Whether a snapshot has met damage in this server's tables.
    pub(crate) fn is_damaged(&self) -> bool {
        self.state.damage().borrow().is_some()
    }

    /// Whether this server's disk is fit for a primary: it has room, no write of the tables hangs, and
    /// no sync of the log has stalled lately. A disk whose syncs are all slow would otherwise seem to
    /// work at the beginning of each.
    pub(crate) fn disk_works(&self) -> bool {
        let last_hang = *self.last_hang.lock().unwrap_or_else(PoisonError::into_inner);
        !self.disk.is_low()
            && self.hang().is_none()
            && last_hang.is_none_or(|at| at.elapsed() >= PROBATION)
            && self.state.write_time().is_none_or(|time| time < HANG_LIMIT)
    }
}

/// On the primary: watches whether a majority answers and whether entries are committed.
pub(crate) async fn watch_commits(admission: Arc<Admission>) {
    let core = &admission.core;
    let mut seen = (0, 0, Instant::now());
    loop {
        core.pace(POLL).await;
        let (leads, term, committed, last) = {
            let metrics = core.metrics.borrow_watched();
            let committed = metrics.cluster_committed.as_ref().map_or(0, |id| id.index);
            let leads = metrics.current_leader == Some(core.id);
            (leads, metrics.current_term, committed, metrics.last_log_index.unwrap_or(0))
        };
        let quorum_lost = leads && core.quorum_age() >= core.recent();
        core.quorum_lost.store(quorum_lost, Ordering::Relaxed);
        // openraft pauses the heartbeats of such a primary, so that the others can elect. On links with
        // different delays, its short pauses never reach a majority at the same time. So add long ones.
        let period = || core.quorum_age().as_millis() / admission.stall_limit().as_millis();
        core.silent.store(quorum_lost && !period().is_multiple_of(3), Ordering::Relaxed);
        if !leads || committed >= last || (seen.0, seen.1) != (term, committed) {
            seen = (term, committed, Instant::now());
        }
        let stalled = leads && seen.2.elapsed() >= admission.stall_limit();
        if admission.stalled.swap(stalled, Ordering::Relaxed) == stalled {
            continue;
        }
        sometimes::COMMITS_STALL.reach_if(stalled);
        match stalled {
            true => tracing::warn!(
                committed,
                last,
                "commits stalled, rejecting writes: no majority has the last entries on its disks"
            ),
            false => tracing::info!(committed, "commits recovered, or another server leads"),
        }
    }
}
