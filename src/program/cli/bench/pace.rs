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
    /// `None` if the run ends first.
    pub(super) async fn due(&mut self, end: Instant) -> Option<Instant> {
        let now = Instant::now();
        let due = match self {
            Self::Closed => now,
            Self::Fixed { next, period } => std::mem::replace(next, *next + *period),
        };
        if due.max(now) >= end {
            return None;
        }
        if due > now {
            sleep_until(due).await;
        }
        Some(due)
    }
}
