//! The time and the uptime that this server logs as the primary.

use std::sync::Arc;
use std::time::Duration;

use quorate_machine::Reader;
use quorate_machine::versions::VERSION_3;
use quorate_service::Millis;

use crate::clock::{Clock, LoggedClock};
use crate::node::options::Timing;
use crate::node::peers::reports::Reports;
use crate::uptime::UptimeClock;

/// The clocks that an entry carries.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stamp {
    pub(crate) time: Millis,
    /// `None` before cluster version 3, because older builds cannot read such an entry.
    pub(crate) uptime: Option<Millis>,
}

/// The part that reads the clocks and determines what is logged.
pub(crate) struct LeaderClock {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) logged: LoggedClock,
    pub(crate) uptime: UptimeClock,
    reports: Arc<Reports>,
}

impl LeaderClock {
    pub(crate) fn new(timing: Timing, clock: Arc<dyn Clock>, reports: Arc<Reports>) -> Self {
        let uptime = UptimeClock::new(timing.election.1);
        Self { clock, logged: LoggedClock::default(), uptime, reports }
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
        let (time, last) = (self.now(term, machine.time()), machine.time());
        assert!(time >= last, "the logged time goes back from {last} to {time}");
        Stamp { time, uptime: logged_uptime(machine).map(|logged| self.uptime.now(term, logged)) }
    }

    /// Like [`Self::stamp`], but `None` while an entry must wait. A jump of the logged time would end the delays
    /// and lifetimes that the entry begins. An entry that `only_renews` goes by the uptime, and must not wait.
    pub(crate) fn settled_stamp(
        &self,
        term: u64,
        machine: &Reader<'_>,
        only_renews: impl FnOnce() -> bool,
    ) -> Option<Stamp> {
        let stamp = self.stamp(term, machine);
        (!self.logged.may_jump_soon(self.wall()) || only_renews()).then_some(stamp)
    }

    /// Keeps the uptime running: see [`UptimeClock::confirm`]. `machine` must have applied an entry of
    /// `term`.
    pub(crate) fn confirm(&self, term: u64, machine: &Reader<'_>, silence: Duration) {
        if let Some(logged) = logged_uptime(machine) {
            self.uptime.confirm(term, logged, silence);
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
