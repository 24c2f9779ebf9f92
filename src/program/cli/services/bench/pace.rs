//! When the requests of a client are due.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// The schedule of one client.
#[derive(Debug, Clone, Copy)]
pub(super) enum Pace {
    /// A request is due as soon as the last one is answered.
    Closed,
    /// Requests are due at fixed times, however slow the cluster is. So a pause of the cluster counts for
    /// every request that it has delayed, and not only for those that were in flight.
    Fixed { next: Instant, period: Duration },
}

impl Pace {
    /// The schedules of `clients` that take turns to send `rate` operations a second, from now on.
    pub(super) fn of_each(clients: u32, rate: Option<u32>) -> impl Iterator<Item = Self> {
        let now = Instant::now();
        let time_for = move |operations: u32| Some(Duration::from_secs(operations.into()) / rate?);
        (0..clients).map(move |index| match time_for(index).zip(time_for(clients)) {
            Some((offset, period)) => Self::Fixed { next: now + offset, period },
            None => Self::Closed,
        })
    }

    /// Waits until the next request is due, and returns the time from which its latency counts. Returns
    /// `None` at the `end`, and no earlier: a client that closes its session would disturb the others.
    pub(super) async fn due(&self, end: Instant) -> Option<Instant> {
        let now = Instant::now();
        let due = match self {
            Self::Closed => now,
            Self::Fixed { next, .. } => *next,
        };
        if due > now {
            sleep_until(due.min(end)).await;
        }
        (due.max(now) < end).then_some(due)
    }

    /// Goes on to the next request, after one has ended within the run.
    pub(super) fn advance(&mut self) {
        if let Self::Fixed { next, period } = self {
            *next += *period;
        }
    }

    /// How long the requests that are still due have waited at the `end`. Without them, a pause that lasts
    /// until the end would not show.
    pub(super) fn overdue(mut self, end: Instant) -> impl Iterator<Item = Duration> {
        std::iter::from_fn(move || {
            let Self::Fixed { next, .. } = self else { return None };
            self.advance();
            (next < end).then(|| end - next)
        })
    }
}
