//! How long an empty server waits before it asks its peers again, or repeats a failed attempt.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Attempt;
use super::obstacle::Obstacle;

/// The pause between two rounds grows from the first to the second while nothing changes.
const PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// The same for two attempts to create a replica.
const ATTEMPT_PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));
/// A reason to wait is logged after 1 s, and then every minute.
const LOG_TIMES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

fn pause(since: Instant, (shortest, longest): (Duration, Duration)) -> Duration {
    (since.elapsed() / 4).clamp(shortest, longest)
}

/// Pauses between the rounds, and logs what the server waits for.
pub(super) struct Rounds {
    reason: String,
    since: Instant,
    log_at: Instant,
}

impl Rounds {
    pub(super) fn new() -> Self {
        Self { reason: String::new(), since: Instant::now(), log_at: Instant::now() }
    }

    pub(super) async fn wait(&mut self, obstacle: &Obstacle) {
        let reason = obstacle.to_string();
        let now = Instant::now();
        if reason != self.reason {
            self.reason = reason;
            self.since = now;
            self.log_at = self.log_at.min(now + LOG_TIMES.0);
        }
        if now >= self.log_at {
            tracing::warn!(reason = self.reason, "this node has no data, waiting for its peers");
            self.log_at = now + LOG_TIMES.1;
        }
        sleep(pause(self.since, PAUSES)).await;
    }
}

/// The failures to create a replica. An attempt may download and replay a backup, so not every round makes one.
#[derive(Default)]
pub(super) struct Backoff {
    first: Option<Instant>,
    /// The cause, and the time of the next attempt.
    last: Option<(Obstacle, Instant)>,
}

impl Backoff {
    /// Repeats the last failure until the next attempt is due.
    pub(super) fn check(&self) -> Attempt {
        match &self.last {
            Some((cause, due)) if Instant::now() < *due => Err(cause.clone()),
            _ => Ok(()),
        }
    }

    /// Returns the `cause`.
    pub(super) fn record(&mut self, cause: Obstacle) -> Obstacle {
        let first = *self.first.get_or_insert_with(Instant::now);
        self.last = Some((cause.clone(), Instant::now() + pause(first, ATTEMPT_PAUSES)));
        cause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_failure_stands_for_one_second_at_first_and_for_ten_at_most() {
        let mut backoff = Backoff::default();
        let mut pauses = Vec::new();
        assert!(backoff.check().is_ok());
        for _ in 0..20 {
            backoff.record(Obstacle::OnlyWitnesses);
            let failed = Instant::now();
            while matches!(backoff.check(), Err(Obstacle::OnlyWitnesses)) {
                sleep(Duration::from_millis(100)).await;
            }
            pauses.push(failed.elapsed().as_secs());
        }
        assert!(pauses.is_sorted() && pauses[0] == 1 && pauses[19] == 10, "{pauses:?}");
    }
}
