//! Looks for damage in the log of a running server, a few entries at a time.
//!
//! It reads only entries that the tables contain, so a purge repairs what it finds. The newer ones
//! get there with the next flush. Without it, the damage would stop the server when a lagging peer
//! needs the entry.

use std::time::Duration;

use quorate_storage::log::{DeltaLog, Verified};
use tokio::time::Instant;

/// The shortest pause before a pass, so that an idle server with a short log stays idle.
const PAUSE: Duration = Duration::from_secs(10);
/// Each pass reads the disk, so the pause after it is at least this many times as long.
const PAUSE_FACTOR: u32 = 9;

/// The position of a pass through the log.
pub(super) struct Scrub {
    /// The index of the next entry to verify.
    next: u64,
    begins: Instant,
}

impl Scrub {
    pub(super) fn new() -> Self {
        Self { next: 0, begins: Instant::now() + PAUSE }
    }

    /// Verifies the next entries up to `flushed`. If one is damaged, returns the last entry to purge.
    pub(super) async fn step(&mut self, log: &DeltaLog, flushed: u64) -> Option<u64> {
        if Instant::now() < self.begins {
            return None;
        }
        let verified = log.verify(self.next, flushed + 1).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot verify the log");
            None
        });
        let Some(Verified { last, damage }) = verified else {
            *self =
                Self { next: 0, begins: Instant::now() + PAUSE.max(PAUSE_FACTOR * self.begins.elapsed()) };
            return None;
        };
        self.next = last + 1;
        let error = damage?;
        tracing::error!(%error, up_to = last, "log damaged, purging entries that the tables contain. Check the disk");
        Some(last)
    }
}
