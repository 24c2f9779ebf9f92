//! Moves leadership away from a primary whose disk hangs while the other disks work.
//!
//! All servers may share one disk, and an election would not make it faster. So the primary first
//! needs evidence that the others can write: a commit without its own log, or another voter that has
//! flushed what it cannot.

use std::sync::Arc;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_storage::state_machine::{OVERLOADED_BYTES, State};
use tokio::time::{Instant, timeout};

use super::admission::{Admission, HANG_LIMIT};
use super::core::Core;
use super::lanes::Lanes;
use super::leadership::{DISK_POLL, HAND_OVER_LIMIT, Leadership};
use super::proposer::Proposer;

/// The part that watches this server's log syncs and flushes.
#[derive(Clone)]
pub(super) struct HungDisk {
    pub(super) core: Arc<Core>,
    pub(super) state: State,
    pub(super) lanes: Arc<Lanes>,
    pub(super) admission: Arc<Admission>,
    pub(super) proposer: Arc<Proposer>,
    pub(super) leadership: Arc<Leadership>,
}

impl HungDisk {
    /// Logs the syncs of the log that stall. If this server leads and the others commit without its
    /// disk, it transfers leadership.
    pub(super) async fn watch_syncs(self) {
        // The commit index when the stall was noticed.
        let mut hung = None;
        loop {
            self.core.pace(DISK_POLL).await;
            match (self.admission.hang(), hung) {
                (None, None) => {}
                (None, Some(_)) => {
                    hung = None;
                    tracing::info!("disk sync recovered");
                }
                (Some(time), None) => {
                    hung = Some(self.committed());
                    tracing::warn!(?time, "disk sync stalled");
                }
                (Some(_), Some(_)) if !self.core.is_leader() => {}
                (Some(_), Some(before)) if self.committed() > before => {
                    self.leadership.hand_over(HAND_OVER_LIMIT).await;
                }
                (Some(_), Some(_)) => self.probe().await,
            }
        }
    }

    fn committed(&self) -> u64 {
        self.core.metrics.borrow_watched().cluster_committed.as_ref().map_or(0, |id| id.index)
    }

    /// Gives the others an entry to commit, unless one is waiting already.
    async fn probe(&self) {
        let last = self.core.metrics.borrow_watched().last_log_index.unwrap_or(0);
        if self.committed() >= last
            && let Ok(Err(error)) = timeout(DISK_POLL, self.proposer.probe()).await
        {
            tracing::debug!(%error, "probe of the other disks not logged");
        }
    }

    /// Transfers leadership if this server rejects writes because its flush does not end, while
    /// another voter has room. The log may be on another disk, so its syncs need not stall.
    pub(super) async fn watch_flushes(self) {
        let mut progress = (None, Instant::now());
        loop {
            self.core.pace(DISK_POLL).await;
            let is_overloaded = self.core.is_leader()
                && self.state.dirty_bytes().is_ok_and(|dirty| dirty >= OVERLOADED_BYTES);
            let flushed = is_overloaded.then(|| self.state.last_flush().applied);
            if !is_overloaded || flushed != progress.0 {
                progress = (flushed, Instant::now());
            } else if progress.1.elapsed() >= HANG_LIMIT && self.another_has_room().await {
                tracing::warn!(time = ?progress.1.elapsed(), "flush stalled");
                self.leadership.hand_over(HAND_OVER_LIMIT).await;
            }
        }
    }

    async fn another_has_room(&self) -> bool {
        let (voters, members) = (self.core.voters(), self.core.members());
        let others =
            members.iter().filter(|(id, info)| **id != self.core.id && voters.contains(id) && !info.witness);
        let statuses = join_all(others.map(|(id, info)| self.lanes.status(*id, info))).await;
        statuses.into_iter().flatten().any(|status| status.dirty_bytes < OVERLOADED_BYTES as u64 / 2)
    }
}
