//! On the primary: compares the logged time with the wall clocks of the voters.
//!
//! One wall clock proves nothing. If it is far ahead, it may be wrong, or the whole cluster was stopped for
//! that long. If it is behind, it may be wrong, or an earlier primary's was. So a majority decides.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_machine::SystemCommand;
use quorate_machine::delta::{Command, SYSTEM_SERVICE};
use quorate_machine::versions::{VERSION_3, VERSION_5};
use quorate_service::{Millis, codec};
use quorate_storage::state_machine::State;
use tokio::time::Instant;

use crate::clock::{MIN_LEAD, SAME_TIME};
use crate::message::{Reply, Request};
use crate::node::requests::leader_clock::LeaderClock;
use crate::node::requests::proposer::Proposer;
use crate::node::shared::core::{Core, POLL};
use crate::node::shared::lanes::{ASK, Lanes};

/// The pause between two comparisons while the clocks disagree.
const PAUSE: Duration = Duration::from_secs(1);
/// The logged time follows clocks that are ahead only after this time, because it cannot go back.
const LASTING: Duration = Duration::from_secs(10);

pub(crate) struct WallClocks {
    pub(crate) core: Arc<Core>,
    pub(crate) lanes: Arc<Lanes>,
    pub(crate) state: State,
    pub(crate) clock: Arc<LeaderClock>,
    pub(crate) proposer: Arc<Proposer>,
}

impl WallClocks {
    /// Compares the clocks in each term until they agree, and again if this server's differs.
    pub(crate) async fn watch(self) {
        let mut agreed_in = None;
        let mut behind_since = None;
        loop {
            self.core.pace(POLL).await;
            let current = |term| Some((term, self.clock.logged.current(term)?.0));
            let Some((term, logged)) = self.core.leading_term().and_then(current) else {
                behind_since = None;
                continue;
            };
            if agreed_in != Some(term) || logged.abs_diff(self.clock.wall()) >= MIN_LEAD {
                let do_agree = self.compare(term, logged, &mut behind_since).await;
                let is_recorded = self.record_slew(term).await;
                agreed_in = (do_agree && is_recorded).then_some(term);
                if agreed_in.is_none() {
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    /// Returns whether all answers agree with the logged time, which was `logged` before the questions.
    async fn compare(&self, term: u64, logged: Millis, behind_since: &mut Option<Instant>) -> bool {
        let majority = self.core.voters().len() / 2 + 1;
        let mut walls = self.ask_voters().await;
        walls.sort_unstable();
        let own = self.clock.wall();
        if walls.iter().filter(|wall| wall.abs_diff(own) <= SAME_TIME).count() >= majority {
            self.clock.logged.trust_wall_clock(&*self.clock.clock, term);
        }
        let Some((now, _)) = self.clock.logged.current(term) else { return false };
        match agreed_time(&walls, majority).filter(|wall| *wall >= now + MIN_LEAD) {
            None => *behind_since = None,
            Some(wall) if behind_since.get_or_insert_with(Instant::now).elapsed() >= LASTING => {
                self.catch_up(term, wall);
            }
            Some(_) => {}
        }
        let Some(&wall) = walls.get(majority - 1) else { return false };
        self.clock.logged.note_compared(term);
        self.clock.logged.steer(term, logged, wall);
        // A voter that is down may later give a wrong clock its majority.
        let agrees = |wall: &Millis| logged < wall + MIN_LEAD && *wall < now + MIN_LEAD;
        self.clock.ahead().is_none() && walls.iter().all(agrees)
    }

    fn catch_up(&self, term: u64, wall: Millis) {
        // Before that version, leases go by the logged time, so a jump would end them early.
        if matches!(self.state.read(|reader| reader.versions().cluster >= VERSION_3), Ok(true)) {
            self.clock.logged.catch_up(term, wall);
        }
    }

    async fn ask_voters(&self) -> Vec<Millis> {
        let asked = self.core.voters().into_iter().map(|id| async move {
            if id == self.core.id {
                return Some(self.clock.wall());
            }
            match self.lanes.to(id, &self.core.member(id)?).call(&Request::Clock, ASK).await {
                Ok(Reply::Clock(wall)) => Some(wall),
                _ => None,
            }
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Logs the slew if the state has another one, so that commands can derive the wall-clock time.
    /// Returns false if that must be repeated.
    async fn record_slew(&self, term: u64) -> bool {
        let Some((logged, slew)) = self.clock.logged.current(term) else { return false };
        let is_due = self.state.read(|reader| {
            reader.versions().cluster >= VERSION_5
                && reader.slew().lead(logged).abs_diff(slew.lead(logged)) >= MIN_LEAD / 2
        });
        let command = Command::sessionless(SYSTEM_SERVICE, codec::encode(&SystemCommand::Slew(slew)));
        !matches!(is_due, Ok(true)) || self.proposer.log_alone(command).await.is_ok()
    }
}

/// The latest time that a majority of the sorted `walls` has reached, and on which it agrees.
fn agreed_time(walls: &[Millis], majority: usize) -> Option<Millis> {
    let agreeing = walls.windows(majority).rfind(|group| group[majority - 1] - group[0] <= SAME_TIME);
    agreeing.map(|group| group[0])
}
