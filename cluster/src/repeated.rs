//! Limits the log lines of a repeated failure to one in a period, and counts the failures between.
//!
//! ```
//! # use quorate_cluster::repeated::Repeated;
//! # use std::time::Duration;
//! let failures = Repeated::every(Duration::from_secs(10));
//! assert_eq!(failures.note(), Some(1));
//! // Within the period: counted, not logged.
//! assert_eq!(failures.note(), None);
//! assert_eq!(failures.over(), Some(1));
//! ```

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Counts failures of one kind and decides when to log them.
#[derive(Debug)]
pub struct Repeated {
    period: Duration,
    series: Mutex<Series>,
}

/// When the last lines were logged, and how many failures were not logged since.
#[derive(Debug)]
struct Series {
    logged: Option<Instant>,
    /// When the recovery was last logged.
    over: Option<Instant>,
    failures: u64,
}

impl Repeated {
    /// Creates a counter whose failures are logged at most once in `period`.
    pub const fn every(period: Duration) -> Self {
        Self { period, series: Mutex::new(Series { logged: None, over: None, failures: 0 }) }
    }

    /// Counts a failure. Returns `Some(n)` when it should be logged now: `n` is the number of
    /// failures since the last log line, including this one.
    pub fn note(&self) -> Option<u64> {
        let mut series = self.series.lock();
        series.failures += 1;
        if series.logged.is_some_and(|logged| logged.elapsed() < self.period) {
            return None;
        }
        series.logged = Some(Instant::now());
        Some(std::mem::take(&mut series.failures))
    }

    /// Call this after a success. Returns `Some(n)` when the recovery should be logged: `n`
    /// failures have happened since the last log line. It returns `Some` at most once in a period,
    /// so that a resource that alternates between failure and success does not fill the log.
    pub fn over(&self) -> Option<u64> {
        let mut series = self.series.lock();
        if series.failures == 0 || series.over.is_some_and(|over| over.elapsed() < self.period) {
            return None;
        }
        series.over = Some(Instant::now());
        Some(std::mem::take(&mut series.failures))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_logged_once_in_a_period_with_their_number() {
        let failures = Repeated::every(Duration::from_secs(3600));
        assert_eq!(failures.note(), Some(1));
        assert!((0..500).all(|_| failures.note().is_none()));
        assert_eq!(failures.over(), Some(500));
        assert_eq!(failures.over(), None, "nothing has failed since");
        // Alternating failures and successes log nothing more within the period.
        assert!((0..500).all(|_| failures.note().is_none() && failures.over().is_none()));
        let failures = Repeated::every(Duration::ZERO);
        assert_eq!([failures.note(), failures.note()], [Some(1), Some(1)], "each period logs one line");
    }
}
