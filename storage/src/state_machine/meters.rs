//! Measures the work on the state. The health monitor reads these without a lock, also while that work hangs.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::State;
use crate::fs::Part;
use crate::rows::SlowReads;

/// From this many commands on, the time of an entry is mostly that of its commands.
const TIMED_COMMANDS: u64 = 64;

/// Whether the work on a replica's state advances.
#[derive(Debug, Clone, Copy)]
pub struct Activity {
    /// Grows with each delta, and each time the state is locked.
    pub steps: u64,
    /// Whether the state is locked now.
    pub is_locked: bool,
}

#[derive(Default)]
pub(super) struct Meters {
    /// See [`Activity::steps`].
    steps: AtomicU64,
    /// See [`State::command_time`], in nanoseconds.
    command_nanos: AtomicU64,
    pub(super) slow_reads: SlowReads,
    /// How long the last flush took, in milliseconds.
    pub(super) flush_ms: AtomicU64,
    /// When the current write of tables began.
    writing: Mutex<Option<Instant>>,
}

impl State {
    pub(super) fn step(&self) {
        self.shared.meters.steps.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn steps(&self) -> u64 {
        self.shared.meters.steps.load(Ordering::Relaxed)
    }

    /// How long a command took to apply, on average in the last entry that had many.
    pub fn command_time(&self) -> Duration {
        Duration::from_nanos(self.shared.meters.command_nanos.load(Ordering::Relaxed))
    }

    pub(super) fn note_commands(&self, count: u64, took: Duration) {
        if count >= TIMED_COMMANDS {
            self.shared.meters.command_nanos.store(took.as_nanos() as u64 / count, Ordering::Relaxed);
        }
    }

    /// Samples the work on the state, without waiting for it.
    pub fn activity(&self) -> Activity {
        let is_locked = matches!(self.shared.replica.try_lock(), Err(std::sync::TryLockError::WouldBlock));
        Activity { steps: self.steps(), is_locked }
    }

    /// How long commands and queries have waited for slow reads of the tables, in all. Does not wait.
    pub fn slow_reads(&self) -> Duration {
        self.shared.meters.slow_reads.total()
    }

    /// How long the last flush took.
    pub fn flush_time(&self) -> Duration {
        Duration::from_millis(self.shared.meters.flush_ms.load(Ordering::Relaxed))
    }

    /// How long the current write of tables has taken; `None` if none is running.
    pub fn write_time(&self) -> Option<Duration> {
        self.shared.meters.writing.lock().map(|begun| begun.elapsed())
    }

    /// Runs a blocking operation that writes tables.
    pub(super) async fn run<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<R> + Send + 'static,
    ) -> io::Result<R> {
        *self.shared.meters.writing.lock() = Some(Instant::now());
        self.fs().wait(Part::Tables).await;
        self.run_now(work).await
    }

    /// Like [`Self::run`], for an operation without a sync. It can hang too.
    pub(super) async fn run_now<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<R> + Send + 'static,
    ) -> io::Result<R> {
        self.shared.meters.writing.lock().get_or_insert_with(Instant::now);
        let result = self.blocking().run(work).await;
        *self.shared.meters.writing.lock() = None;
        result?
    }
}
