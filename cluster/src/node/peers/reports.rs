//! Holds this server's health report, and fetches those of the other voters.
//!
//! The requests use the connections for votes and heartbeats, and so keep those open: a new one with TLS takes
//! three more round trips than a vote may. Everything here keeps the rules of [`standby`].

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
use crate::error::{Code, NodeError};
use crate::message::{Reply, Request};
use crate::node::shared::core::Core;
use crate::node::shared::lanes::{ASK, Lanes};

/// Time limit for a report, with the opening of the connection.
pub(crate) const PATIENCE: Duration = Duration::from_millis(1_500);
/// For how many milliseconds a report says what its sender's wall clock shows. A failover takes far less.
const MAX_CLOCK_AGE: Millis = 10_000;

/// The last answer of another voter.
#[derive(Debug, Clone)]
pub(crate) struct Contact {
    pub(crate) report: HealthReport,
    pub(crate) asked: Instant,
    answered: Instant,
    /// `None` if a later request has failed.
    pub(crate) round_trip: Option<Duration>,
}

impl Contact {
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
    contacts: Mutex<BTreeMap<NodeId, Contact>>,
}

impl Reports {
    pub(crate) fn new(core: Arc<Core>, lanes: Arc<Lanes>, clock: Arc<dyn Clock>) -> Self {
        let own = HealthReport { is_out_of_service: true, ..HealthReport::default() };
        Self { core, lanes, clock, own: Mutex::new(own), contacts: Mutex::default() }
    }

    pub(crate) fn publish(&self, own: HealthReport) {
        *self.own.lock() = own;
    }

    /// The last report of this server, with the present time.
    pub(crate) fn own(&self) -> HealthReport {
        HealthReport { wall_ms: Some(self.clock.wall()), ..self.own.lock().clone() }
    }

    pub(crate) fn contacts(&self) -> BTreeMap<NodeId, Contact> {
        self.contacts.lock().clone()
    }

    /// Estimates the voters' wall clocks from their last reports. That includes a primary that has just died,
    /// whose clock decides between the other two. An older report may be of a clock that was corrected since.
    pub(crate) fn clocks(&self) -> Clocks {
        let estimate = |(id, contact): (&NodeId, &Contact)| Some((*id, contact.wall()?));
        let mut walls = BTreeMap::from_iter(self.contacts.lock().iter().filter_map(estimate));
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
            || self.contacts.lock().values().filter_map(Contact::wall).any(has_passed);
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
        self.contacts.lock().retain(|id, _| is_kept(id));
    }

    /// How long to wait for a member's status. One that sends reports is at most slow, so it gets more time.
    pub(crate) fn patience_for(&self, id: NodeId) -> Duration {
        let is_free = |contact: &Contact| contact.round_trip.is_some() && !contact.report.is_blocked();
        if self.contacts.lock().get(&id).is_some_and(is_free) { PATIENCE } else { ASK }
    }

    /// Fetches the report of a member, and remembers the outcome.
    pub(crate) async fn fetch(&self, id: NodeId) -> Option<Contact> {
        let asked = Instant::now();
        let contact = standby::timeout(PATIENCE, self.ask(id, asked)).await.flatten();
        let mut contacts = self.contacts.lock();
        if contacts.get(&id).is_none_or(|known| known.asked <= asked) {
            match &contact {
                Some(contact) => drop(contacts.insert(id, contact.clone())),
                None => drop(contacts.entry(id).and_modify(|known| known.round_trip = None)),
            }
        }
        contact
    }

    async fn ask(&self, id: NodeId, asked: Instant) -> Option<Contact> {
        let info = self.core.member(id)?;
        let answer = self.lanes.control(id, &info).call(&Request::Health, PATIENCE).await;
        let round_trip = Some(asked.elapsed());
        let Ok(Reply::Health(report)) = answer else { return None };
        Some(Contact { report: *report, asked, answered: Instant::now(), round_trip })
    }
}
