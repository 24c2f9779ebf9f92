//! The two settings that say how fast failures are noticed, and the times that follow from them.
//!
//! Invariant: whatever the settings of two servers are, the [promise](Timing::promise) of one is at least one
//! and a half times the [lease](Timing::lease) of the other. Neither changes while a server runs.

use std::time::Duration;

use crate::transport::ANSWER_LIMIT;

/// No primary relies on a longer lease, and no follower promises less than one and a half times this.
const MAX_LEASE: Duration = Duration::from_millis(300);
/// With any settings, a round trip plus a sync may take this long.
const TOLERATED_DELAY: Duration = Duration::from_secs(1);

/// The intervals that determine how fast failures are noticed.
#[derive(Debug, Clone, Copy)]
pub struct Timing {
    /// The interval between heartbeats.
    pub heartbeat: Duration,
    /// `--election-timeout`, and twice that. A follower waits at least for their sum before it starts an election.
    pub election: (Duration, Duration),
}

impl Default for Timing {
    /// docs/book/src/performance.md has the failover time with these values.
    fn default() -> Self {
        let ms = Duration::from_millis;
        Self { heartbeat: ms(100), election: (ms(150), ms(300)) }
    }
}

impl Timing {
    /// After each request of its primary, a follower votes for nobody else for this long. It is also the shortest
    /// election timeout.
    pub fn promise(&self) -> Duration {
        (self.election.0 + self.election.1).max(MAX_LEASE * 3 / 2)
    }

    /// A lease read needs a quorum's answer to a request that was sent within this time.
    pub fn lease(&self) -> Duration {
        // A follower of release 0.7.0 with the same setting promises only `election.1`.
        self.election.1.min(MAX_LEASE)
    }

    /// A server that was heard within this time counts as alive.
    pub fn recent(&self) -> Duration {
        (self.election.1 * 3).max(Duration::from_secs(1))
    }

    /// The time limit for the answer to a vote, a heartbeat or a read's round.
    pub(crate) fn answer_limit(&self) -> Duration {
        self.recent().max(ANSWER_LIMIT)
    }

    /// Returns the `--election-timeout` for a round trip plus a sync of `delay`, if the `present` one is too short.
    /// The value leaves a margin, so that the advice does not return after the restart.
    pub fn needed_for(delay: Duration, present: Duration) -> Option<Duration> {
        if delay <= present.max(TOLERATED_DELAY) {
            return None;
        }
        Some(Duration::from_millis((delay.as_millis() as u64 * 5 / 4).next_multiple_of(100)))
    }

    /// The interval at which the standby thread expects a sign of the main thread. A primary and a
    /// follower may each lose two of them, and a heartbeat must still renew the lease.
    pub(crate) fn pulse(&self) -> Duration {
        (self.election.1 / 12).clamp(Duration::from_millis(5), Duration::from_millis(100))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_promise_outlasts_each_lease_whatever_the_settings() {
        let timings = [2, 50, 150, 151, 2_000].map(|ms| {
            let election = Duration::from_millis(ms);
            Timing { heartbeat: election / 2, election: (election, 2 * election) }
        });
        for (primary, follower) in
            timings.iter().flat_map(|one| timings.iter().map(move |other| (one, other)))
        {
            assert!(follower.promise() >= primary.lease() * 3 / 2, "{primary:?} {follower:?}");
        }
    }
}
