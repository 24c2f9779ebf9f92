//! The time and the uptime that this server logs as the primary.

use std::sync::Arc;
use std::time::Duration;

use quorate_machine::versions::{VERSION_3, VERSION_7};
use quorate_machine::{KeyClock, Reader};
use quorate_policy::health::{Clocks, MIN_LEAD, SAME_TIME};
use quorate_service::Millis;

use crate::clock::{Clock, LoggedClock};
use crate::downtime::{Downtime, DowntimeClock};
use crate::node::peers::reports::Reports;
use crate::timing::Timing;
use crate::uptime::{Times, UptimeClock};

/// The clocks that an entry carries.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stamp {
    pub(crate) time: Millis,
    /// `None` before cluster version 3, in which the uptime is the logged time.
    pub(crate) uptime: Option<Millis>,
    /// `None` before cluster version 7.
    pub(crate) key_clock: Option<KeyClock>,
}

/// The part that reads the clocks and determines what is logged.
pub(crate) struct LeaderClock {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) logged: LoggedClock,
    pub(crate) uptime: UptimeClock,
    downtime: DowntimeClock,
    reports: Arc<Reports>,
}

impl LeaderClock {
    pub(crate) fn new(timing: Timing, clock: Arc<dyn Clock>, reports: Arc<Reports>) -> Self {
        let uptime = UptimeClock::new(timing.election.1);
        Self { clock, logged: LoggedClock::default(), uptime, downtime: DowntimeClock::default(), reports }
    }

    /// Reads this server's wall clock.
    pub(crate) fn wall(&self) -> Millis {
        self.clock.wall()
    }

    /// Returns the time to log now, as the primary of `term`. `last` is the last logged time.
    pub(crate) fn now(&self, term: u64, last: Millis) -> Millis {
        self.logged.now(&*self.clock, term, last, || self.reports.clocks().lower_bound())
    }

    /// Returns the clocks to log now, as the primary of `term`. `machine` must have applied an entry of
    /// that term.
    pub(crate) fn stamp(&self, term: u64, machine: &Reader<'_>) -> Stamp {
        // Before cluster version 3, a jump would end the sessions and leases.
        if logged_uptime(machine).is_some() {
            self.logged.include_suspends(&*self.clock, term);
        }
        let last = machine.time();
        let mut time = self.now(term, last);
        assert!(time >= last, "the logged time goes back from {last} to {time}");
        let Some(logged) = logged_uptime(machine) else {
            return Stamp { time, uptime: None, key_clock: None };
        };
        let times = self.with_suspends(self.uptime.times(term, logged));
        if machine.versions().cluster >= VERSION_7 && self.downtime.begin(term, machine.key_clock(), times) {
            self.estimate_downtime(term);
            time = self.now(term, last);
        }
        let key_clock = self.downtime.now(term, times).map(|downtime| downtime.clock);
        Stamp { time, uptime: Some(times.uptime), key_clock }
    }

    /// The current downtime, if a [stamp](Self::stamp) of `term` has had one.
    pub(crate) fn downtime(&self, term: u64) -> Option<Downtime> {
        self.downtime.now(term, self.with_suspends(self.uptime.times_in(term)?))
    }

    /// Corrects the clock of the keys by the voters' last reports.
    pub(crate) fn estimate_downtime(&self, term: u64) {
        let clocks = self.reports.clocks();
        // The estimates miss a suspend, so the voters must be asked if this server's clock is far ahead of them.
        let may_be_stale = clocks.lower_bound().is_some_and(|reached| self.wall() >= reached + SAME_TIME);
        // If the clocks disagree, a voter that has not reported yet may decide between them.
        let bounds = clocks.lower_bound().zip(clocks.upper_bound());
        let is_undecided = bounds.is_some_and(|(least, most)| most >= least + SAME_TIME);
        if !((may_be_stale || is_undecided) && self.downtime.is_unsettled(term)) {
            self.measure_downtime(term, &clocks);
        }
    }

    /// Corrects the clock of the keys by what the voters' `clocks` show now.
    pub(crate) fn measure_downtime(&self, term: u64, clocks: &Clocks) {
        let Some(times) = self.uptime.times_in(term) else { return };
        // The logged time must count the outage too, or a deadline in Unix time would get a TTL that includes it.
        if self.downtime.is_unsettled(term)
            && let Some((reached, (logged, _))) = clocks.lower_bound().zip(self.logged.current(term))
            && reached >= logged + MIN_LEAD
        {
            self.logged.catch_up(term, reached);
        }
        self.downtime.compare(term, self.with_suspends(times), clocks);
    }

    /// The monotonic clock stops during a suspend, which is an outage too.
    fn with_suspends(&self, times: Times) -> Times {
        Times { stopped: times.stopped + self.clock.suspended().as_millis() as Millis, ..times }
    }

    /// Like [`Self::stamp`], but `None` while an entry must wait. A jump of a clock would end the delays
    /// and lifetimes that the entry begins. An entry that `only_renews` goes by the uptime, and must not wait.
    pub(crate) fn settled_stamp(
        &self,
        term: u64,
        machine: &Reader<'_>,
        only_renews: impl FnOnce() -> bool,
    ) -> Option<Stamp> {
        let stamp = self.stamp(term, machine);
        let may_jump = self.logged.may_jump_soon(self.wall()) || self.downtime.is_unsettled(term);
        (!may_jump || only_renews()).then_some(stamp)
    }

    /// Keeps the uptime running: see [`UptimeClock::confirm`]. `machine` must have applied an entry of
    /// `term`.
    pub(crate) fn confirm(&self, term: u64, machine: &Reader<'_>, silence: Duration) {
        // While an old cluster waits for `finalize`, no client can renew a lease.
        if machine.versions().are_served() {
            self.uptime.confirm(term, machine.uptime(), silence);
        }
    }

    /// See [`LoggedClock::ahead`].
    pub(crate) fn ahead(&self) -> Option<Millis> {
        self.logged.ahead()
    }
}

/// The logged uptime, once it is a clock of its own.
fn logged_uptime(machine: &Reader<'_>) -> Option<Millis> {
    (machine.versions().cluster >= VERSION_3).then(|| machine.uptime())
}
