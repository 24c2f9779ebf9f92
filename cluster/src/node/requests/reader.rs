//! Reads: waits until this server's state is recent enough for a query.
//!
//! A server cannot just read its own rows: it may lag, or be a primary that was replaced without noticing.
//! For example, a follower has applied entry 40 when a read arrives. The primary confirms that it has
//! committed entry 42, so the read waits for 42. It then sees every write that was acknowledged before it
//! began.
//!
//! ReadIndex (Ongaro, *Consensus: Bridging Theory and Practice*, 2014, §6.4): the primary notes its
//! commit index and confirms with a round of heartbeats that it still leads. The reader then waits
//! until that index is applied. One round serves all reads that were waiting when it began.
//! openraft provides the index and sends the heartbeats, but only [`crate::confirmations`] proves that a quorum
//! has answered them.
//!
//! A read joins a [`Group`] only while that waits for its round, so it never uses an earlier round.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use parking_lot::Mutex;
use quorate_policy::quorum::Quorum;
use quorate_service::Millis;
use quorate_service::tables::PrimaryClocks;
use quorate_storage::raft_types::{LogId, NodeId, term_of};
use quorate_storage::state_machine::State;
use tokio::sync::{Notify, SetOnce, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::group::Group;
use super::leader_clock::LeaderClock;
use crate::clock::Moment;
use crate::confirmations::{Answered, SendStamp};
use crate::error::{Code, NodeError};
use crate::message::{Reply, Request};
use crate::node::shared::core::{Core, RETRY_PAUSE};
use crate::node::shared::lanes::Lanes;
use crate::node::shared::lifecycle::Lifecycle;
use crate::sometimes;
use crate::stages::{self, Stage};
use crate::transport::lane::CallError;

/// Maximum number of reads that wait for a round.
const MAX_WAITING: usize = 16_384;
/// How many of the newest groups a read looks at. Reads of several kinds may arrive in turns.
const OPEN_GROUPS: usize = 4;
/// Maximum number of rounds in flight. A second round can start while the first is still waiting
/// for replies.
const ROUNDS: usize = 2;
/// The same if the other servers are far away. A read would otherwise wait for a whole round before its own.
const ROUNDS_IF_FAR: usize = 16;
/// After a round with this many reads, a second one starts only for at least as many. Reads from other
/// threads arrive one by one, and would otherwise cause many small rounds.
const CROWD: usize = 16;

type Result<T> = std::result::Result<T, NodeError>;

/// How recent the state must be that a query reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadLevel {
    /// The state at some moment between the request and the answer. It includes every write that
    /// was acknowledged before the request.
    Linearizable,
    /// Like `Linearizable`, but while the primary has its lease, it does not contact the voters.
    /// That is correct only while the servers' clocks run at the same speed.
    Lease,
    /// This server's state, if it is no older than `max_age`. Otherwise the read asks the primary.
    Stale {
        /// The maximum age; `None` accepts any age.
        max_age: Option<Duration>,
    },
}

/// The permission to read this server's state now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadPoint {
    /// The maximum age of the state. It is `None` if the age is unknown, and for all reads that are
    /// not stale.
    pub age: Option<Duration>,
    /// The primary's clocks during the read.
    pub clocks: PrimaryClocks,
}

/// The primary's answer to a round.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadIndex {
    /// The entry that a read has to wait for.
    log_id: Option<LogId>,
    clocks: PrimaryClocks,
}

impl From<ReadIndex> for Reply {
    fn from(ReadIndex { log_id, clocks }: ReadIndex) -> Self {
        match clocks {
            PrimaryClocks { uptime, downtime: downtime @ 1.. } => {
                Self::ReadIndexAfterOutage { log_id, uptime, downtime }
            }
            PrimaryClocks { uptime: Some(uptime), .. } => Self::ReadIndexAt { log_id, uptime },
            PrimaryClocks { uptime: None, .. } => Self::ReadIndex(log_id),
        }
    }
}

/// What a read waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Kind {
    /// Whether the primary may rely on its lease.
    lease: bool,
    /// Whether the index must be applied here. A follower that asks the primary applies it itself.
    catches_up: bool,
}

/// A round that has succeeded.
#[derive(Clone, Copy)]
struct Round {
    index: ReadIndex,
    begun: Moment,
}

/// What the reads of a group get.
struct Answer {
    round: Result<Round>,
    /// When the wait for the round ended, and when that for its index.
    confirmed: Instant,
    caught_up: Instant,
}

/// A group of reads that wait for a round.
struct Waiting {
    kind: Kind,
    group: Group<Answer>,
    reply: oneshot::Sender<Result<Round>>,
}

/// The reads that wait for the next round.
#[derive(Default)]
struct Queue {
    groups: Vec<Waiting>,
    reads: usize,
    /// The number of reads that [`run`] waits for.
    wanted: usize,
    /// Whether [`run`] has stopped.
    is_closed: bool,
}

/// The part that decides when this server's state may be read.
pub(crate) struct Reader {
    core: Arc<Core>,
    lifecycle: Arc<Lifecycle>,
    state: State,
    lanes: Arc<Lanes>,
    clock: Arc<LeaderClock>,
    queue: Mutex<Queue>,
    /// Wakes [`run`] when the queue has the reads that it waits for.
    arrived: Notify,
    /// The start of the last confirmed round whose index has been applied here.
    confirmed: Mutex<Option<Moment>>,
}

/// The side of the queue that [`run`] uses. Dropping it ends all waiting reads.
pub(crate) struct Inbox(Arc<Reader>);

impl Inbox {
    /// Waits for `wanted` reads, and takes all that are waiting.
    async fn take(&self, wanted: usize, is_alone: bool) -> Queue {
        self.0.queue.lock().wanted = wanted;
        while self.0.queue.lock().reads < wanted {
            self.0.arrived.notified().await;
        }
        if !is_alone {
            // Requests that have already arrived on other connections can then share the round.
            tokio::task::yield_now().await;
        }
        std::mem::take(&mut *self.0.queue.lock())
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        *self.0.queue.lock() = Queue { is_closed: true, ..Queue::default() };
    }
}

impl Reader {
    pub(crate) fn new(
        core: Arc<Core>,
        lifecycle: Arc<Lifecycle>,
        state: State,
        lanes: Arc<Lanes>,
        clock: Arc<LeaderClock>,
    ) -> (Arc<Self>, Inbox) {
        let (queue, arrived, confirmed) = Default::default();
        let reader = Arc::new(Self { core, lifecycle, state, lanes, clock, queue, arrived, confirmed });
        (Arc::clone(&reader), Inbox(reader))
    }

    /// Waits until this server may answer a query at `level`.
    pub(crate) async fn read_point(
        self: &Arc<Self>,
        level: ReadLevel,
        deadline: Instant,
    ) -> Result<ReadPoint> {
        self.lifecycle.check_readable()?;
        let lease = match level {
            ReadLevel::Linearizable => false,
            ReadLevel::Lease => true,
            ReadLevel::Stale { max_age } => {
                let age = self.state_age();
                if let Some(age) = age
                    && max_age.is_none_or(|max| age <= max)
                {
                    return Ok(ReadPoint { age: Some(age), clocks: PrimaryClocks::default() });
                }
                if max_age.is_none() {
                    return Ok(ReadPoint { age: None, clocks: PrimaryClocks::default() });
                }
                false
            }
        };
        let mut last_refusal = None;
        loop {
            let is_cut_short = Instant::now() + self.core.timing.answer_limit() > deadline;
            match self.wait(Kind { lease, catches_up: true }, deadline).await {
                Ok(Round { index, begun }) => {
                    let stale = matches!(level, ReadLevel::Stale { .. });
                    return Ok(ReadPoint { age: stale.then(|| self.age(begun)), clocks: index.clocks });
                }
                // A retry that had too little time says less than the error before it.
                Err(e) if e.code == Code::Timeout && is_cut_short => return Err(last_refusal.unwrap_or(e)),
                Err(e) if Instant::now() + RETRY_PAUSE >= deadline => return Err(e),
                Err(e) if matches!(e.code, Code::NoPrimary | Code::NotPrimary) => {
                    last_refusal = Some(e);
                    Box::pin(self.core.leader_may_change(RETRY_PAUSE)).await;
                }
                Err(e) => return Err(e),
            }
        }
    }

    /// The time since a primary has confirmed this server's state. `None` if none has since the start.
    pub(crate) fn state_age(&self) -> Option<Duration> {
        self.confirmed().map(|at| self.age(at))
    }

    /// Waits until this server has applied more than `revision`.
    pub(crate) async fn await_entry_after(&self, revision: u64, deadline: Instant) -> Result<()> {
        let mut applied = self.state.applied();
        let reached = timeout_at(deadline, applied.wait_for(|applied| applied.revision > revision));
        match stages::during(Stage::CatchUp, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(shutting_down()),
            Err(_) => {
                let text = "the answer depends on a deadline that has just passed, and the cluster did not \
                            record that within the time limit; retry";
                Err(NodeError::not_applied(Code::Timeout, text))
            }
        }
    }

    /// Does one round and waits until its index is applied here.
    pub(crate) async fn catch_up(self: &Arc<Self>, lease: bool, deadline: Instant) -> Result<()> {
        self.wait(Kind { lease, catches_up: true }, deadline).await.map(drop)
    }

    /// Waits for the next round, and returns its result.
    pub(crate) async fn read_index(self: &Arc<Self>, lease: bool, deadline: Instant) -> Result<ReadIndex> {
        Ok(self.wait(Kind { lease, catches_up: false }, deadline).await?.index)
    }

    async fn wait(self: &Arc<Self>, kind: Kind, deadline: Instant) -> Result<Round> {
        let answer = self.join(kind, deadline)?;
        let Answer { round, confirmed, caught_up } = answer.wait().await;
        stages::end_at(Stage::Confirm, *confirmed);
        stages::end_at(Stage::CatchUp, *caught_up);
        round.clone()
    }

    /// Adds a read to a group in the queue, or opens one.
    fn join(self: &Arc<Self>, kind: Kind, deadline: Instant) -> Result<Arc<SetOnce<Answer>>> {
        let mut queue = self.queue.lock();
        if queue.is_closed {
            return Err(shutting_down());
        }
        if queue.reads >= MAX_WAITING {
            let text = "too many reads are waiting on this server; retry later";
            return Err(NodeError::not_applied(Code::Overloaded, text).retry_after(50));
        }
        queue.reads += 1;
        if queue.reads == queue.wanted {
            self.arrived.notify_one();
        }
        let mut open = queue.groups.iter().rev().take(OPEN_GROUPS);
        if let Some(waiting) = open.find(|waiting| waiting.kind == kind && waiting.group.suits(deadline)) {
            return Ok(waiting.group.join());
        }
        let (reply, round) = oneshot::channel();
        // Weak, because a cancelled read must not keep the state of a stopped node open.
        let reader = Arc::downgrade(self);
        let wait = async move {
            let mut round = await_round(round, deadline).await;
            let confirmed = Instant::now();
            if let (Ok(done), true) = (&round, kind.catches_up) {
                round = await_applied(&reader, *done, kind.lease, deadline).await;
            }
            Answer { round, confirmed, caught_up: Instant::now() }
        };
        let lost =
            || Answer { round: Err(shutting_down()), confirmed: Instant::now(), caught_up: Instant::now() };
        let group = Group::open(deadline, wait, lost);
        let answer = group.join();
        queue.groups.push(Waiting { kind, group, reply });
        Ok(answer)
    }

    fn now(&self) -> Moment {
        Moment::now(&*self.clock.clock)
    }

    fn age(&self, moment: Moment) -> Duration {
        moment.age(&*self.clock.clock)
    }

    fn confirmed(&self) -> Option<Moment> {
        *self.confirmed.lock()
    }

    fn confirm(&self, sent: Moment) {
        let mut confirmed = self.confirmed.lock();
        *confirmed = (*confirmed).max(Some(sent));
    }

    /// Does a round for `groups`, and passes its result to them.
    async fn serve(&self, lease: bool, groups: Vec<Waiting>) {
        let begun = self.now();
        let round = self.round(lease).await.map(|index| Round { index, begun });
        for waiting in groups {
            let _ = waiting.reply.send(round.clone());
        }
    }

    async fn round(&self, lease: bool) -> Result<ReadIndex> {
        match self.core.working_leader() {
            None => Err(self.core.no_primary()),
            Some(id) if id == self.core.id => {
                let log_id = self.local_round(lease).await?;
                let Some(term) = log_id.map(|id| term_of(&id)) else {
                    return Ok(ReadIndex { log_id, clocks: PrimaryClocks::default() });
                };
                let downtime = match self.settled_downtime(term) {
                    Some(downtime) => downtime,
                    None => Box::pin(self.first_downtime(term)).await?,
                };
                Ok(ReadIndex {
                    log_id,
                    clocks: PrimaryClocks { uptime: self.clock.uptime.if_running(term), downtime },
                })
            }
            Some(id) => self.ask_primary(id, lease).await,
        }
    }

    /// `None` until this primary has measured the outage before `term`, and knows whether its uptime runs.
    fn settled_downtime(&self, term: u64) -> Option<Millis> {
        let downtime = self.clock.downtime(term).filter(|downtime| downtime.is_settled)?;
        // A starting server catches up with a round, and its uptime runs only after that.
        let is_known = self.clock.uptime.is_checked(term) || self.lifecycle.check_readable().is_err();
        is_known.then_some(downtime.clock.downtime)
    }

    /// Waits until this primary has measured the outage before `term`, so that no read sees a key that has
    /// expired in it.
    async fn first_downtime(&self, term: u64) -> Result<Millis> {
        let mut applied = self.state.applied();
        let caught_up = applied.wait_for(|applied| applied.log_id.is_some_and(|id| term_of(&id) >= term));
        if !matches!(timeout_at(Instant::now() + self.core.recent(), caught_up).await, Ok(Ok(_))) {
            return Err(self.core.no_primary());
        }
        while self.core.leading_term() == Some(term) {
            self.state
                .read(|machine| self.clock.stamp(term, machine))
                .map_err(|e| self.lifecycle.broken(&e))?;
            if self.clock.downtime(term).is_none() {
                return Ok(0);
            }
            if let Some(downtime) = self.settled_downtime(term) {
                return Ok(downtime);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Err(self.core.no_primary())
    }

    /// Does a round on the primary.
    async fn local_round(&self, lease: bool) -> Result<Option<LogId>> {
        let core = &self.core;
        // On slow links, the lease has run out before the answers arrive. Such a read is an ordinary one.
        if lease && self.has_lease(core.term()) {
            let index = self.commit_index(None).await?;
            // The lease must still hold after the index was read, and belong to its term.
            if self.has_lease(term_of(&index)) {
                return Ok(Some(index));
            }
        }
        let round = core.confirmations.begin_round();
        let index = self.commit_index(Some(Duration::ZERO)).await?;
        if !self.is_confirmed(term_of(&index), round).await {
            sometimes::READ_NOT_CONFIRMED.reach();
            return Err(core.no_primary());
        }
        Ok(Some(index))
    }

    /// Returns the entry that a read waits for. It is at least the primary's first entry, so it has the primary's
    /// term. openraft sends heartbeats if its last ones are older than `max_age`, or with `None` than its lease.
    async fn commit_index(&self, max_age: Option<Duration>) -> Result<LogId> {
        let applied = self.state.applied().borrow().log_id;
        let option = LinearizerOption::new(max_age, true).with_wait_timeout(self.core.timing.recent());
        match self.core.raft.get_read_linearizer(option).await {
            Ok(linearizer) => {
                let index = *linearizer.read_log_id().log_id();
                debug_assert!(
                    Some(index) >= applied,
                    "a read waits for {index}, but {applied:?} was applied before it"
                );
                Ok(index)
            }
            Err(RaftError::Fatal(e)) => Err(self.lifecycle.broken(&e)),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => {
                Err(self.core.not_primary())
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(self.core.no_primary())
            }
        }
    }

    /// Whether a quorum has accepted this server as the primary of `term`, in answers to requests that count.
    fn has_quorum(&self, answered: &Answered, term: u64, counts: impl Fn(&SendStamp) -> bool) -> bool {
        let sets =
            self.core.metrics.borrow_watched().membership_config.membership().get_joint_config().clone();
        answered.has_quorum(term, self.core.id, &Quorum::joint(sets), counts)
    }

    /// Whether a quorum has promised the primary of `term` to vote for nobody else yet.
    fn has_lease(&self, term: u64) -> bool {
        let lease = self.core.timing.lease();
        self.has_quorum(&self.core.confirmations.answered().borrow(), term, |sent| self.age(sent.at) < lease)
    }

    /// Waits until a quorum has answered requests of `term` that were sent in `round` or later. Returns false if
    /// that does not happen in time, or if another server leads by then.
    async fn is_confirmed(&self, term: u64, round: u64) -> bool {
        let has_quorum = |answered: &Answered| self.has_quorum(answered, term, |sent| sent.round >= round);
        let mut answered = self.core.confirmations.answered();
        if has_quorum(&answered.borrow()) {
            return true;
        }
        // The heartbeats of this round are still on their way.
        let confirmed = async { answered.wait_for(has_quorum).await.is_ok() };
        tokio::select! {
            biased;
            confirmed = timeout(self.core.timing.answer_limit(), confirmed) => confirmed == Ok(true),
            () = self.core.succeeded(self.core.id) => false,
        }
    }

    /// Does a round through the primary, node `id`.
    async fn ask_primary(&self, id: NodeId, lease: bool) -> Result<ReadIndex> {
        let Some(info) = self.core.member(id) else {
            return Err(self.core.no_primary());
        };
        let lane = self.lanes.to(id, &info);
        let request = Request::ReadIndex { lease };
        let answer = tokio::select! {
            biased;
            answer = lane.call(&request, 2 * self.core.timing.answer_limit()) => answer,
            // Stop waiting when another server has become the primary. A hanging primary would
            // otherwise block the few rounds.
            () = self.core.succeeded(id) => {
                let text = "the primary was replaced before it confirmed the read";
                return Err(NodeError::not_applied(Code::NoPrimary, text).retry_after(20));
            }
        };
        match answer {
            Ok(Reply::ReadIndex(log_id)) => Ok(ReadIndex { log_id, clocks: PrimaryClocks::default() }),
            Ok(Reply::ReadIndexAt { log_id, uptime }) => {
                Ok(ReadIndex { log_id, clocks: Some(uptime).into() })
            }
            Ok(Reply::ReadIndexAfterOutage { log_id, uptime, downtime }) => {
                Ok(ReadIndex { log_id, clocks: PrimaryClocks { uptime, downtime } })
            }
            Ok(_) => Err(NodeError::not_applied(Code::Failed, "the primary sent a reply of the wrong type")),
            Err(CallError::Peer(e)) => Err(e),
            Err(e) => {
                let text = format!("the primary {} is unreachable: {e}", info.name);
                Err(NodeError::not_applied(Code::NoPrimary, text).retry_after(100))
            }
        }
    }
}

async fn await_round(round: oneshot::Receiver<Result<Round>>, deadline: Instant) -> Result<Round> {
    let Ok(round) = timeout_at(deadline, round).await else {
        let text = "the primary did not confirm within the time limit that it still leads";
        return Err(NodeError::not_applied(Code::Timeout, text));
    };
    round.unwrap_or_else(|_| Err(shutting_down()))
}

/// Waits until the index of `round` is applied here.
async fn await_applied(reader: &Weak<Reader>, round: Round, lease: bool, deadline: Instant) -> Result<Round> {
    let reader = || reader.upgrade().ok_or_else(shutting_down);
    let index = round.index.log_id;
    let mut applied = reader()?.state.applied();
    let reached = applied.wait_for(|applied| applied.log_id >= index);
    match timeout_at(deadline, reached).await {
        Ok(Ok(_)) => {
            // A lease read is not confirmed by the voters, so it must not make the state count as recent.
            if !lease {
                reader()?.confirm(round.begun);
            }
            Ok(round)
        }
        Ok(Err(_)) => Err(shutting_down()),
        Err(_) => {
            let text =
                "this server did not catch up with the primary within the time limit; use another server";
            Err(NodeError::not_applied(Code::Timeout, text).with_primary(reader()?.core.leader_url()))
        }
    }
}

fn shutting_down() -> NodeError {
    NodeError::not_applied(Code::ShuttingDown, "this server is shutting down")
}

/// Runs the loop that starts the rounds.
pub(crate) async fn run(reader: Arc<Reader>, inbox: Inbox) {
    let mut rounds = FuturesUnordered::new();
    let mut last_reads = 0;
    loop {
        let is_far = reader.core.contacts.longest_round_trip() >= reader.core.timing.heartbeat;
        let room = rounds.len() < if is_far { ROUNDS_IF_FAR } else { ROUNDS };
        let is_alone = last_reads <= 1 && rounds.is_empty();
        let wanted = if rounds.is_empty() || last_reads < CROWD { 1 } else { last_reads };
        let Queue { groups, reads, .. } = tokio::select! {
            biased;
            Some(()) = rounds.next(), if !rounds.is_empty() => continue,
            queue = inbox.take(wanted, is_alone), if room => queue,
        };
        last_reads = reads;
        let (leases, confirmed): (Vec<_>, Vec<_>) =
            groups.into_iter().partition(|waiting| waiting.kind.lease);
        for (lease, groups) in [(true, leases), (false, confirmed)] {
            if !groups.is_empty() {
                rounds.push(reader.serve(lease, groups));
            }
        }
    }
}
