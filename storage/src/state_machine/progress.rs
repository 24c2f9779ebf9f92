//! Decides when a long step of a server's start logs its progress.

use std::time::Duration;

use tokio::time::Instant;

/// The time between two log lines, and before the first one.
const PERIOD: Duration = Duration::from_secs(5);

pub(super) struct Progress {
    since: Instant,
}

impl Progress {
    pub(super) fn start() -> Self {
        Self { since: Instant::now() }
    }

    /// Whether the caller should log now.
    pub(super) fn is_due(&mut self) -> bool {
        let is_due = self.since.elapsed() >= PERIOD;
        if is_due {
            *self = Self::start();
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn is_due_once_in_each_period() {
        let mut progress = Progress::start();
        let mut due = Vec::new();
        for second in 0..12 {
            due.extend(progress.is_due().then_some(second));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(due, [5, 10]);
    }
}
