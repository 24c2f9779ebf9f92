//! How far the cluster's uptime may advance. It follows a monotonic clock, and stops one election
//! timeout after the cluster has lost its primary or its majority.

use std::ops::Range;
use std::time::Duration;

/// How often a running primary calls [`Uptime::note_primary`].
pub(super) const LOOK: Duration = Duration::from_millis(20);
/// Longer than a [`LOOK`] on a slow clock with a late timer.
const MARGIN: Duration = Duration::from_millis(40);
/// The log has whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(1);

/// Times are true times.
#[derive(Debug, Clone, Default)]
pub(crate) struct Uptime {
    /// How far the rate of a clock may be from 1.
    drift: f64,
    /// How long the uptime may run on in an outage.
    grace: Duration,
    /// When the cluster last had a primary.
    last_served: Duration,
    /// The times in which the uptime must stand still.
    stops: Vec<Range<Duration>>,
}

impl Uptime {
    pub(super) fn new(election_timeout: Duration, drift: f64) -> Self {
        Self { drift, grace: election_timeout.div_f64(1.0 - drift), ..Self::default() }
    }

    /// Records that a primary runs, and is in contact with a majority.
    pub(super) fn note_primary(&mut self, now: Duration) {
        let stop = self.last_served + MARGIN + self.grace..now.saturating_sub(MARGIN);
        self.stops.extend((!stop.is_empty()).then_some(stop));
        self.last_served = now;
    }

    /// The most by which the uptimes of two entries from this time may differ.
    pub(super) fn most(&self, Range { start, end }: Range<Duration>) -> Duration {
        let overlaps = self.stops.iter().map(|stop| stop.end.min(end).saturating_sub(stop.start.max(start)));
        self.on_a_fast_clock(end - start - overlaps.sum::<Duration>())
    }

    /// The most that a clock may measure for `time`.
    pub(super) fn on_a_fast_clock(&self, time: Duration) -> Duration {
        time.mul_f64(1.0 + self.drift) + ROUNDING
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::examples::millis;

    #[test]
    fn an_outage_counts_only_for_an_election_timeout() {
        let mut uptime = Uptime::new(Duration::from_millis(300), 0.0);
        for at in [20, 300, 600, 5_000, 5_020] {
            uptime.note_primary(Duration::from_millis(at));
        }
        let most = |time| uptime.most(millis(time)).as_millis();
        assert_eq!([0..600, 600..5_000, 2_000..3_000, 2_000..5_020].map(most), [601, 381, 1, 61]);
    }

    #[test]
    fn a_clock_may_be_fast() {
        assert_eq!(Uptime::new(Duration::ZERO, 0.25).most(millis(0..1_000)).as_millis(), 1_251);
    }
}
