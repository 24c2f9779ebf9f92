//! Decides whether this server, as the primary, accepts writes.
//!
//! A primary that gets no answers from a majority is not ready and accepts no writes. The same
//! applies when the members answer but entries stay uncommitted, because disks or connections are
//! stuck. Each write would otherwise end with an unknown outcome, and the log would grow.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_policy::health::{HANG, STALLED_SYNC, commit_limit};
use quorate_storage::state_machine::State;
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::disk_space::DiskSpace;
use crate::error::{Attempt, Code, NodeError};
use crate::node::shared::core::Core;
use crate::node::shared::lifecycle::Lifecycle;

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
    /// Held shared while an entry is written here, and exclusively during a transfer of leadership.
    writing: RwLock<()>,
}

impl Admission {
    pub(crate) fn new(core: Arc<Core>, lifecycle: Arc<Lifecycle>, state: State, disk: DiskSpace) -> Self {
        Self { core, lifecycle, state, disk, stalled: AtomicBool::default(), writing: RwLock::default() }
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

    /// Checks that the disk keeps up with the writes.
    pub(crate) fn check_load(&self) -> Result<()> {
        let dirty = self.state.dirty_bytes().map_err(|e| NodeError::failed(Attempt::NotApplied, e))?;
        let limit = self.state.dirty_limits().overloaded;
        // The others can commit without this log, whose entries then wait in memory.
        let synced = self.state.log().synced().end;
        let unsynced = self.state.log().mark().end - synced;
        if dirty < limit && unsynced < limit as u64 {
            return Ok(());
        }
        let text = "the disk is too slow for the current writes; retry later";
        Err(NodeError::not_applied(Code::Overloaded, text).retry_after(200))
    }

    /// The maximum time without a commit, while entries wait, for a primary that works.
    pub(crate) fn stall_limit(&self) -> Duration {
        commit_limit(self.core.silence_limit())
    }

    /// Checks that this server, as the primary, can commit.
    pub(crate) fn check_commits(&self) -> Result<()> {
        if self.core.quorum_age() >= self.core.recent() {
            return Err(self.core.no_primary());
        }
        if self.stalled.load(Ordering::Relaxed) {
            let limit = self.stall_limit();
            let remedy = match self.core.slow_link() {
                Some(advice) => format!("The cause may be that {advice}"),
                None => {
                    "To find the cause, run `quorate cluster status` and read the servers' logs".to_owned()
                }
            };
            let text = format!(
                "the primary cannot commit: no majority has had its entries on disk for more than {limit:.0?}. \
                 It rejects writes until then. {remedy}"
            );
            return Err(NodeError::not_applied(Code::NoPrimary, text).retry_after(500));
        }
        Ok(())
    }

    /// Records whether this server leads and its entries have waited too long for their commit.
    pub(crate) fn note_commits(&self, is_stalled: bool) {
        self.stalled.store(is_stalled, Ordering::Relaxed);
    }

    /// Checks that no sync of the log has been stalled for too long. If only the primary's disk is
    /// stalled, the others still commit, and the primary's log would grow without limit until
    /// another server takes over.
    fn check_hang(&self) -> Result<()> {
        let Some(time) = self.hang().filter(|time| *time >= HANG) else { return Ok(()) };
        let text = format!(
            "the primary's disk hangs: a sync of its log has not ended for {time:.0?}. It rejects writes \
             until the sync ends"
        );
        Err(NodeError::not_applied(Code::NotReady, text).retry_after(1000))
    }

    /// Returns how long the current sync of the log has taken, if it is stalled.
    pub(crate) fn hang(&self) -> Option<Duration> {
        self.state.log().sync_time().filter(|time| *time >= STALLED_SYNC)
    }
}
