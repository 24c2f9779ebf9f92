//! A clock that also counts the time while the machine is suspended.

use std::time::Duration;

use tokio::time::Instant;

/// A point in time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment {
    /// On the runtime's clock, which stops during a suspend.
    monotonic: Instant,
    with_suspend: Duration,
}

impl Moment {
    pub(crate) fn now() -> Self {
        Self { monotonic: Instant::now(), with_suspend: with_suspend() }
    }

    /// The time since then, by the clock that shows more.
    pub(crate) fn elapsed(self) -> Duration {
        self.monotonic.elapsed().max(with_suspend().saturating_sub(self.with_suspend))
    }

    pub(super) fn latest(self, other: Self) -> Self {
        if other.monotonic > self.monotonic { other } else { self }
    }
}

/// This calls libc, and not the kernel directly, so that the simulator can replace the clock.
#[cfg(target_os = "linux")]
fn with_suspend() -> Duration {
    // Every kernel that Rust supports has this clock.
    nix::time::ClockId::CLOCK_BOOTTIME.now().map(Duration::from).unwrap_or_default()
}

/// If the wall clock jumps forward, a timer ends early, which is safe.
#[cfg(not(target_os = "linux"))]
fn with_suspend() -> Duration {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn time_counts_while_the_clock_of_the_runtime_stands_still() {
        let (moment, nap) = (Moment::now(), Duration::from_millis(5));
        std::thread::sleep(nap);
        assert_eq!(moment.monotonic.elapsed(), Duration::ZERO);
        assert!(moment.elapsed() >= nap);
    }
}
