//! Keeps the log within its limit, which depends on the room on the disk.
//!
//! The log takes at most half of the room above the reserve. So on a small disk it shrinks before it
//! would stop writes, and below the reserve it gives back nearly all of its space. Within that limit, it
//! keeps the last entries, and those that the archive lacks: the log is the archive's spool on every server.
//!
//! The receiver of a snapshot needs all later entries, or it needs another snapshot, and so on for as long as
//! clients write. Until it has caught up, the primary therefore keeps them in up to half of the free space. That
//! includes the reserve, which the log only borrows: it is purged as soon as other files need the space.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::Fatal;
use quorate_storage::raft_types::{NodeId, TypeConfig};
use quorate_storage::state_machine::State;
use tokio::time::Instant;

use super::flush_turns::FlushTurns;
use super::scrub::Scrub;
use crate::node::requests::admission::Admission;
use crate::node::shared::core::{Core, POLL, RETRY_PAUSE};
use crate::node::shared::lanes::Lanes;
use crate::node::shared::lifecycle::Lifecycle;

/// The limit on a disk with enough room, in bytes. The number of entries has a limit of its own.
const MAX_BYTES: u64 = 256 << 20;
/// The limit on a disk without room.
const MIN_BYTES: u64 = 4 << 20;
/// Up to this size, a primary keeps the entries that a live member lacks, whatever the limit. A
/// snapshot would need more room.
const LAG_BYTES: u64 = 32 << 20;
/// For the receiver of a snapshot, [`MAX_BYTES`] grows by this many times the size of the data.
const SNAPSHOT_FACTOR: u64 = 8;
/// A receiver that is silent for this long after its transfer no longer keeps entries in the log.
const RECEIVER_PATIENCE: Duration = Duration::from_secs(5);
/// The number of files of a log at its limit.
const FILES: u64 = 8;
/// A purge by the number of entries takes at least this many, unless fewer are kept.
const STEP: u64 = 1_024;

/// The members that have lagged since a snapshot was sent, and when each was last seen.
type Receivers = BTreeMap<NodeId, Instant>;

/// The part that purges the log.
pub(crate) struct LogLimit {
    pub(crate) core: Arc<Core>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) state: State,
    pub(crate) lanes: Arc<Lanes>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) turns: Arc<FlushTurns>,
    /// See [`NodeOptions::log_keep`](crate::node::NodeOptions::log_keep).
    pub(crate) keep: u64,
}

impl LogLimit {
    pub(crate) async fn run(self) {
        let mut receivers = Receivers::new();
        let mut scrub = Scrub::new();
        loop {
            self.core.pace(POLL).await;
            if let Some(damaged) = scrub.step(self.state.log(), self.flushed()).await
                && let Err(e) = self.core.raft.trigger().purge_log(damaged).await
            {
                return self.lifecycle.fail(&e);
            }
            if let Err(e) = self.enforce(&mut receivers).await {
                return self.lifecycle.fail(&e);
            }
        }
    }

    async fn enforce(&self, receivers: &mut Receivers) -> Result<(), Fatal<TypeConfig>> {
        let log = self.state.log();
        let raft = &self.core.raft;
        let bytes = log.disk_bytes();
        let limit = self.limit();
        let purgeable = self.purgeable(receivers);
        if purgeable < u64::MAX {
            self.admission.disk.lend_to_log(true);
            log.limit_files(limit.max(bytes.min(MAX_BYTES)) / FILES);
        } else {
            // The loan ends only after the purge, or the disk would count as low until then.
            if bytes <= limit {
                self.admission.disk.lend_to_log(false);
            }
            log.limit_files(limit / FILES);
        }
        if purgeable == 0 {
            return Ok(());
        }
        if let Some(upto) = self.surplus(purgeable) {
            raft.trigger().purge_log(upto).await?;
        }
        // A purge keeps half of the limit, so that it is rare.
        let Some(wanted) = log.purge_point(limit / 2) else { return Ok(()) };
        let flushed = self.flushed();
        let applied = self.applied();
        if flushed < wanted.min(applied) {
            // The flush begins early, to be done when the purge is due.
            self.begin_flush(wanted.min(applied)).await?;
        }
        let spared = self.matched().into_iter().filter(|(id, _)| bytes <= LAG_BYTES && self.core.alive(*id));
        let upto = spared.map(|(_, index)| index).fold(wanted.min(flushed).min(purgeable), u64::min);
        let is_purged = || log.purged().map_or(0, |id| id.index) >= upto;
        if bytes <= limit || is_purged() {
            return Ok(());
        }
        raft.trigger().purge_log(upto).await?;
        tokio::time::sleep(RETRY_PAUSE).await;
        if !is_purged() {
            // openraft postpones a purge while a stream needs the entries. It may have merged this
            // purge with one by the number of entries, which can reach up to the flush.
            let laggards = self.matched().into_iter().filter(|(_, index)| *index < flushed);
            self.lanes.end_streams(laggards.map(|(id, _)| id));
        }
        Ok(())
    }

    /// Updates the `receivers`, and returns the last entry that none of them needs.
    fn purgeable(&self, receivers: &mut Receivers) -> u64 {
        let is_sending = self.core.is_sending_snapshot();
        let before = std::mem::take(receivers);
        if !is_sending && before.is_empty() {
            return u64::MAX;
        }
        let bytes = self.state.log().disk_bytes();
        let limit = self.limit_for_receivers();
        if bytes > limit {
            if !before.is_empty() {
                let hint = "free disk space on the primary, or write less until the member has caught up";
                tracing::warn!(
                    bytes,
                    limit,
                    hint,
                    "log limit reached, a lagging member needs another snapshot"
                );
            }
            return u64::MAX;
        }
        let applied = self.applied();
        let purged = self.state.log().purged().map_or(0, |id| id.index);
        let mut purgeable = if is_sending { 0 } else { u64::MAX };
        for (id, index) in self.matched().into_iter().filter(|(_, index)| *index < applied) {
            // The log is of no use to a member that has rejected its snapshot.
            let is_seen = is_sending || before.contains_key(&id) && self.core.alive(id) && index >= purged;
            let seen = is_seen.then(Instant::now).or(before.get(&id).copied());
            if let Some(seen) = seen.filter(|seen| seen.elapsed() < RECEIVER_PATIENCE) {
                receivers.insert(id, seen);
                purgeable = purgeable.min(index);
            }
        }
        purgeable
    }

    /// The limit of the log, in bytes.
    fn limit(&self) -> u64 {
        let room = self.free_without_log().saturating_sub(self.admission.disk.full_reserve());
        (room / 2).clamp(MIN_BYTES, MAX_BYTES)
    }

    /// The limit while the receiver of a snapshot catches up, in bytes.
    fn limit_for_receivers(&self) -> u64 {
        // If the state cannot be read, the server stops anyway.
        let data = self.state.read_sized(|_, size| size.snapshot_bytes()).unwrap_or(0);
        (self.free_without_log() / 2).clamp(MIN_BYTES, MAX_BYTES + SNAPSHOT_FACTOR * data)
    }

    /// The free space if the log were empty, in bytes.
    fn free_without_log(&self) -> u64 {
        self.admission.disk.free().saturating_add(self.state.log().disk_bytes())
    }

    fn applied(&self) -> u64 {
        self.state.applied().borrow().log_id.map_or(0, |id| id.index)
    }

    /// The last entry that openraft may purge. To openraft, a flush is a snapshot.
    fn flushed(&self) -> u64 {
        self.core.metrics.borrow_watched().snapshot.map_or(0, |id| id.index)
    }

    /// Begins a flush that covers the entry `index`. Waits for a turn only while the log is within its limit.
    async fn begin_flush(&self, index: u64) -> Result<(), Fatal<TypeConfig>> {
        let is_full = async {
            while self.state.log().disk_bytes() <= self.limit() {
                self.core.pace(POLL).await;
            }
        };
        let turn = tokio::select! {
            biased;
            () = is_full => None,
            turn = self.turns.take() => Some(turn),
        };
        if self.flushed() < index {
            self.core.raft.trigger().snapshot().await?;
            if turn.is_some() {
                // From then on, the other voters see the flush itself.
                self.core.pace(POLL).await;
            }
        }
        Ok(())
    }

    /// The last entry to purge because of their number, if a purge is worth it.
    fn surplus(&self, purgeable: u64) -> Option<u64> {
        let first = self.state.log().purged().map_or(0, |id| id.index + 1);
        let is_worth_it = |upto: &u64| upto + 1 >= first + self.keep.clamp(1, STEP);
        let flushed = self.core.metrics.borrow_watched().snapshot?.index;
        let upto = flushed.checked_sub(self.keep).map(|upto| upto.min(purgeable)).filter(is_worth_it)?;
        // If the state cannot be read, the server stops anyway.
        let archived = self.state.read(|machine| machine.archive_end()).ok()?.ok()?.map(|end| end.index);
        // If the archive needs an entry that is gone, the later ones are of no use to it.
        Some(archived.filter(|index| index + 1 >= first).map_or(upto, |index| index.min(upto)))
            .filter(is_worth_it)
    }

    /// On the primary: the last log index that each member is known to have.
    fn matched(&self) -> Vec<(NodeId, u64)> {
        let metrics = self.core.metrics.borrow_watched();
        let members = metrics.replication.iter().flatten();
        members.map(|(id, matched)| (*id, matched.map_or(0, |id| id.index))).collect()
    }
}
