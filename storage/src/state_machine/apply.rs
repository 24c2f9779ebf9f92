//! Applies committed entries: those that openraft passes on, and those in the log at a start.

use std::io;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use quorate_machine::delta::Outcome;
use tokio::time::Instant;

use super::progress::Progress;
use super::{Applied, Positions, State, damaged};
use crate::raft_types::{Entry, LogId, Payload};

/// Orders the entries that are applied.
pub(super) struct Applying {
    /// Held while an entry is applied and while the state is replaced.
    pub(super) lock: tokio::sync::Mutex<()>,
    /// While the state is being replaced, entries are skipped and applied later. Apply must not
    /// wait instead: openraft would neither write entries nor vote.
    pub(super) skipping: Mutex<Skipping>,
    pub(super) positions: Mutex<Positions>,
}

impl Applying {
    pub(super) fn at(applied: &Applied) -> Self {
        Self {
            lock: tokio::sync::Mutex::default(),
            skipping: Mutex::default(),
            positions: Mutex::new(Positions::at(applied)),
        }
    }
}

/// Whether entries are skipped, and the last skipped one. See [`State::skip`].
#[derive(Debug, Default)]
pub(super) struct Skipping {
    pub(super) on: bool,
    pub(super) last: Option<LogId>,
}

impl Skipping {
    /// Whether to skip the entry.
    fn skip(&mut self, log_id: LogId) -> bool {
        if self.on {
            self.last = Some(log_id);
        }
        self.on
    }
}

impl State {
    /// Applies one entry. Waits for a flush while too many bytes are dirty.
    pub(crate) async fn apply(&self, log_id: LogId, payload: &Payload) -> io::Result<Vec<Outcome>> {
        let _applying = self.shared.applying.lock.lock().await;
        // A deposed primary may have a client that waits for one of these entries. Without an
        // outcome, the client learns that the outcome is unknown.
        let held = self.shared.published.applied.borrow().log_id >= Some(log_id);
        if held || self.skipping().skip(log_id) {
            return Ok(Vec::new());
        }
        self.apply_alone(log_id, payload).await
    }

    /// Like [`Self::apply`], for callers that hold the lock `applying`.
    pub(super) async fn apply_alone(&self, log_id: LogId, payload: &Payload) -> io::Result<Vec<Outcome>> {
        loop {
            let room = self.shared.flushes.room.notified();
            let (has_room, wants_flush) = {
                let replica = self.replica()?;
                (replica.rows().dirty_bytes() < self.dirty_limits().full, replica.wants_flush())
            };
            if wants_flush {
                self.shared.flushes.wanted.notify_one();
            }
            if has_room {
                break;
            }
            room.await;
        }
        self.apply_now(log_id, payload)
    }

    /// The caller must hold the lock `applying`, and have checked the room for dirty rows.
    fn apply_now(&self, log_id: LogId, payload: &Payload) -> io::Result<Vec<Outcome>> {
        debug_assert!(self.shared.applying.lock.try_lock().is_err(), "an entry is applied without the lock");
        let begun = Instant::now();
        let sink = self.shared.published.events.get();
        let (outcomes, revision, checkpoints, events) = {
            let mut replica = self.replica()?;
            if sink.is_some_and(|sink| sink.wants_events()) {
                replica.collect_events();
            }
            let outcomes = replica.apply(log_id, payload, &|| self.step())?;
            let events = replica.take_events();
            let checkpoints = replica.take_checkpoint()?.then(|| replica.checkpoints()).transpose()?;
            // Before the lock is released: nobody may read the new state with old permissions.
            self.shared.published.permissions.store(replica.reader().permissions(), Ordering::Release);
            (outcomes, replica.reader().revision(), checkpoints, events)
        };
        if let Some(sink) = sink {
            sink.publish(revision, events.as_deref());
        }
        if let Some(checkpoints) = checkpoints {
            self.shared.flushes.wanted.notify_one();
            self.shared.published.checkpoints.send_replace(checkpoints);
        }
        self.shared.log.report(|observer| {
            observer.applied(begun.elapsed(), outcomes.len());
            if matches!(payload, Payload::Blank) {
                observer.elected();
            }
        });
        self.shared.log.note_applied(log_id);
        self.positions().push(log_id.index, revision);
        self.shared.published.applied.send_replace(Applied { log_id: Some(log_id), revision });
        Ok(outcomes)
    }

    /// Applies the committed entries that are not flushed yet. Runs before openraft starts.
    /// openraft would read 64 entries at once, whatever their size, and would wait forever for
    /// room, because no flushes run before it has started.
    ///
    /// # Errors
    /// If an entry cannot be read or applied, or a flush fails. The node must then not start.
    pub async fn replay(&self) -> io::Result<()> {
        let end = self.log().committed().map_or(0, |id| id.index + 1);
        let mut next = self.applied().borrow().log_id.map_or(0, |id| id.index + 1);
        if next < end {
            tracing::info!(from = next, to = end - 1, "replaying log");
        }
        let mut progress = Progress::start();
        let _applying = self.shared.applying.lock.lock().await;
        while next < end {
            if progress.is_due() {
                tracing::info!(at = next, to = end - 1, "still replaying log");
            }
            // If the free space is unknown, a flush just tries.
            let free = self.fs().free_bytes(self.dir()).unwrap_or(u64::MAX);
            let is_short = free.saturating_sub(self.reserve()) < self.peak()?.total();
            if self.replay_must_flush(is_short)? {
                self.flush().await?;
            }
            // This thread must answer the detector's heartbeats meanwhile.
            let state = self.clone();
            next = self.blocking().run(move || state.replay_some(next, end, is_short)).await??;
            // In a simulation, that has not let other tasks run.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// On a disk that `is_short` of space, a replay flushes only when the memory requires it. The flush may have
    /// to wait, and only a server that has started votes, answers reads, and frees its log and snapshot files.
    fn replay_must_flush(&self, is_short: bool) -> io::Result<bool> {
        Ok(if is_short {
            self.dirty_bytes()? >= self.dirty_limits().full
        } else {
            self.replica()?.wants_flush()
        })
    }

    /// Applies the entries of one read from `next` on, until a flush is due. Returns the next index.
    fn replay_some(&self, mut next: u64, end: u64, is_short: bool) -> io::Result<u64> {
        let entries = self.log().read(next, end)?;
        if entries.first().is_none_or(|entry| entry.log_id.index != next) {
            return Err(damaged(format!("entry {next} is committed but missing in the log")));
        }
        for Entry { log_id, payload } in entries {
            self.apply_now(log_id, &payload)?;
            next = log_id.index + 1;
            if self.replay_must_flush(is_short)? {
                break;
            }
        }
        Ok(next)
    }
}
