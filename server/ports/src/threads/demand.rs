//! Finds out whether the connections need more than one thread.
//!
//! They do if their polls take a quarter of a core, and several connections share in that. One
//! connection counts only up to a part of the threshold. So a lone client, or a few, never cause a
//! move: they would only wait for two more wake-ups with each request. Idle connections, watches and
//! long polls count for as little as they cost.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The time of polls is summed over periods of this length.
const PERIOD: Duration = Duration::from_millis(100);
/// The demand is high when the sum reaches this.
const THRESHOLD: Duration = Duration::from_millis(25);
/// Then it stays high for this long, so that a slow sync does not send all connections back.
const HOLD: Duration = Duration::from_millis(500);
/// One in this many polls is timed. It is odd, because polls that read and write alternate.
const SAMPLE: u32 = 7;
/// A poll of this length has handled many requests, and costs far more than a wake-up.
const LONG_POLL: Duration = Duration::from_micros(200);

/// How many threads the connections have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Size {
    /// Two. Both serve connections, and the second pays only for a large crowd.
    #[default]
    Small,
    /// Enough to leave the main thread to Raft and apply.
    Large,
}

impl Size {
    /// How many connections it takes to reach the threshold with polls of this length.
    fn crowd(self, poll: Duration) -> u32 {
        match self {
            Self::Small => 100,
            Self::Large if poll < LONG_POLL => 16,
            Self::Large => 2,
        }
    }
}

/// The time that all connections of a process take.
#[derive(Debug, Default)]
pub(super) struct Demand {
    pub(super) size: Size,
    is_high: AtomicBool,
    meters: AtomicU32,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    all: Sum,
    high_until: Option<Instant>,
}

/// The time that one connection takes.
#[derive(Debug)]
pub(super) struct Meter {
    /// The number of polls before the next timed one.
    untimed: u32,
    own: Sum,
}

/// The time that has been counted in one period.
#[derive(Debug, Default)]
struct Sum {
    ends: Option<Instant>,
    time: Duration,
}

impl Demand {
    pub(super) fn new(size: Size) -> Self {
        Self { size, ..Self::default() }
    }

    /// As of the last timed poll.
    pub(super) fn is_high(&self) -> bool {
        self.is_high.load(Ordering::Relaxed)
    }

    /// A meter for a new connection. They take turns to time their first poll.
    pub(super) fn meter(&self) -> Meter {
        Meter { untimed: self.meters.fetch_add(1, Ordering::Relaxed) % SAMPLE, own: Sum::default() }
    }

    /// Runs one poll of the connection that has this meter.
    pub(super) fn measure<T>(&self, meter: &mut Meter, poll: impl FnOnce() -> T) -> T {
        let begun = (meter.untimed == 0).then(Instant::now);
        meter.untimed = meter.untimed.checked_sub(1).unwrap_or(SAMPLE - 1);
        let polled = poll();
        if let Some(begun) = begun {
            self.count(&mut meter.own, begun, begun.elapsed());
        }
        polled
    }

    fn count(&self, own: &mut Sum, now: Instant, poll: Duration) {
        let mut state = self.state.lock();
        if state.all.ends <= Some(now) {
            state.all = Sum { ends: Some(now + PERIOD), time: Duration::ZERO };
        }
        if own.ends != state.all.ends {
            *own = Sum { ends: state.all.ends, time: Duration::ZERO };
        }
        let counted = (poll * SAMPLE).min((THRESHOLD / self.size.crowd(poll)).saturating_sub(own.time));
        own.time += counted;
        state.all.time += counted;
        if state.all.time >= THRESHOLD {
            state.high_until = Some(now + HOLD);
        }
        self.is_high.store(Some(now) < state.high_until, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT_POLL: Duration = Duration::from_micros(10);

    /// The demand after each of `connections` has had `timed` polls of this length in one period.
    fn after(size: Size, connections: usize, timed: usize, poll: Duration) -> Demand {
        let (demand, now) = (Demand::new(size), Instant::now());
        for _ in 0..connections {
            let mut own = Sum::default();
            (0..timed).for_each(|_| demand.count(&mut own, now, poll));
        }
        demand
    }

    #[test]
    fn the_demand_is_high_only_if_enough_connections_are_busy() {
        for (size, poll, crowd) in [
            (Size::Small, SHORT_POLL, 100),
            (Size::Small, LONG_POLL, 100),
            (Size::Large, SHORT_POLL, 16),
            (Size::Large, LONG_POLL, 2),
        ] {
            assert!(!after(size, crowd - 1, 1_000, poll).is_high(), "{size:?} {poll:?}");
            assert!(after(size, crowd, 1_000, poll).is_high(), "{size:?} {poll:?}");
        }
    }

    #[test]
    fn connections_with_few_requests_count_by_their_time() {
        assert!(!after(Size::Large, 300, 1, SHORT_POLL).is_high());
        assert!(after(Size::Large, 400, 1, SHORT_POLL).is_high());
    }

    #[tokio::test(start_paused = true)]
    async fn a_high_demand_outlasts_a_pause_but_not_the_crowd() {
        let (demand, mut lone) = (after(Size::Large, 16, 1_000, SHORT_POLL), Sum::default());
        for (pause, is_high) in [(HOLD - PERIOD, true), (HOLD, false)] {
            (0..1_000).for_each(|_| demand.count(&mut lone, Instant::now() + pause, LONG_POLL));
            assert_eq!(demand.is_high(), is_high);
        }
    }
}
