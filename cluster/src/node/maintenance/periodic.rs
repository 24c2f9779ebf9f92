//! The periodic work of a node: it flushes the tables, purges the log, logs checkpoints, and
//! catches up after a start.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_machine::SystemCommand;
use quorate_machine::delta::{Command, SYSTEM_SERVICE};
use quorate_service::codec;
use quorate_service::tables::Damage;
use quorate_storage::state_machine::State;
use tokio::time::Instant;

use super::checkpoints::Checkpoints;
use super::flush_turns::FlushTurns;
use super::ticks::TICK;
use crate::node::requests::admission::Admission;
use crate::node::requests::leader_clock::LeaderClock;
use crate::node::requests::proposer::Proposer;
use crate::node::requests::reader::Reader;
use crate::node::shared::core::{Core, POLL};
use crate::node::shared::lifecycle::Lifecycle;

/// Time before dirty rows are flushed, if flushes are short.
const FLUSH_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum time before dirty rows are flushed.
const MAX_FLUSH_INTERVAL: Duration = Duration::from_secs(60);
/// The interval is at least this many times as long as a flush takes. A flush of a large table
/// writes nearly all of its pages, even if only one row in a thousand has changed.
const FLUSH_PAUSES: u32 = 40;
/// Maximum number of log entries between flushes. It bounds the replay after a crash, and the size
/// of the log.
const FLUSH_ENTRIES: u64 = 20_000;
/// Time limit for one attempt to catch up. The next attempt asks the primary for its new commit
/// index.
const CATCH_UP: Duration = Duration::from_secs(30);
/// After an attempt that took longer, the server may still lack the entries that came meanwhile.
const CAUGHT_UP: Duration = Duration::from_secs(1);

/// The part that maintains the tables and the log.
pub(crate) struct Periodic {
    core: Arc<Core>,
    lifecycle: Arc<Lifecycle>,
    state: State,
    clock: Arc<LeaderClock>,
    admission: Arc<Admission>,
    proposer: Arc<Proposer>,
}

impl Periodic {
    pub(crate) fn new(
        core: Arc<Core>,
        lifecycle: Arc<Lifecycle>,
        state: State,
        clock: Arc<LeaderClock>,
        admission: Arc<Admission>,
        proposer: Arc<Proposer>,
    ) -> Self {
        Self { core, lifecycle, state, clock, admission, proposer }
    }
}

/// Flushes the tables when necessary.
pub(crate) async fn flush(periodic: Arc<Periodic>, turns: Arc<FlushTurns>) {
    let Periodic { core, lifecycle, state, .. } = &*periodic;
    let mut last = Instant::now();
    loop {
        let forced = tokio::select! {
            biased;
            () = state.flush_wanted() => true,
            () = core.pace(POLL) => false,
        };
        if let Err(e) = state.check_builds() {
            return lifecycle.fail(e);
        }
        // In this order, because both only grow.
        let purged = state.log().purged().map_or(0, |id| id.index);
        let flushed = state.last_flush().applied.map_or(0, |id| id.index);
        debug_assert!(
            purged <= flushed,
            "the log is purged up to entry {purged}, but flushed only up to {flushed}"
        );
        let applied = state.applied().borrow().log_id.as_ref().map_or(0, |id| id.index);
        let interval = (state.flush_time() * FLUSH_PAUSES).clamp(FLUSH_INTERVAL, MAX_FLUSH_INTERVAL);
        let due = applied > flushed && (last.elapsed() >= interval || applied - flushed >= FLUSH_ENTRIES);
        if !forced && !due {
            if let Err(e) = state.compact().await {
                return lifecycle.fail(e);
            }
            continue;
        }
        let _turn = turns.take().await;
        let has_flushed = state.last_flush().applied.is_some_and(|id| id.index > flushed);
        if has_flushed && !forced {
            // The wait has ended with another flush, such as that of a backup.
            last = Instant::now();
            continue;
        }
        if core.is_sending_snapshot() {
            // To openraft, the snapshot stays the one that is being sent.
            if let Err(e) = state.flush().await {
                return lifecycle.fail(format!("cannot flush the tables: {e}"));
            }
            last = Instant::now();
            continue;
        }
        // Do not flush through openraft, whose state machine may be waiting for this flush.
        if let Err(e) = state.flush_for_snapshot().await {
            return lifecycle.fail(format!("cannot flush the tables: {e}"));
        }
        // To openraft, a flush is a snapshot. It purges only entries that one covers.
        if let Err(e) = core.raft.trigger().snapshot().await {
            return lifecycle.fail(&e);
        }
        last = Instant::now();
    }
}

/// On the primary: logs checkpoints when they are due.
pub(crate) async fn checkpoint(periodic: Arc<Periodic>) {
    let Periodic { core, lifecycle, state, clock, admission, proposer } = &*periodic;
    let command = Command::sessionless(SYSTEM_SERVICE, codec::encode(&SystemCommand::Checkpoint));
    let mut leads = Instant::now();
    loop {
        core.pace(if core.is_leader() { TICK } else { POLL }).await;
        if !core.is_leader() || admission.disk.is_low() {
            leads = Instant::now();
            continue;
        }
        let read = state.read(|machine| Ok((machine.settings()?, machine.time(), machine.revision())));
        let (settings, last, revision) = match read {
            Ok(Ok(read)) => read,
            Ok(Err::<_, Damage>(damage)) => return lifecycle.fail(damage),
            Err(e) => return lifecycle.fail(e),
        };
        let now = clock.now(core.term(), last);
        let checkpoint = state.checkpoints().borrow().last().copied();
        let since =
            checkpoint.map_or(leads.elapsed(), |at| Duration::from_millis(now.saturating_sub(at.time)));
        if settings.checkpoint_interval().is_due(checkpoint.as_ref(), revision, since)
            && let Err(e) = proposer.log_alone(command.clone()).await
        {
            tracing::debug!(error = %e, "checkpoint not logged");
        }
    }
}

/// Catches up after a start. First it waits until all entries that were in the log at the start are
/// committed and applied, or truncated. Then it waits until everything that the primary has
/// committed is applied here.
pub(crate) async fn recover(
    core: Arc<Core>,
    lifecycle: Arc<Lifecycle>,
    reader: Arc<Reader>,
    checkpoints: Arc<Checkpoints>,
) {
    let mut metrics = core.raft.metrics();
    let at_start = metrics.borrow_watched().last_log_index.unwrap_or(0);
    loop {
        let recovered = {
            let metrics = metrics.borrow_watched();
            let committed = metrics.cluster_committed.as_ref().map(|id| id.index);
            let applied = metrics.last_applied.as_ref().map(|id| id.index);
            let wanted = at_start.min(metrics.last_log_index.unwrap_or(0));
            committed.is_some_and(|index| index >= wanted) && applied.is_some_and(|index| index >= wanted)
        };
        if recovered {
            break;
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
    // A server that was down lacks entries that are not in its own log. It is not ready until it
    // has them. Otherwise an operator might already stop the next server for an upgrade.
    let mut previous = Duration::MAX;
    loop {
        let begun = Instant::now();
        if let Err(error) = reader.catch_up(false, begun + CATCH_UP).await {
            tracing::debug!(%error, "not caught up yet, retrying");
            core.pace(POLL).await;
            continue;
        }
        // With a slow disk or link, the attempts never become that short.
        let took = begun.elapsed();
        if took <= CAUGHT_UP || took >= std::mem::replace(&mut previous, took) {
            break;
        }
    }
    checkpoints.compare_at_start().await;
    lifecycle.recover();
    tracing::info!("caught up with the cluster");
}
