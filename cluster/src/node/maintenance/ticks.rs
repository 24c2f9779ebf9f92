//! The primary keeps its uptime running, and logs ticks.
//!
//! A tick only brings the primary's clocks into the log. It names nothing that expires: `apply`
//! decides that. So a tick of a replaced primary, or one that is late, does no harm.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_machine::delta::{Command, SYSTEM_SERVICE};
use quorate_machine::{KeyClock, Reader, SystemCommand};
use quorate_service::tables::Damage;
use quorate_service::{Millis, codec};
use quorate_storage::raft_types::term_of;
use quorate_storage::state_machine::State;
use tokio::time::Instant;

use crate::node::requests::admission::Admission;
use crate::node::requests::capacity::Capacity;
use crate::node::requests::leader_clock::{LeaderClock, Stamp};
use crate::node::requests::mode::Mode;
use crate::node::requests::proposer::Proposer;
use crate::node::shared::core::Core;
use crate::node::shared::lifecycle::Lifecycle;

/// Interval at which a primary checks whether a tick is due.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// Maximum time between two logged times, in milliseconds. A wall clock that is far ahead of the
/// logged time would not be trusted.
const LOG_TIME: Millis = 600_000;
/// A failover loses the uptime that was not logged. So while there is a deadline, a tick is due after
/// this many milliseconds. A failover can add up to three [`TICK`]s, and the sum must stay below 1 s.
const LOG_UPTIME: Millis = 600;
/// If the next deadline is far away, a tick is due after this fraction of the time until then.
const LOG_UPTIME_FRACTION: Millis = 160;
/// When a key has expired this many milliseconds ago, the removal no longer yields to clients.
const MAX_BACKLOG: Millis = 120_000;
/// Beyond that, one more tick is in flight for each such span. Clients can add keys faster than single ticks
/// remove them.
const BACKLOG_STEP: Millis = 2_000;
const MAX_TICKS_IN_FLIGHT: u64 = 64;

/// The part that advances the logged clocks.
#[derive(Clone)]
pub(crate) struct Ticker {
    pub(crate) core: Arc<Core>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) state: State,
    pub(crate) clock: Arc<LeaderClock>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) capacity: Arc<Capacity>,
    pub(crate) mode: Arc<Mode>,
    pub(crate) proposer: Arc<Proposer>,
}

impl Ticker {
    /// Keeps the uptime running while this server leads and could commit a renewal.
    pub(crate) async fn count_uptime(self) {
        let interval = TICK.min(self.core.timing.election.1 / 3);
        loop {
            let term = self.core.elected_after(0).await;
            // The clock starts without a pause, which would prolong all deadlines.
            if self.proposer.caught_up_with(term).await.is_ok()
                && self.has_caught_up(term)
                && self.lifecycle.check_readable().is_ok()
            {
                let silence = self.silence().unwrap_or(Duration::MAX);
                if let Err(e) = self.state.read(|machine| self.clock.confirm(term, machine, silence)) {
                    return self.lifecycle.fail(e);
                }
            }
            self.core.pace(interval).await;
        }
    }

    /// Returns the time since a majority, and a server that serves clients, last answered. It is `None`
    /// if this primary would not log a renewal now.
    fn silence(&self) -> Option<Duration> {
        if !self.admission.is_open() || self.admission.check_writes().is_err() {
            return None;
        }
        Some(self.mode.serving_silence()?.max(self.core.quorum_age()))
    }

    /// Whether the last applied entry is of `term`. The state then has the clocks of all earlier terms.
    fn has_caught_up(&self, term: u64) -> bool {
        self.state.applied().borrow().log_id.is_some_and(|id| term_of(&id) == term)
    }

    /// Logs ticks whenever this server leads.
    pub(crate) async fn log_ticks(self) {
        loop {
            let term = self.core.elected_after(0).await;
            if let Err(cause) = self.lead(term).await {
                return self.lifecycle.fail(cause);
            }
        }
    }

    /// Logs the ticks of `term`. Fails if the state cannot be read.
    async fn lead(&self, term: u64) -> io::Result<()> {
        let elected = Instant::now();
        let inherits_deadline = self.read(Schedule::read)?.uptime_deadline.is_some();
        loop {
            self.core.pace(TICK).await;
            if !self.core.is_leader() || self.core.term() != term {
                return Ok(());
            }
            if !self.has_caught_up(term) {
                continue;
            }
            self.clock.estimate_downtime(term);
            let (schedule, now) =
                self.read(|machine| Ok((Schedule::read(machine)?, self.clock.stamp(term, machine))))?;
            // While the uptime stands still, this primary cannot log, or has no room for it.
            let logs_outage =
                self.clock.uptime.if_running(term).is_some() && schedule.must_log_key_clock(now);
            if logs_outage || schedule.is_due(now, inherits_deadline.then(|| elected.elapsed())) {
                self.work_off().await?;
            }
        }
    }

    /// Logs ticks until they have done all that is due. Expired keys are invisible already, so while clients
    /// write, their removal gets only a sixth of the time, unless the memory is full.
    async fn work_off(&self) -> io::Result<()> {
        let revision = || self.state.applied().borrow().revision;
        let mut expected = revision() + 1;
        loop {
            let begun = Instant::now();
            let count = ticks_in_flight(self.read(|machine| machine.expiry_backlog())?);
            let applied = join_all((0..count).map(|_| self.tick())).await;
            if applied.contains(&false) || !self.must_continue()? {
                return Ok(());
            }
            let has_clients = std::mem::replace(&mut expected, revision() + 1) < revision();
            if has_clients
                && self.read(|machine| machine.expiry_backlog())?.is_some_and(|age| age < MAX_BACKLOG)
                && !self.capacity.is_full()
            {
                // No longer than a tick may be late in any case.
                tokio::time::sleep((5 * begun.elapsed()).min(TICK)).await;
            }
        }
    }

    /// Logs a tick, in an entry that does not wait in the queue of commands. Returns whether it was
    /// applied.
    async fn tick(&self) -> bool {
        let tick = Command::sessionless(SYSTEM_SERVICE, codec::encode(&SystemCommand::Tick));
        let logged = self.proposer.log_alone(tick).await;
        logged.inspect_err(|error| tracing::debug!(%error, "tick not logged")).is_ok()
    }

    /// Whether the last tick has left work, and the next one follows at once.
    fn must_continue(&self) -> io::Result<bool> {
        // Ticks can remove rows faster than a flush writes that, and the primary would then have to
        // reject the writes of clients.
        if self.state.dirty_bytes().is_ok_and(|dirty| dirty >= 2 * self.state.dirty_limits().flush) {
            return Ok(false);
        }
        self.read(|machine| Ok(machine.ticks_make_progress() && Schedule::read(machine)?.has_work_left()))
    }

    fn read<R>(&self, read: impl FnOnce(&Reader<'_>) -> Result<R, Damage>) -> io::Result<R> {
        self.state.read(read)?.map_err(io::Error::other)
    }
}

/// `backlog` is the time since the oldest key that still has a row has expired.
fn ticks_in_flight(backlog: Option<Millis>) -> u64 {
    let overdue = backlog.map_or(0, |age| age.saturating_sub(MAX_BACKLOG));
    MAX_TICKS_IN_FLIGHT.min(1 + overdue / BACKLOG_STEP)
}

/// The logged clocks, and the next deadline on each.
#[derive(Debug, Clone, Copy)]
struct Schedule {
    time: Millis,
    deadline: Option<Millis>,
    uptime: Millis,
    uptime_deadline: Option<Millis>,
    key_clock: KeyClock,
}

impl Schedule {
    fn read(machine: &Reader<'_>) -> Result<Self, Damage> {
        Ok(Self {
            time: machine.time(),
            deadline: machine.next_deadline()?,
            uptime: machine.uptime(),
            uptime_deadline: machine.next_uptime_deadline()?,
            key_clock: machine.key_clock(),
        })
    }

    /// Whether a tick is due when the primary's clocks show `now`. `led_for` is the age of the term, if
    /// it began with a deadline on the uptime.
    fn is_due(&self, now: Stamp, led_for: Option<Duration>) -> bool {
        // Before cluster version 3, the uptime is the logged time.
        self.has_deadline_by(now.time, now.uptime.unwrap_or(now.time))
            || (self.time > 0 && now.time >= self.time + LOG_TIME)
            || now.uptime.is_some_and(|uptime| self.must_log(uptime, led_for))
    }

    /// Whether an outage may have ended a key, or the next primary would measure one from a wrong origin.
    fn must_log_key_clock(&self, now: Stamp) -> bool {
        let (Some(deadline), Some(uptime), Some(clock)) = (self.uptime_deadline, now.uptime, now.key_clock)
        else {
            return false;
        };
        let outage = clock.downtime.saturating_sub(self.key_clock.downtime);
        clock.origin != self.key_clock.origin || (outage > 0 && deadline <= uptime + outage)
    }

    fn has_work_left(&self) -> bool {
        self.has_deadline_by(self.time, self.uptime)
    }

    fn has_deadline_by(&self, time: Millis, uptime: Millis) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= time)
            || self.uptime_deadline.is_some_and(|deadline| deadline <= uptime)
    }

    /// Whether a failover would prolong the next deadline too much, unless `uptime` is logged.
    fn must_log(&self, uptime: Millis, led_for: Option<Duration>) -> bool {
        let Some(deadline) = self.uptime_deadline else { return false };
        let usual = LOG_UPTIME.max(deadline.saturating_sub(self.uptime) / LOG_UPTIME_FRACTION);
        // A new primary logs at least half of its time. Otherwise, a series of short terms would keep
        // every lease alive.
        let interval = led_for.map_or(usual, |time| usual.min(time.as_millis() as Millis / 2));
        uptime > self.uptime && uptime - self.uptime >= interval
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME: Millis = 1_000_000_000;
    const IDLE: Schedule = Schedule {
        time: TIME,
        deadline: None,
        uptime: 0,
        uptime_deadline: None,
        key_clock: KeyClock { downtime: 0, origin: None },
    };

    /// Returns when the ticks of an idle primary are due, in the first `end` milliseconds of its term.
    fn ticks(mut schedule: Schedule, is_inherited: bool, end: Millis) -> Vec<Millis> {
        let is_due = |ms: &Millis| {
            let now = Stamp { time: TIME + ms, uptime: Some(*ms), key_clock: None };
            let is_due = schedule.is_due(now, is_inherited.then(|| Duration::from_millis(*ms)));
            if is_due {
                (schedule.time, schedule.uptime) = (now.time, *ms);
            }
            is_due
        };
        (0..=end).step_by(TICK.as_millis() as usize).filter(is_due).collect()
    }

    #[test]
    fn without_a_deadline_only_the_time_is_logged() {
        assert_eq!(ticks(IDLE, true, 2 * LOG_TIME), [LOG_TIME, 2 * LOG_TIME]);
    }

    #[test]
    fn a_failover_loses_at_most_a_second_or_one_percent() {
        for ttl in [1_000, 60_000, 100_000, 150_000, 3_600_000, 86_400_000] {
            let first = ticks(Schedule { uptime_deadline: Some(ttl), ..IDLE }, false, LOG_TIME)[0];
            // The next primary starts its clock, and finds the deadline, within one interval each.
            let lost = first + 2 * TICK.as_millis() as Millis;
            assert!(lost < (ttl / 100).max(1_000), "{lost} ms of {ttl}");
            assert!(first >= (ttl / 200).max(500), "a needless tick after {first} ms of {ttl}");
        }
    }

    #[test]
    fn the_removal_speeds_up_while_the_backlog_grows_beyond_its_limit() {
        let backlogs = [None, Some(MAX_BACKLOG), Some(MAX_BACKLOG + 20_000), Some(Millis::MAX)];
        assert_eq!(backlogs.map(ticks_in_flight), [1, 1, 11, MAX_TICKS_IN_FLIGHT]);
    }

    #[test]
    fn a_new_primary_ticks_early() {
        let schedule = Schedule { uptime_deadline: Some(60_000), ..IDLE };
        assert_eq!(ticks(schedule, true, 2_000), [100, 200, 400, 800, 1_400, 2_000]);
    }

    #[test]
    fn before_version_3_the_logged_time_decides() {
        let schedule = Schedule { uptime: TIME, uptime_deadline: Some(TIME + 5_000), ..IDLE };
        let is_due =
            |ms| schedule.is_due(Stamp { time: TIME + ms, uptime: None, key_clock: None }, Some(TICK));
        assert!(!is_due(4_999) && is_due(5_000));
    }
}
