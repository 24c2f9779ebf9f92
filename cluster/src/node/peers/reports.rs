//! Holds this server's health report, and fetches those of the other voters.
//!
//! The requests use the connections for votes and heartbeats, and so keep those open: a new one with TLS takes
//! three more round trips than a vote may. Everything here keeps the rules of [`standby`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_policy::health::{Clocks, Disk, Flush, Report, Wait};
use quorate_service::Millis;
use quorate_standby as standby;
use quorate_storage::raft_types::{NodeId, NodeInfo};
use tokio::time::Instant;

use crate::clock::Clock;
use crate::error::Code;
use crate::message::{Reply, Request};
use crate::node::shared::core::Core;
use crate::node::shared::lanes::{ASK, Lanes};
use crate::transport::lane::CallError;

/// Time limit for a report, with the opening of the connection.
pub(crate) const PATIENCE: Duration = Duration::from_millis(1_500);
/// For how many milliseconds a report says what its sender's wall clock shows. A failover takes far less.
const MAX_CLOCK_AGE: Millis = 10_000;

/// The last answer of another voter.
#[derive(Debug, Clone)]
pub(crate) struct Contact {
    pub(crate) report: Report,
    pub(crate) asked: Instant,
    answered: Instant,
    /// `None` if a later request has failed.
    pub(crate) round_trip: Option<Duration>,
}

/// The part that knows how the voters are.
pub(crate) struct Reports {
    core: Arc<Core>,
    lanes: Arc<Lanes>,
    clock: Arc<dyn Clock>,
    own: Mutex<Report>,
    contacts: Mutex<BTreeMap<NodeId, Contact>>,
}

impl Reports {
    pub(crate) fn new(core: Arc<Core>, lanes: Arc<Lanes>, clock: Arc<dyn Clock>) -> Self {
        let own = Report { is_out_of_service: true, ..Report::default() };
        Self { core, lanes, clock, own: Mutex::new(own), contacts: Mutex::default() }
    }

    pub(crate) fn publish(&self, own: Report) {
        *lock(&self.own) = own;
    }

    /// The last report of this server, with the present time.
    pub(crate) fn own(&self) -> Report {
        Report { wall_ms: Some(self.clock.wall()), ..lock(&self.own).clone() }
    }

    pub(crate) fn contacts(&self) -> BTreeMap<NodeId, Contact> {
        lock(&self.contacts).clone()
    }

    /// Estimates the voters' wall clocks from their last reports. That includes a primary that has just died,
    /// whose clock decides between the other two. An older report may be of a clock that was corrected since.
    pub(crate) fn clocks(&self) -> Clocks {
        let estimate = |(id, contact): (&NodeId, &Contact)| {
            let since_answer = contact.answered.elapsed().as_millis() as Millis;
            let wall = contact.report.wall_ms?.saturating_add(since_answer);
            (since_answer < MAX_CLOCK_AGE).then_some((*id, wall))
        };
        let mut walls = BTreeMap::from_iter(lock(&self.contacts).iter().filter_map(estimate));
        walls.insert(self.core.id, self.clock.wall());
        Clocks { quorum: self.core.quorum(), walls }
    }

    pub(crate) fn retain(&self, is_kept: impl Fn(&NodeId) -> bool) {
        lock(&self.contacts).retain(|id, _| is_kept(id));
    }

    /// How long to wait for a member's status. One that sends reports is at most slow, so it gets more time.
    pub(crate) fn patience_for(&self, id: NodeId) -> Duration {
        let is_free = |contact: &Contact| contact.round_trip.is_some() && !contact.report.is_blocked();
        if lock(&self.contacts).get(&id).is_some_and(is_free) { PATIENCE } else { ASK }
    }

    /// Whether this server and the voters that it reaches are a quorum that works without `primary`.
    pub(crate) fn can_replace(&self, primary: NodeId) -> bool {
        let own = self.own();
        let is_working = |id: &NodeId| own.reaches.as_ref().is_some_and(|it| it.get(id) == Some(&true));
        own.works()
            && self.core.quorum().is_met(|id| *id != primary && (*id == self.core.id || is_working(id)))
    }

    /// Fetches the report of a member, and remembers the outcome.
    pub(crate) async fn fetch(&self, id: NodeId) -> Option<Contact> {
        let asked = Instant::now();
        let contact = standby::timeout(PATIENCE, self.ask(id, asked)).await.flatten();
        let mut contacts = lock(&self.contacts);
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
        let report = match answer {
            Ok(Reply::Health(report)) => *report,
            Err(CallError::Peer(error)) if error.code == Code::BadRequest => {
                self.ask_older(id, &info).await?
            }
            _ => return None,
        };
        Some(Contact { report, asked, answered: Instant::now(), round_trip })
    }

    /// Release 0.5.0 and earlier make no report. Their other answers give the facts that matter most.
    async fn ask_older(&self, id: NodeId, info: &NodeInfo) -> Option<Report> {
        let lane = self.lanes.to(id, info);
        let call = async |request| lane.call(&request, PATIENCE).await.ok();
        // This one makes the receiver ask all voters, and only a primary that cannot commit needs it.
        let is_needed = self.core.is_leader() && lock(&self.own).commit_wait >= ASK;
        let can_replace = async { if is_needed { call(Request::CanReplace).await } else { None } };
        let answers = tokio::join!(
            call(Request::Status),
            call(Request::DiskWorks),
            call(Request::Memory),
            call(Request::Clock),
            can_replace
        );
        let (Some(Reply::Status(status)), disk_works, memory, clock, can_replace) = answers else {
            return None;
        };
        let has_stalled = matches!(disk_works, Some(Reply::DiskWorks(false))) && !status.disk_low;
        let all_voters = || self.core.voters().into_iter().map(|voter| (voter, true)).collect();
        let memory_limit = if let Some(Reply::Memory(limit)) = memory { limit } else { None };
        let reserve = if status.disk_low { u64::MAX } else { 0 };
        Some(Report {
            sync: Wait { since_long: has_stalled.then_some(Duration::ZERO), ..Wait::default() },
            flush: Flush { revision: status.flushed, ..Flush::default() },
            disk: Some(Disk { free: status.disk_free, reserve, floor: 0 }),
            memory_limit,
            visible_memory_limit: memory_limit,
            wall_ms: if let Some(Reply::Clock(wall)) = clock { Some(wall) } else { None },
            differs: status.differs_at.is_some(),
            is_out_of_service: !status.ready,
            reaches: matches!(can_replace, Some(Reply::CanReplace(true))).then(all_voters),
            ..Report::default()
        })
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}
