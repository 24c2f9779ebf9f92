//! The true time, and the clocks that show it more or less correctly.

use std::cell::Cell;
use std::time::Duration;

/// What a monotonic clock shows at the start. Programs may subtract from an `Instant`.
const UPTIME: Duration = Duration::from_hours(1_000);
/// What a correct wall clock shows at the start: a day in January 2027.
const EPOCH: Duration = Duration::from_hours(500_000);

thread_local! {
    static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static STAMPS: Cell<u64> = const { Cell::new(0) };
}

/// The true time since the start. The product cannot see it.
pub(crate) fn now() -> Duration {
    NOW.get()
}

/// A number that grows with each call. It orders the events within one millisecond.
pub(crate) fn stamp() -> u64 {
    STAMPS.replace(STAMPS.get() + 1)
}

pub(super) fn advance_to(time: Duration) {
    NOW.set(now().max(time));
}

/// What the clocks of a host show at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    pub(super) monotonic: Duration,
    /// Since the Unix epoch.
    pub(super) wall: Duration,
}

/// The clocks of a host. Both run at the same rate; only the wall clock can jump.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clock {
    /// The true time of the last change of the rate, and the monotonic time then.
    anchor: (Duration, Duration),
    rate: f64,
    /// The wall time minus the monotonic time.
    offset: Duration,
}

impl Clock {
    pub(super) const CORRECT: Self =
        Self { anchor: (Duration::ZERO, UPTIME), rate: 1.0, offset: EPOCH.saturating_sub(UPTIME) };

    pub(super) fn read(&self) -> Reading {
        let monotonic = self.anchor.1 + (now() - self.anchor.0).mul_f64(self.rate);
        Reading { monotonic, wall: monotonic + self.offset }
    }

    pub(super) fn set_rate(&mut self, rate: f64) {
        self.anchor = (now(), self.read().monotonic);
        self.rate = rate;
    }

    /// Replaces the effect of all earlier jumps by one of `millis`.
    pub(super) fn jump(&mut self, millis: i64) {
        let (correct, distance) = (Self::CORRECT.offset, Duration::from_millis(millis.unsigned_abs()));
        self.offset = if millis < 0 { correct - distance } else { correct + distance };
    }
}
