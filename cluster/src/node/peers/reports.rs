//! Holds this server's health report, and fetches those of the other voters.
//!
//! The requests use the connections for votes and heartbeats, and so keep those open: a new one with TLS takes
//! three round trips. Everything here keeps the rules of [`standby`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_policy::health::{Clocks, HealthReport, MIN_LEAD};
use quorate_service::Millis;
use quorate_standby as standby;
use quorate_storage::raft_types::NodeId;
use tokio::time::Instant;

use crate::clock::Clock;
use crate::contacts::SHORT_PATIENCE;
use crate::error::{Code, NodeError};
use crate::message::{Reply, Request};
use crate::node::shared::core::Core;
use crate::node::shared::lanes::Lanes;

/// For how many milliseconds a report says what its sender's wall clock shows. A failover takes far less.
const MAX_CLOCK_AGE: Millis = 10_000;

/// The last report of another voter.
#[derive(Debug, Clone)]
pub(crate) struct Fetched {
    pub(crate) report: HealthReport,
    pub(crate) asked: Instant,
    answered: Instant,
}

impl Fetched {
    /// Estimates the voter's wall clock, unless the report is too old.
    fn wall(&self) -> Option<Millis> {
        let since_answer = self.answered.elapsed().as_millis() as Millis;
        let wall = self.report.wall_ms?.saturating_add(since_answer);
        (since_answer < MAX_CLOCK_AGE).then_some(wall)
    }
}

/// The part that knows how the voters are.
pub(crate) struct Reports {
    core: Arc<Core>,
    lanes: Arc<Lanes>,
    clock: Arc<dyn Clock>,
    own: Mutex<HealthReport>,
    fetched: Mutex<BTreeMap<NodeId, Fetched>>,
}

impl Reports {
    pub(crate) fn new(core: Arc<Core>, lanes: Arc<Lanes>, clock: Arc<dyn Clock>) -> Self {
        let own = HealthReport { is_out_of_service: true, ..HealthReport::default() };
        Self { core, lanes, clock, own: Mutex::new(own), fetched: Mutex::default() }
    }

    pub(crate) fn publish(&self, own: HealthReport) {
        *self.own.lock() = own;
    }

    /// The last report of this server, with the present time.
    pub(crate) fn own(&self) -> HealthReport {
        HealthReport { wall_ms: Some(self.clock.wall()), ..self.own.lock().clone() }
    }

    pub(crate) fn fetched(&self) -> BTreeMap<NodeId, Fetched> {
        self.fetched.lock().clone()
    }

    /// Estimates the voters' wall clocks from their last reports. That includes a primary that has just died,
    /// whose clock decides between the other two. An older report may be of a clock that was corrected since.
    pub(crate) fn clocks(&self) -> Clocks {
        let estimate = |(id, fetched): (&NodeId, &Fetched)| Some((*id, fetched.wall()?));
        let mut walls = BTreeMap::from_iter(self.fetched.lock().iter().filter_map(estimate));
        walls.insert(self.core.id, self.clock.wall());
        Clocks { quorum: self.core.quorum(), walls }
    }

    /// Whether a wall clock has passed `deadline`, and no quorum of clocks contradicts it.
    ///
    /// The logged time follows only a quorum, so it can stay behind while two clocks disagree and the third
    /// server is down. A credential must not rely on it then. In a healthy cluster, a tick comes first.
    fn may_have_passed(&self, deadline: Millis) -> bool {
        let has_passed = |wall: Millis| wall >= deadline.saturating_add(MIN_LEAD);
        // This runs on every request with a token that expires, so the usual case allocates nothing.
        let any_has_passed = has_passed(self.clock.wall())
            || self.fetched.lock().values().filter_map(Fetched::wall).any(has_passed);
        any_has_passed && self.clocks().upper_bound().is_none_or(has_passed)
    }

    /// Refuses a token that is still in the state, although it [may have expired](Self::may_have_passed).
    pub(crate) fn check_token_expiry(&self, expires: Millis) -> Result<(), NodeError> {
        if !self.may_have_passed(expires) {
            return Ok(());
        }
        let text = "the token has expired by a server's clock, and no majority of clocks says otherwise: nothing \
                    was done. Use a new token, or start the missing servers and check their clocks";
        Err(NodeError::not_applied(Code::NotReady, text))
    }

    pub(crate) fn retain(&self, is_kept: impl Fn(&NodeId) -> bool) {
        self.fetched.lock().retain(|id, _| is_kept(id));
    }

    /// How long to wait for a member's status. A blocked one sends reports, but no status.
    pub(crate) fn patience_for(&self, id: NodeId) -> Duration {
        if self.fetched.lock().get(&id).is_some_and(|fetched| fetched.report.is_blocked()) {
            return SHORT_PATIENCE;
        }
        self.core.contacts.patience_for(id)
    }

    /// Fetches the report of a member, and remembers it. A member that does not answer causes only a short wait.
    pub(crate) async fn fetch(&self, id: NodeId) -> Option<Fetched> {
        self.fetch_within(id, self.core.contacts.patience_for(id)).await
    }

    pub(crate) async fn fetch_within(&self, id: NodeId, limit: Duration) -> Option<Fetched> {
        let lane = self.lanes.control(id, &self.core.member(id)?);
        let asked = Instant::now();
        // The lane's own timer waits while the main thread is blocked.
        let answer = standby::timeout(limit, lane.call(&Request::Health, limit)).await?;
        self.core.contacts.note_call(id, asked, &answer);
        let Ok(Reply::Health(report)) = answer else { return None };
        let new = Fetched { report: *report, asked, answered: Instant::now() };
        let mut fetched = self.fetched.lock();
        if fetched.get(&id).is_none_or(|known| known.asked <= asked) {
            fetched.insert(id, new.clone());
        }
        Some(new)
    }
}
