//! The downtime that a primary logs: for how long the uptime has stood still. Keys expire by the sum of both, the
//! *key time* (design/state-machine.md).
//!
//! Within a term, the primary's monotonic clock measures each stop. The outage before a term can only be measured
//! by wall clocks. For that, each primary logs an *origin*, such that a quorum's clocks show at most the origin
//! plus the key time. If a quorum later shows at least 12:00 and the origin is 9:00, the key time has reached three
//! hours. A step of the clocks during service only moves the origin.
//!
//! Invariant: while a majority of the wall clocks is right, the key time grows by at most the time that has passed.
//! It jumps only before the first entry of a term that could set a TTL.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_machine::KeyClock;
use quorate_policy::health::{Clocks, MIN_LEAD, SAME_TIME};
use quorate_service::Millis;
use tokio::time::Instant;

use crate::clock::VERDICT_WAIT;
use crate::uptime::Times;

/// The origin is this much too high, because right clocks differ a little, and their reports take time.
const MARGIN: i64 = 250;
/// The origin falls only after this time. The estimates of the clocks are too low just after a suspend.
const MIN_DURATION: Duration = Duration::from_secs(10);

/// The downtime of the latest term that this server has led.
#[derive(Default)]
pub(crate) struct DowntimeClock {
    anchor: Mutex<Option<Anchor>>,
}

/// The clock at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Downtime {
    pub(crate) clock: KeyClock,
    /// False while the outage before the term has yet to be measured. The key time may then jump.
    pub(crate) is_settled: bool,
}

struct Anchor {
    term: u64,
    /// The clock at the time when [`Times::stopped`] was `stopped`.
    clock: KeyClock,
    stopped: Millis,
    /// Since when the term waits for a quorum's clocks.
    unsettled_since: Option<Instant>,
    /// Since when the origin has been too high.
    too_high_since: Option<Instant>,
}

impl DowntimeClock {
    /// Starts the clock of `term`, unless it runs. `logged` must be from a state that has all entries of earlier
    /// terms. Returns whether it has started.
    pub(crate) fn begin(&self, term: u64, logged: KeyClock, times: Times) -> bool {
        let mut anchor = self.anchor.lock();
        let is_new = anchor.as_ref().is_none_or(|anchor| anchor.term < term);
        if is_new {
            let unsettled_since = logged.origin.is_some().then(Instant::now);
            *anchor = Some(Anchor {
                term,
                clock: logged,
                stopped: times.stopped,
                unsettled_since,
                too_high_since: None,
            });
        }
        is_new
    }

    /// Reads the clock, if it has begun in `term`.
    pub(crate) fn now(&self, term: u64, times: Times) -> Option<Downtime> {
        let mut anchor = self.anchor.lock();
        let anchor = anchor.as_mut().filter(|anchor| anchor.term == term)?;
        if anchor.unsettled_since.take_if(|since| since.elapsed() >= VERDICT_WAIT).is_some() {
            // The outage stays uncounted. The old origin would add it to the next one, also for new keys.
            anchor.clock.origin = None;
        }
        let clock = KeyClock { downtime: anchor.downtime(times), ..anchor.clock };
        Some(Downtime { clock, is_settled: anchor.unsettled_since.is_none() })
    }

    /// Measures the outage before `term` if that is still open, and keeps the origin current.
    pub(crate) fn compare(&self, term: u64, times: Times, clocks: &Clocks) {
        let mut anchor = self.anchor.lock();
        let Some(anchor) = anchor.as_mut().filter(|anchor| anchor.term == term) else { return };
        let Some((least, most)) = clocks.lower_bound().zip(clocks.upper_bound()) else { return };
        if anchor.unsettled_since.take().is_some()
            && let Some(origin) = anchor.clock.origin
        {
            anchor.clock.downtime +=
                least.saturating_sub_signed(origin).saturating_sub(anchor.key_time(times));
            if most > least + SAME_TIME {
                tracing::warn!(
                    differ_ms = most - least,
                    hint = "check NTP",
                    "wall clocks disagree, so the TTLs of keys may count only a part of the outage"
                );
            }
        }
        let wanted = most.wrapping_sub(anchor.key_time(times)).cast_signed().saturating_add(MARGIN);
        let excess = anchor.clock.origin.map_or(i64::MIN, |origin| origin.saturating_sub(wanted));
        let is_too_high = excess > MIN_LEAD.cast_signed();
        anchor.too_high_since = is_too_high.then(|| anchor.too_high_since.unwrap_or_else(Instant::now));
        if excess < -MARGIN / 2 || anchor.too_high_since.is_some_and(|since| since.elapsed() >= MIN_DURATION)
        {
            anchor.clock.origin = Some(wanted);
        }
    }

    /// Whether `term` waits for the measure of its outage.
    pub(crate) fn is_unsettled(&self, term: u64) -> bool {
        self.anchor
            .lock()
            .as_ref()
            .is_some_and(|anchor| anchor.term == term && anchor.unsettled_since.is_some())
    }
}

impl Anchor {
    fn downtime(&self, times: Times) -> Millis {
        self.clock.downtime + times.stopped.saturating_sub(self.stopped)
    }

    fn key_time(&self, times: Times) -> Millis {
        times.uptime + self.downtime(times)
    }
}
