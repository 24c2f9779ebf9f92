//! Adds up the time that commands and queries have waited for slow reads of the tables.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

/// No working disk takes this long for a read.
const SLOW: Duration = Duration::from_millis(100);
/// One read counts for at most this long, because the whole process may have been paused.
const LONGEST: Duration = Duration::from_secs(2);

/// The sum, in milliseconds. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct SlowReads(Arc<AtomicU64>);

impl SlowReads {
    pub(super) fn time<R>(&self, read: impl FnOnce() -> R) -> R {
        let begun = Instant::now();
        let result = read();
        let took = begun.elapsed();
        if took >= SLOW {
            self.0.fetch_add(took.min(LONGEST).as_millis() as u64, Ordering::Relaxed);
        }
        result
    }

    pub(crate) fn total(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Relaxed))
    }
}
