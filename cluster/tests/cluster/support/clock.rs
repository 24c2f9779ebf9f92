//! Wall clocks that follow tokio's time, and that a test can set.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use quorate_cluster::clock::{Clock, SystemClock};
use quorate_service::Millis;
use tokio::time::Instant;

/// The true time of one cluster, with an offset.
pub(crate) struct ManualClock {
    /// The wall time of an instant.
    origin: (Millis, Instant),
    offset: AtomicI64,
    suspended_ms: AtomicU64,
}

impl ManualClock {
    /// Starts at the machine's time, by which a joining server checks certificates.
    pub(crate) fn new() -> Self {
        Self {
            origin: (SystemClock.wall(), Instant::now()),
            offset: AtomicI64::new(0),
            suspended_ms: AtomicU64::new(0),
        }
    }

    /// Returns a clock with the same true time and an offset of its own.
    pub(crate) fn fork(&self) -> Self {
        Self { origin: self.origin, offset: AtomicI64::new(0), suspended_ms: AtomicU64::new(0) }
    }

    /// Sets the offset in milliseconds. The clock jumps, possibly backwards.
    pub(crate) fn set_offset(&self, ms: i64) {
        self.offset.store(ms, Ordering::Relaxed);
    }

    /// The machine wakes from a suspend of this many milliseconds.
    pub(crate) fn wake_after(&self, ms: i64) {
        self.offset.fetch_add(ms, Ordering::Relaxed);
        self.suspended_ms.fetch_add(ms.unsigned_abs(), Ordering::Relaxed);
    }
}

impl Clock for ManualClock {
    fn suspended(&self) -> Duration {
        Duration::from_millis(self.suspended_ms.load(Ordering::Relaxed))
    }

    fn wall(&self) -> Millis {
        let (wall, at) = self.origin;
        (wall + at.elapsed().as_millis() as Millis).saturating_add_signed(self.offset.load(Ordering::Relaxed))
    }
}
