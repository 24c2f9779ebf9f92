//! On the primary: corrects the logged time by what the voters' wall [`Clocks`] prove.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_machine::SystemCommand;
use quorate_machine::delta::{Command, SYSTEM_SERVICE};
use quorate_policy::health::{Clocks, MIN_LEAD};
use quorate_service::{Millis, codec};
use quorate_storage::state_machine::State;
use tokio::time::Instant;

use crate::node::peers::reports::Reports;
use crate::node::requests::leader_clock::LeaderClock;
use crate::node::requests::proposer::Proposer;
use crate::node::shared::core::{Core, POLL};

/// The pause between two comparisons while the clocks disagree.
const PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct WallClocks {
    pub(crate) core: Arc<Core>,
    pub(crate) reports: Arc<Reports>,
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
        let clocks = self.ask_voters().await;
        self.clock.measure_downtime(term, &clocks);
        if let Some(reached) = clocks.lower_bound() {
            self.clock.logged.verify(term, self.clock.wall(), reached);
        }
        let Some((now, _)) = self.clock.logged.current(term) else { return false };
        *behind_since = clocks.ahead_of(now).map(|_| behind_since.unwrap_or_else(Instant::now));
        let jump = clocks.jump(now, behind_since.map_or(Duration::ZERO, |since| since.elapsed()));
        if let Some(wall) = jump {
            self.clock.logged.catch_up(term, wall);
        }
        let Some(wall) = clocks.upper_bound() else { return false };
        if behind_since.is_some() && jump.is_none() {
            self.clock.logged.prolong_doubt(term);
        } else {
            self.clock.logged.note_compared(term, self.clock.wall());
        }
        self.clock.logged.steer(term, logged, wall);
        // A voter that is down may later give a wrong clock its majority.
        let agrees = |wall: &Millis| logged < wall + MIN_LEAD && *wall < now + MIN_LEAD;
        self.clock.ahead().is_none() && clocks.walls.values().all(agrees)
    }

    /// Earlier reports would not show a suspend that has stopped the monotonic clock.
    async fn ask_voters(&self) -> Clocks {
        let quorum = self.core.quorum();
        let asked = quorum.voters().into_iter().map(async |&id| {
            let report =
                if id == self.core.id { self.reports.own() } else { self.reports.fetch(id).await?.report };
            Some((id, report.wall_ms?))
        });
        let walls = join_all(asked).await.into_iter().flatten().collect();
        Clocks { quorum, walls }
    }

    /// Logs the slew if the state has another one, so that commands can derive the wall-clock time.
    /// Returns false if that must be repeated.
    async fn record_slew(&self, term: u64) -> bool {
        let Some((logged, slew)) = self.clock.logged.current(term) else { return false };
        let is_due = self.state.read(|reader| {
            reader.versions().are_served()
                && reader.slew().lead(logged).abs_diff(slew.lead(logged)) >= MIN_LEAD / 2
        });
        let command = Command::sessionless(SYSTEM_SERVICE, codec::encode(&SystemCommand::Slew(slew)));
        !matches!(is_due, Ok(true)) || self.proposer.log_alone(command).await.is_ok()
    }
}
