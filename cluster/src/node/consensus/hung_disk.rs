//! Moves leadership away from a primary that cannot write while the others could.
//!
//! All servers may share one disk, and an election would not make it faster. So the primary first
//! needs evidence that the others can write: a commit without its own log, or another voter that has
//! flushed what it cannot. It may be unable to get either, because it does not reach enough working
//! disks, or cannot write the snapshot that a follower needs. Its heartbeats still prevent an
//! election. So it also asks the voters whether they can continue without it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_storage::raft_types::NodeId;
use quorate_storage::state_machine::State;
use tokio::time::{Instant, timeout};

use super::leadership::{DISK_POLL, HAND_OVER_LIMIT, Leadership};
use crate::message::NodeStatus;
use crate::node::requests::admission::{Admission, HANG_LIMIT};
use crate::node::requests::proposer::Proposer;
use crate::node::shared::core::Core;
use crate::node::shared::lanes::Lanes;
use crate::sometimes;

/// How long a primary is stuck before it asks whether it can be replaced. A transfer to a voter that
/// has caught up is faster, so it gets the first try.
const GRACE: Duration = Duration::from_secs(1);

/// The part that watches this server's log syncs and flushes.
#[derive(Clone)]
pub(crate) struct HungDisk {
    pub(crate) core: Arc<Core>,
    pub(crate) state: State,
    pub(crate) lanes: Arc<Lanes>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) leadership: Arc<Leadership>,
}

impl HungDisk {
    /// Logs the syncs of the log that stall. If this server leads and the others commit without its
    /// disk, or if one sync after another stalls, it transfers leadership.
    pub(crate) async fn watch_syncs(self) {
        // The commit index when the stall was noticed, and the end of the stall before.
        let (mut hung, mut recovered) = (None, None);
        loop {
            self.core.pace(DISK_POLL).await;
            match (self.admission.hang(), hung) {
                (None, None) => {}
                (None, Some(_)) => {
                    (hung, recovered) = (None, Some(Instant::now()));
                    tracing::info!("disk sync recovered");
                }
                (Some(time), None) => {
                    hung = Some(self.committed());
                    tracing::warn!(?time, "disk sync stalled");
                    if recovered.is_some_and(|at| at.elapsed() < HANG_LIMIT) {
                        self.leave_slow_disk().await;
                    }
                }
                (Some(_), Some(_)) if !self.core.is_leader() => {}
                (Some(_), Some(before)) if self.committed() > before => {
                    sometimes::HUNG_SYNC_LEFT.reach();
                    self.leadership.hand_over(HAND_OVER_LIMIT).await;
                }
                (Some(_), Some(_)) => self.probe().await,
            }
        }
    }

    /// A write waits for the running sync and for its own. So writes can time out on a disk whose
    /// syncs all end before [`Self::is_stuck`] notices them.
    async fn leave_slow_disk(&self) {
        if self.core.is_leader()
            && let Some(successor) = self.leadership.successor().await
            && self.core.is_leader()
        {
            self.leadership.give_way(successor).await;
        }
    }

    fn committed(&self) -> u64 {
        self.core.metrics.borrow_watched().cluster_committed.as_ref().map_or(0, |id| id.index)
    }

    /// Gives the others an entry to commit, unless one is waiting already.
    async fn probe(&self) {
        let last = self.core.metrics.borrow_watched().last_log_index.unwrap_or(0);
        if self.committed() < last {
            return;
        }
        sometimes::HUNG_SYNC_PROBED.reach();
        if let Ok(Err(error)) = timeout(DISK_POLL, self.proposer.probe()).await {
            tracing::debug!(%error, "probe of the other disks not logged");
        }
    }

    /// Transfers leadership if a flush that does not end keeps this server from applying writes, while
    /// another voter can flush. The log may be on another disk, so its syncs need not stall.
    pub(crate) async fn watch_flushes(self) {
        let mut progress = (None, Instant::now());
        loop {
            self.core.pace(DISK_POLL).await;
            let needed = self.needed_flush();
            let flushed = needed.map(|_| self.state.last_flush().applied);
            if flushed.is_none() || flushed != progress.0 {
                progress = (flushed, Instant::now());
            } else if let Some(revision) = needed
                && progress.1.elapsed() >= HANG_LIMIT
                && self.another_has_flushed(revision).await
            {
                sometimes::HUNG_FLUSH_LEFT.reach();
                tracing::warn!(time = ?progress.1.elapsed(), "flush stalled");
                self.leadership.hand_over(HAND_OVER_LIMIT).await;
            }
        }
    }

    /// Gives up leadership if this server is stuck while a quorum could work without it.
    pub(crate) async fn watch_writes(self) {
        let mut working = Instant::now();
        loop {
            self.core.pace(DISK_POLL).await;
            if !self.is_stuck() {
                working = Instant::now();
            } else if working.elapsed() >= GRACE
                && let Some(successor) = self.leadership.successor().await
                && (self.cannot_log() || self.has_room_for_writes(successor).await)
                && self.is_stuck()
            {
                sometimes::STUCK_PRIMARY_LEFT.reach();
                self.leadership.give_way(successor).await;
                working = Instant::now();
            }
        }
    }

    /// Whether a majority follows this server although it cannot write.
    fn is_stuck(&self) -> bool {
        self.core.is_leader()
            && self.core.working_leader().is_some()
            && (self.cannot_log() || hangs(self.state.write_time()) && self.needed_flush().is_some())
    }

    fn cannot_log(&self) -> bool {
        self.admission.commits_stall() || self.admission.disk.is_low() || hangs(self.admission.hang())
    }

    /// A mass delete makes the flushes of all servers slow. Another primary would then refuse writes too.
    async fn has_room_for_writes(&self, id: NodeId) -> bool {
        let Some(info) = self.core.member(id) else { return false };
        self.lanes.status(id, &info).await.is_ok_and(|status| self.has_room(&status))
    }

    fn has_room(&self, status: &NodeStatus) -> bool {
        status.dirty_bytes < self.state.dirty_limits().overloaded as u64 / 2
    }

    /// If this server leads and writes wait for its flush: a revision that it has not flushed.
    fn needed_flush(&self) -> Option<u64> {
        if !self.core.is_leader() {
            return None;
        }
        (self.state.dirty_bytes().ok()? >= self.state.dirty_limits().overloaded)
            .then(|| self.state.last_flush().revision + 1)
    }

    /// Whether another voter that could lead has flushed `revision`, and has room for writes.
    async fn another_has_flushed(&self, revision: u64) -> bool {
        let (voters, members) = (self.core.voters(), self.core.members());
        let others =
            members.iter().filter(|(id, info)| **id != self.core.id && voters.contains(id) && !info.witness);
        let statuses = join_all(others.map(|(id, info)| self.lanes.status(*id, info))).await;
        statuses.into_iter().flatten().any(|status| status.flushed >= revision && self.has_room(&status))
    }
}

fn hangs(time: Option<Duration>) -> bool {
    time.is_some_and(|time| time >= HANG_LIMIT)
}
