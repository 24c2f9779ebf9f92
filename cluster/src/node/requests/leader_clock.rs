//! The time that this server logs as the primary.
//!
//! A wall clock that is far ahead of the logged time may be wrong. But after the whole cluster was
//! stopped for a long time, the logged time is old and the wall clocks are right. So the primary
//! compares its wall clock with those of the other voters.

use std::sync::Arc;

use futures_util::future::join_all;
use quorate_service::Millis;

use crate::clock::{Clock, LoggedClock, SAME_TIME};
use crate::message::{Reply, Request};
use crate::node::shared::core::Core;
use crate::node::shared::lanes::{ASK, Lanes};

/// The part that reads the wall clocks and determines the logged time.
pub(crate) struct LeaderClock {
    core: Arc<Core>,
    lanes: Arc<Lanes>,
    clock: Arc<dyn Clock>,
    logged: LoggedClock,
}

impl LeaderClock {
    pub(crate) fn new(core: Arc<Core>, lanes: Arc<Lanes>, clock: Arc<dyn Clock>) -> Self {
        Self { core, lanes, clock, logged: LoggedClock::default() }
    }

    /// Reads this server's wall clock.
    pub(crate) fn wall(&self) -> Millis {
        self.clock.wall()
    }

    /// Returns the time to log now, as the primary of `term`. `last` is the last logged time.
    pub(crate) fn now(&self, term: u64, last: Millis) -> Millis {
        self.logged.now(&*self.clock, term, last)
    }

    /// Returns how far ahead the wall clock was when it was ignored, in milliseconds; `None` if it
    /// is in use.
    pub(crate) fn ahead(&self) -> Option<Millis> {
        self.logged.ahead()
    }

    /// Compares this server's wall clock with those of the other voters, and uses it again if a
    /// majority agrees. Called on the primary of `term` while its wall clock is ignored.
    pub(crate) async fn compare(&self, term: u64) {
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
