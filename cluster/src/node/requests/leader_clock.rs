//! The time and the uptime that this server logs as the primary.
//!
//! A wall clock that is far ahead of the logged time may be wrong. But after the whole cluster was
//! stopped for a long time, the logged time is old and the wall clocks are right. So the primary
//! compares its wall clock with those of the other voters.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_machine::Reader;
use quorate_machine::versions::VERSION_3;
use quorate_service::Millis;

use crate::clock::{Clock, LoggedClock, SAME_TIME};
use crate::message::{Reply, Request};
use crate::node::shared::core::{Core, POLL};
use crate::node::shared::lanes::{ASK, Lanes};
use crate::uptime::UptimeClock;

/// Interval at which a primary whose wall clock is ignored compares it with the others.
const COMPARE: Duration = Duration::from_secs(1);

/// The clocks that an entry carries.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stamp {
    pub(crate) time: Millis,
    /// `None` before cluster version 3, because older builds cannot read such an entry.
    pub(crate) uptime: Option<Millis>,
}

/// The part that reads the clocks and determines what is logged.
pub(crate) struct LeaderClock {
    core: Arc<Core>,
    lanes: Arc<Lanes>,
    pub(crate) clock: Arc<dyn Clock>,
    logged: LoggedClock,
    pub(crate) uptime: UptimeClock,
}

impl LeaderClock {
    pub(crate) fn new(core: Arc<Core>, lanes: Arc<Lanes>, clock: Arc<dyn Clock>) -> Self {
        let uptime = UptimeClock::new(core.timing.election.1);
        Self { core, lanes, clock, logged: LoggedClock::default(), uptime }
    }

    /// Reads this server's wall clock.
    pub(crate) fn wall(&self) -> Millis {
        self.clock.wall()
    }

    /// Returns the time to log now, as the primary of `term`. `last` is the last logged time.
    pub(crate) fn now(&self, term: u64, last: Millis) -> Millis {
        self.logged.now(&*self.clock, term, last)
    }

    /// Returns the clocks to log now, as the primary of `term`. `machine` must have applied an entry of
    /// that term.
    pub(crate) fn stamp(&self, term: u64, machine: &Reader<'_>) -> Stamp {
        let (time, last) = (self.now(term, machine.time()), machine.time());
        assert!(time >= last, "the logged time goes back from {last} to {time}");
        Stamp { time, uptime: logged_uptime(machine).map(|logged| self.uptime.now(term, logged)) }
    }

    /// Keeps the uptime running: see [`UptimeClock::confirm`]. `machine` must have applied an entry of
    /// `term`.
    pub(crate) fn confirm(&self, term: u64, machine: &Reader<'_>, silence: Duration) {
        if let Some(logged) = logged_uptime(machine) {
            self.uptime.confirm(term, logged, silence);
        }
    }

    /// Returns how far ahead the wall clock was when it was ignored, in milliseconds; `None` if it
    /// is in use.
    pub(crate) fn ahead(&self) -> Option<Millis> {
        self.logged.ahead()
    }

    /// Compares this server's wall clock with those of the other voters, and uses it again if a
    /// majority agrees. Called on the primary of `term` while its wall clock is ignored.
    async fn compare(&self, term: u64) {
        let (own, voters) = (self.core.id, self.core.voters());
        let others = self.core.members().into_iter().filter(|(id, _)| *id != own && voters.contains(id));
        let asked = others.map(|(id, info)| async move {
            match self.lanes.to(id, &info).call(&Request::Clock, ASK).await {
                Ok(Reply::Clock(wall)) => Some(wall),
                _ => None,
            }
        });
        let answers = join_all(asked).await;
        let wall = self.clock.wall();
        let agree = |theirs: &u64| theirs.abs_diff(wall) <= SAME_TIME;
        let agreeing = answers.into_iter().flatten().filter(agree).count();
        let own = usize::from(voters.contains(&own));
        if agreeing + own > voters.len() / 2 {
            self.logged.trust_wall_clock(&*self.clock, term);
        }
    }
}

/// The logged uptime, once it is a clock of its own.
fn logged_uptime(machine: &Reader<'_>) -> Option<Millis> {
    (machine.versions().cluster >= VERSION_3).then(|| machine.uptime())
}

/// On the primary: compares the wall clocks while its own is ignored.
pub(crate) async fn watch(clock: Arc<LeaderClock>) {
    loop {
        clock.core.pace(POLL).await;
        if clock.core.is_leader() && clock.ahead().is_some() {
            clock.compare(clock.core.term()).await;
            tokio::time::sleep(COMPARE).await;
        }
    }
}
