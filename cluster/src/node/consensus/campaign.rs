//! Starts this server's elections. openraft's own timer is off, because its timeout is fixed.
//!
//! [`ElectionTimer`] decides when. This part tells it what the server hears, and triggers the pre-vote.
//! Everything here keeps the rules of [`standby`].

use std::sync::Arc;
use std::time::Duration;

use openraft::AsyncRuntime as _;
use openraft::errors::Fatal;
use parking_lot::Mutex;
use quorate_policy::elections::{ElectionTimer, MAX_TIMEOUT};
use quorate_policy::health::HealthDecision;
use quorate_standby as standby;
use quorate_storage::raft_types::{NodeId, TypeConfig};
use quorate_storage::runtime::Runtime;
use quorate_storage::state_machine::State;
use rand::RngExt as _;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::message::Request;
use crate::node::shared::core::{Core, POLL};
use crate::node::shared::lanes::Lanes;
use crate::node::shared::lifecycle::Lifecycle;
use crate::raft_network::FAR;
use crate::transport::frame::Kind;

/// The task wakes up this often, to notice pauses of its own process. One wake-up adds at most this much to the
/// primary's silence, so a pause of all servers deposes nobody.
const STEP: Duration = POLL.checked_div(2).expect("the divisor is not zero");

/// The part that decides when this server stands for election.
pub(crate) struct Campaign {
    core: Arc<Core>,
    lifecycle: Arc<Lifecycle>,
    lanes: Arc<Lanes>,
    state: State,
    timer: Mutex<ElectionTimer>,
}

fn luck() -> f64 {
    Runtime::thread_rng().random()
}

impl Campaign {
    pub(crate) fn new(core: Arc<Core>, lifecycle: Arc<Lifecycle>, lanes: Arc<Lanes>, state: State) -> Self {
        let timer = Mutex::new(ElectionTimer::new(core.timing.promise(), core.term(), luck()));
        Self { core, lifecycle, lanes, state, timer }
    }

    fn now(&self) -> Duration {
        self.core.started.elapsed()
    }

    /// The election timeout in force.
    pub(crate) fn timeout(&self) -> Duration {
        self.timer.lock().timeout(self.now())
    }

    /// Whether this server would support an election, because the primary has been silent for that timeout.
    pub(crate) fn has_timed_out(&self) -> bool {
        self.timer.lock().has_expired(self.now())
    }

    /// What the links and the disks add to an election: the candidate and the voters sync one after the other, and
    /// the votes and the first heartbeat each take a round trip. This server's disk stands for the others.
    pub(crate) fn election_time(&self) -> Duration {
        let step = self.core.contacts.longest_round_trip() + self.state.log().usual_sync_time();
        (2 * step).min(MAX_TIMEOUT)
    }

    /// Records a request of the primary of `term`.
    pub(crate) fn note_primary(&self, term: u64) {
        self.timer.lock().note_primary(term, self.now());
    }

    /// Records that the primary transfers leadership, so that this server does not disturb its successor.
    pub(crate) fn note_transfer(&self) {
        let election_time = self.election_time();
        self.timer.lock().await_election(self.now(), election_time);
    }

    /// The time until this server's own pre-vote has its answers. It is zero if there is none.
    pub(crate) fn pre_vote_time_left(&self) -> Duration {
        self.timer.lock().answers_due().saturating_sub(self.now())
    }

    /// Records that this server has granted a pre-vote.
    pub(crate) fn note_pre_vote(&self, candidate: NodeId) {
        let election_time = self.election_time();
        if self.timer.lock().yield_to(self.now(), candidate, election_time) {
            *self.core.wanted_term.lock() = None;
            self.connect_ahead(candidate);
        }
    }

    /// Records that this server has voted for `candidate` in `term`.
    pub(crate) fn note_vote(&self, candidate: NodeId, term: u64) {
        let election_time = self.election_time();
        self.timer.lock().note_term(self.now(), term, election_time);
        self.connect_ahead(candidate);
    }

    /// Opens the connection over which this server forwards requests if `candidate` wins.
    fn connect_ahead(&self, candidate: NodeId) {
        if self.core.contacts.round_trip(candidate).is_some_and(|round_trip| round_trip >= FAR)
            && let Some(info) = self.core.member(candidate)
        {
            // Nobody needs the answer.
            let _ = self.lanes.to(candidate, &info).send(Kind::Request, &Request::Clock);
        }
    }

    /// The task must be covered.
    pub(crate) async fn run(self: Arc<Self>, decision: watch::Receiver<HealthDecision>) {
        if let Err(error) = self.keep_a_primary(&decision).await {
            self.lifecycle.fail(error);
        }
    }

    async fn keep_a_primary(
        &self,
        decision: &watch::Receiver<HealthDecision>,
    ) -> Result<(), Fatal<TypeConfig>> {
        let core = &self.core;
        // A single voter has nobody to wait for.
        if core.voters().iter().eq([&core.id]) {
            self.ask_for_pre_votes(core.term()).await?;
        }
        loop {
            self.sleep().await;
            if let Some(term) = core.leading_term() {
                // A primary without a quorum must support the election of another one.
                self.timer.lock().note_primary(term, self.now().saturating_sub(core.quorum_age()));
                continue;
            }
            // A trigger makes openraft stand even if it should not.
            let may_stand = self.lifecycle.check_fence().is_ok() && !decision.borrow().delays_campaign;
            if !may_stand || !self.time_left().is_zero() {
                continue;
            }
            // This waits while openraft syncs a vote. The time for that vote's election begins afterwards.
            let term = core.raft.with_raft_state(|state| state.vote_ref().leader_id.term).await?;
            let election_time = self.election_time();
            self.timer.lock().note_term(self.now(), term, election_time);
            if self.time_left().is_zero() {
                self.ask_for_pre_votes(term).await?;
            }
        }
    }

    fn time_left(&self) -> Duration {
        let now = self.now();
        self.timer.lock().due(now).saturating_sub(now)
    }

    /// Sleeps for a step, or until a pre-vote is due.
    async fn sleep(&self) {
        let begun = Instant::now();
        match self.time_left() {
            left if !left.is_zero() && left < STEP => standby::sleep(left).await,
            _ => self.core.pace(STEP).await,
        }
        let pause = begun.elapsed().saturating_sub(STEP);
        self.timer.lock().note_pause(self.now(), pause);
    }

    /// `term` is the current one.
    async fn ask_for_pre_votes(&self, term: u64) -> Result<(), Fatal<TypeConfig>> {
        *self.core.wanted_term.lock() = Some(term + 1);
        let round_trip = self.core.contacts.longest_round_trip();
        self.timer.lock().note_pre_vote(self.now(), round_trip, luck());
        self.core.raft.trigger().elect(true).await
    }
}
