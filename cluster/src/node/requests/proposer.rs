//! The proposer: combines waiting commands into log entries. While an entry is in flight, the next
//! one collects commands. It is sent when the previous entry is done, or earlier if it is large, or if
//! the other servers are far away.
//!
//! Each entry costs every server a sync and a message, whatever its size. So the load decides how many
//! commands share one, and a single client waits for nobody:
//!
//! ```text
//! A arrives         entry 1 = [A] is sent at once
//! B, C, D arrive    they wait
//! entry 1 applied   A gets its reply, and entry 2 = [B, C, D] is sent
//! ```
//!
//! On a follower, the proposer sends its batches to the primary, which combines them with its own
//! commands. If the queue is long, small requests get a message of their own, which can overtake batches there.
//!
//! Renewals, releases and administration pass overload. They use an *express* queue if the main one is long, or
//! if their batch was rejected. So do deletes and other remedies whose batch was rejected for lack of disk space.

pub(crate) mod turn;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{Either, OptionFuture, ready};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader, RaftError};
use quorate_machine as machine;
use quorate_machine::SystemCommand;
use quorate_machine::delta::{
    self, Author, Command, DeltaResult, Header, MAX_DELTAS_PER_ENTRY, Outcome, SYSTEM_SERVICE,
};
use quorate_machine::panics::is_void;
use quorate_service::codec;
use quorate_storage::raft_types::{NodeId, term_of};
use quorate_storage::state_machine::State;
use tokio::sync::Mutex;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::admission::Admission;
use super::capacity::Capacity;
use super::leader_clock::{LeaderClock, Stamp};
pub(crate) use super::queue::Inbox;
use super::queue::{Batch, Queue, Size, Submission};
use super::quota::Quota;
use crate::error::{Attempt, Code, NodeError};
use crate::message::{Reply, Request};
use crate::node::shared::core::{Core, RETRY_PAUSE};
use crate::node::shared::lanes::Lanes;
use crate::node::shared::lifecycle::Lifecycle;
use crate::sometimes;
use crate::stages::{self, Stage, Stages};
use crate::transport::lane::CallError;

/// Maximum number of entries, or of messages to the primary, in flight.
const IN_FLIGHT: usize = 4;
/// The limit while apply is slow. More entries would add no throughput, and would delay renewals and reads.
const IN_FLIGHT_IF_SLOW: usize = 2;
/// The limit for small entries if the quorum is far away. They are spread evenly over a round trip.
const IN_FLIGHT_IF_FAR: usize = 16;
/// The minimum time between two such entries. Each one costs every server a sync and some CPU time.
const MIN_GAP: Duration = Duration::from_micros(1_500);
/// Apply is slow if an entry waits for it at least this long, and no shorter than for its commit.
const SLOW_APPLY: Duration = Duration::from_millis(50);
/// Time limit for the primary's reply to forwarded commands.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) type Result<T> = std::result::Result<T, NodeError>;

/// The part that has commands applied. On a follower it forwards them to the primary.
pub(crate) struct Proposer {
    core: Arc<Core>,
    lifecycle: Arc<Lifecycle>,
    state: State,
    lanes: Arc<Lanes>,
    clock: Arc<LeaderClock>,
    admission: Arc<Admission>,
    capacity: Arc<Capacity>,
    queue: Arc<Queue>,
    /// One for each [`Quota`]. They take only commands that pass overload or a low disk.
    express: [Arc<Queue>; Quota::COUNT],
    turn: Arc<Mutex<()>>,
    /// Held from the dry run of an entry until openraft has it, so that both see one order.
    order: parking_lot::Mutex<()>,
}

impl Proposer {
    pub(crate) fn new(
        core: Arc<Core>,
        lifecycle: Arc<Lifecycle>,
        state: State,
        lanes: Arc<Lanes>,
        clock: Arc<LeaderClock>,
        admission: Arc<Admission>,
        capacity: Arc<Capacity>,
    ) -> (Arc<Self>, Vec<Inbox>) {
        let (queue, main) = Queue::new(state.memory());
        let mut inboxes = vec![main];
        let express = std::array::from_fn(|_| {
            let (queue, mut inbox) = Queue::new(state.memory());
            inbox.is_express = true;
            inboxes.push(inbox);
            queue
        });
        let turn = Arc::default();
        let order = parking_lot::Mutex::default();
        let proposer =
            Self { core, lifecycle, state, lanes, clock, admission, capacity, queue, express, turn, order };
        (Arc::new(proposer), inboxes)
    }

    /// Applies `commands` (at most [`MAX_DELTAS_PER_ENTRY`]) in order and in one log entry. Returns
    /// an outcome for each.
    pub(crate) async fn propose_all(
        &self,
        commands: Arc<Vec<Command>>,
        deadline: Instant,
    ) -> Result<Vec<Outcome>> {
        if commands.len() > MAX_DELTAS_PER_ENTRY {
            let text = format!("a batch may have at most {MAX_DELTAS_PER_ENTRY} commands");
            return Err(NodeError::not_applied(Code::BadRequest, text));
        }
        if commands.is_empty() {
            // The limits of the queue count commands, so an empty request would not count.
            return Ok(Vec::new());
        }
        self.retry(deadline, || self.attempt(&commands, deadline, false)).await
    }

    /// See [`Queue::check_wait`].
    pub(crate) fn check_wait(&self) -> Result<()> {
        self.queue.check_wait()
    }

    /// See [`Queue::shed_if_slow`].
    pub(crate) fn shed_if_slow(&self) {
        self.queue.shed_if_slow();
    }

    /// Repeats `attempt` until it reaches a primary that is ready.
    pub(super) async fn retry<T, F>(&self, deadline: Instant, attempt: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        loop {
            if self.lifecycle.draining() {
                let error = NodeError::not_applied(
                    Code::ShuttingDown,
                    "this server is shutting down; use another server",
                );
                return Err(error.with_primary(self.core.leader_url()).retry_after(50));
            }
            let result = attempt().await;
            // Retry only errors after which certainly nothing was applied.
            let retry = matches!(&result, Err(e) if e.attempt == Attempt::NotApplied && match e.code {
                Code::NotPrimary | Code::NoPrimary => true,
                // The primary may have just started. If this server itself is not ready, the client
                // should use another one.
                Code::NotReady => self.lifecycle.check_readable().is_ok(),
                _ => false,
            });
            if !retry || Instant::now() + RETRY_PAUSE >= deadline {
                return result;
            }
            Box::pin(self.core.leader_may_change(RETRY_PAUSE)).await;
        }
    }

    /// Whether all commands are accepted under overload. This decodes them, so ask only then.
    fn pass_overload<'a>(&self, commands: impl IntoIterator<Item = &'a Command>) -> bool {
        let registry = self.state.registry();
        commands
            .into_iter()
            .all(|command| machine::passes_overload(registry, &command.service, &command.body))
    }

    /// Applies commands that a follower has forwarded. On the primary.
    ///
    /// Commands that this build does not support get an error in their place, and the others are
    /// applied. During a rolling upgrade, a follower may support more commands than the primary.
    pub(crate) async fn propose_forwarded(
        &self,
        commands: Vec<Command>,
        deadline: Instant,
    ) -> Result<Vec<Outcome>> {
        let registry = self.state.registry();
        let unknown: BTreeMap<usize, String> = (commands.iter().enumerate())
            .filter(|(_, command)| !machine::supports(registry, &command.service, &command.body))
            .map(|(index, command)| (index, self.unsupported(&command.service)))
            .collect();
        if unknown.is_empty() {
            return self.attempt(&Arc::new(commands), deadline, true).await;
        }
        let known = commands.into_iter().enumerate().filter(|(index, _)| !unknown.contains_key(index));
        let known: Vec<Command> = known.map(|(_, command)| command).collect();
        let mut outcomes = if known.is_empty() {
            Vec::new()
        } else {
            self.attempt(&Arc::new(known), deadline, true).await?
        };
        for (index, detail) in unknown {
            let result = DeltaResult::Unsupported(detail);
            // If outcomes are missing, the caller notices that their number is wrong.
            outcomes.insert(index.min(outcomes.len()), Outcome { revision: 0, result });
        }
        Ok(outcomes)
    }

    fn unsupported(&self, service: &str) -> String {
        format!(
            "the primary, {}, does not support this command of the service {service:?}, because it runs an \
             older version. Upgrade all servers first",
            self.core.info.name
        )
    }

    /// Applies one command that this server itself created. On the primary. It makes one attempt.
    pub(crate) async fn propose_here(&self, command: Command, deadline: Instant) -> Result<Outcome> {
        let outcomes = self.attempt(&Arc::new(vec![command]), deadline, true).await?;
        outcomes.into_iter().next().ok_or_else(no_outcome)
    }

    /// Makes one attempt: queues the commands and waits for their outcomes.
    async fn attempt(
        &self,
        commands: &Arc<Vec<Command>>,
        deadline: Instant,
        forwarded: bool,
    ) -> Result<Vec<Outcome>> {
        self.check_room(commands.iter())?;
        let request = Submission { commands, deadline, forwarded, ordered: false, turn: None };
        let passes = || self.pass_overload(commands.iter());
        if !(self.queue.is_long() && passes()) {
            let pending = self.queue.submit(&request, || self.check_accepts())?;
            match timed(pending.outcomes().await) {
                Err(e) if (e.code, e.attempt) == (Code::Overloaded, Attempt::NotApplied) && passes() => {}
                Err(e)
                    if (e.code, e.attempt) == (Code::DiskFull, Attempt::NotApplied)
                        && self.admission.disk.are_remedies(commands.iter()) => {}
                result => return result,
            }
        }
        let express = &self.express[Quota::of(self.state.registry(), commands) as usize];
        let pending = express.submit(&request, || self.check_accepts())?;
        timed(pending.outcomes().await)
    }

    /// On the primary: checks that the disks have room for the commands.
    fn check_room<'a>(&self, commands: impl IntoIterator<Item = &'a Command>) -> Result<()> {
        let disk = &self.admission.disk;
        if disk.is_short() && self.core.is_leader() && !disk.are_remedies(commands) {
            return Err(disk.error());
        }
        Ok(())
    }

    /// Checks that commands may enter the queue.
    fn check_accepts(&self) -> Result<()> {
        self.lifecycle.check_fence()?;
        // If the entry in flight is not committed, all commands that wait for it end with an
        // unknown outcome.
        if self.core.is_leader() {
            self.admission.check_commits()?;
        }
        Ok(())
    }

    /// Writes one command as a separate log entry. On the primary.
    pub(crate) async fn log_alone(&self, command: Command) -> Result<()> {
        let _writing = self.admission.enter().await;
        if !self.core.is_leader() {
            return Err(self.core.not_primary());
        }
        self.write([&command]).await.map(drop)
    }

    /// Logs a tick although this primary may reject writes. Its commit shows that a majority has working
    /// disks.
    pub(crate) async fn probe(&self) -> Result<()> {
        let _writing = self.admission.enter().await;
        let tick = Command::sessionless(SYSTEM_SERVICE, codec::encode(&SystemCommand::Tick));
        self.append([&tick]).await.map(drop)
    }

    /// Waits until this server has applied an entry of `term`, and with it all earlier entries. A
    /// new primary needs their time and uptime.
    pub(crate) async fn caught_up_with(&self, term: u64) -> Result<()> {
        let mut applied = self.state.applied();
        let reached =
            applied.wait_for(|applied| applied.log_id.as_ref().is_some_and(|id| term_of(id) >= term));
        match timeout_at(Instant::now() + self.core.recent(), reached).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(self.core.no_primary()),
        }
    }

    /// Has a batch applied, and passes the outcomes to the waiting requests.
    async fn dispatch(&self, batch: Batch) -> Flight {
        let begun = Instant::now();
        let (outcomes, times) = stages::timed(pin!(self.send(&batch))).await;
        let size = batch.size();
        batch.answer(outcomes, times);
        let is_slow = times.of(Stage::Apply) >= SLOW_APPLY.max(times.of(Stage::Commit));
        Flight { size, time: begun.elapsed(), window: if is_slow { IN_FLIGHT_IF_SLOW } else { IN_FLIGHT } }
    }

    /// Writes a batch to the log if this server leads; otherwise forwards it to the primary.
    async fn send(&self, batch: &Batch) -> Result<Vec<Outcome>> {
        // Only the primary takes such a batch. If it is rejected, `propose_all` retries the own commands.
        let forwarded = batch.has_forwarded();
        // Enter the gate before checking who leads. After a transfer of leadership, waiting
        // commands then go to the new primary.
        let writing = self.admission.enter().await;
        match self.core.leader() {
            Some(_) if batch.has_turn_before(self.core.term()) => Err(self.core.not_primary()),
            Some(id) if id == self.core.id => self.write(batch.commands()).await,
            Some(id) if !forwarded && self.core.working_leader() == Some(id) => {
                drop(writing);
                stages::end(Stage::Queue);
                self.forward(id, batch).await.inspect(|_| stages::end(Stage::Forward))
            }
            Some(_) if forwarded => Err(self.core.not_primary()),
            _ => Err(self.core.no_primary()),
        }
    }

    /// Writes one log entry and waits until it is applied here.
    async fn write<'a, I>(&self, commands: I) -> Result<Vec<Outcome>>
    where
        I: IntoIterator<Item = &'a Command, IntoIter: Clone> + Clone,
    {
        self.admission.check_writes()?;
        self.check_room(commands.clone())?;
        if let Err(overloaded) = self.admission.check_load()
            && !self.pass_overload(commands.clone())
        {
            return Err(overloaded);
        }
        self.admission.disk.count_claims(commands.clone());
        self.append(commands).await
    }

    /// Returns the header of the next entry, as soon as this primary knows its clocks.
    async fn header(&self, only_renews: impl Fn() -> bool) -> Result<Header> {
        let term = self.core.term();
        self.caught_up_with(term).await?;
        loop {
            let header = self.state.read_sized(|machine, size| {
                let Stamp { time, uptime, key_clock } =
                    self.clock.settled_stamp(term, machine, &only_renews)?;
                let is_disk_overgrown = self.admission.disk.is_overgrown(size);
                Some(Header {
                    time,
                    uptime,
                    key_clock,
                    bounds: self.capacity.bounds(machine, size, is_disk_overgrown),
                })
            });
            if let Some(header) = header.map_err(|e| self.lifecycle.broken(&e))? {
                return Ok(header);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
            if self.core.leading_term() != Some(term) {
                return Err(self.core.no_primary());
            }
        }
    }

    /// Like [`Self::write`], without asking whether this server accepts writes.
    async fn append<'a, I>(&self, commands: I) -> Result<Vec<Outcome>>
    where
        I: IntoIterator<Item = &'a Command, IntoIter: Clone>,
    {
        let commands = commands.into_iter();
        // A new token gets its lifetime from the logged time.
        let only_renews = || {
            self.pass_overload(commands.clone())
                && commands.clone().all(|it| it.service != delta::ACCESS_SERVICE)
        };
        let header = self.header(only_renews).await?;
        let _in_flight = self.clock.uptime.begin_entry();
        sometimes::ENTRY.reach();
        let (entry, write) = {
            let _order = self.order.lock();
            let entry = self.state.propose(header, commands).map_err(|e| self.lifecycle.broken(&e))?;
            stages::end(Stage::Queue);
            (entry.clone(), started(self.core.raft.client_write(entry)))
        };
        match write.await {
            Ok(written) if is_void(&written.data.0) => {
                let text = "the log has changed since the dry run of the command; retry";
                Err(NodeError::not_applied(Code::NoPrimary, text).retry_after(20))
            }
            Ok(written) => {
                let committed = self.state.log().committed_at(written.log_id.index);
                stages::end_at(Stage::Commit, committed.unwrap_or_else(Instant::now));
                stages::end(Stage::Apply);
                Ok(written.data.0)
            }
            Err(RaftError::Fatal(e)) => Err(self.lifecycle.fatal(e)),
            // openraft checks these conditions before it appends, so nothing was applied.
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(ForwardToLeader {
                reason: ForwardReason::LeaseExpired | ForwardReason::LeadershipTransfer,
                ..
            }))) => {
                self.state.withdraw(&entry);
                Err(self.core.no_primary())
            }
            // `ForwardToLeader` with another reason does not prove that the entry was not appended
            // before.
            Err(RaftError::APIError(
                ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_),
            )) => {
                sometimes::DEPOSED_WITH_ENTRY.reach();
                let text = "this server lost leadership before the command was committed. To find out its \
                            outcome, retry with the same session and sequence";
                let error = NodeError::unknown(Code::NoPrimary, text).with_primary(self.core.leader_url());
                Err(error.retry_after(50))
            }
            Err(e) => Err(NodeError::unknown(Code::Failed, e.to_string())),
        }
    }

    /// Forwards the commands to the primary, node `id`.
    async fn forward(&self, id: NodeId, batch: &Batch) -> Result<Vec<Outcome>> {
        let commands = || batch.commands();
        let request = if commands().any(|command| command.fence.is_some()) {
            Request::ProposeFenced(commands().map(|c| (c.author, c.fence, c.clone())).collect())
        } else if commands().any(|command| command.author != Author::default()) {
            Request::ProposeFor(commands().map(|c| (c.author, c.clone())).collect())
        } else {
            Request::Propose(commands().cloned().collect())
        };
        self.ask_primary(id, &request).await
    }

    /// Sends a request that has outcomes to the primary, node `id`.
    pub(super) async fn ask_primary(&self, id: NodeId, request: &Request) -> Result<Vec<Outcome>> {
        let Some(info) = self.core.member(id) else {
            return Err(self.core.no_primary());
        };
        let lane = self.lanes.to(id, &info);
        let answer = tokio::select! {
            biased;
            answer = lane.call(request, FORWARD_TIMEOUT) => answer,
            // Stop waiting when another server has become the primary. A hanging primary would
            // otherwise block the few slots in flight, and commands for its successor could not be
            // sent.
            () = self.core.succeeded(id) => {
                sometimes::DEPOSED_WITH_FORWARDED.reach();
                let text = format!("the primary {} was replaced before it answered. To find out the outcome \
                                    of the command, retry with the same session and sequence", info.name);
                let error = NodeError::unknown(Code::NoPrimary, text).with_primary(self.core.leader_url());
                return Err(error.retry_after(20));
            }
        };
        match answer {
            Ok(Reply::Propose(outcomes)) => Ok(outcomes),
            Ok(_) => Err(NodeError::unknown(Code::Failed, "the primary sent a reply of the wrong type")),
            Err(e) if e.not_sent() => {
                let text = format!("the primary {} is unreachable: {e}", info.name);
                Err(NodeError::not_applied(Code::NoPrimary, text).retry_after(100))
            }
            Err(CallError::Peer(e)) => Err(e),
            Err(e) => {
                let text = format!(
                    "the primary {} did not answer: {e}. To find out the outcome of the command, retry with \
                     the same session and sequence",
                    info.name
                );
                Err(NodeError::unknown(Code::Timeout, text))
            }
        }
    }
}

/// Polls `future` once, so that a message that it sends is in its queue when this returns.
fn started<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let mut future = Box::pin(future);
    // A task that has used up its budget would otherwise yield before it sends.
    match unconstrained(&mut future).now_or_never() {
        Some(output) => Either::Left(ready(output)),
        None => Either::Right(future),
    }
}

/// Adds the times of a batch to those of the current request, and returns the request's outcomes.
fn timed(done: Result<(Vec<Outcome>, &Stages)>) -> Result<Vec<Outcome>> {
    let (outcomes, batch) = done.inspect_err(|_| stages::end(Stage::Unanswered))?;
    stages::add_batch(batch);
    Ok(outcomes)
}

/// The error for a command that was applied but has no outcome.
pub(crate) fn no_outcome() -> NodeError {
    NodeError::unknown(Code::Failed, "the command has no outcome")
}

/// A batch that is done.
struct Flight {
    size: Size,
    time: Duration,
    /// How many batches may be in flight from now on.
    window: usize,
}

impl Flight {
    /// Tells the queue, and returns the window.
    fn land(self, inbox: &Inbox) -> usize {
        inbox.done(self.size, self.time);
        self.window
    }
}

/// Returns the time between two small batches if the quorum is far away. If it is near, a small batch waits
/// for the answer to the previous one.
fn gap_at(distance: Duration) -> Option<Duration> {
    (distance >= 2 * MIN_GAP).then(|| MIN_GAP.max(distance / IN_FLIGHT_IF_FAR as u32))
}

/// Runs the proposer's loop for one queue.
pub(crate) async fn run(proposer: Arc<Proposer>, mut inbox: Inbox) {
    let mut in_flight = FuturesUnordered::new();
    let mut small_in_flight = FuturesUnordered::new();
    let mut window = IN_FLIGHT;
    let mut last_sent = Instant::now();
    loop {
        let waiting = inbox.waiting();
        let is_primary = proposer.core.is_leader();
        // In a message with batches, a small request would wait here for a free slot, and then on the primary for
        // all earlier messages.
        if !is_primary
            && !inbox.is_express
            && small_in_flight.len() < IN_FLIGHT
            && let Some(small) = inbox.take_small()
        {
            small_in_flight.push(started(proposer.dispatch(small)));
            continue;
        }
        // A follower sends its batch immediately, because the primary combines it with others anyway.
        let limit = if inbox.is_express {
            IN_FLIGHT
        } else if waiting.is_large() || !is_primary {
            window
        } else {
            1
        };
        let has_room = window == IN_FLIGHT && in_flight.len() < IN_FLIGHT_IF_FAR;
        let early = match gap_at(proposer.core.distance()) {
            Some(gap) if waiting.requests > 0 && has_room && inbox.has_little_in_flight() => {
                Some(last_sent + gap)
            }
            _ => None,
        };
        if (in_flight.len() < limit && waiting.requests > 0) || early.is_some_and(|at| at <= Instant::now()) {
            inbox.fit_to(proposer.state.command_time());
            let batch = inbox.gather(is_primary).await;
            if batch.size().requests == 0 {
                continue;
            }
            in_flight.push(proposer.dispatch(batch));
            last_sent = Instant::now();
            assert!(in_flight.len() <= IN_FLIGHT_IF_FAR, "too many batches are in flight");
            // Poll the new future once, so that the batch is sent before the loop waits.
            if let Some(Some(flight)) = in_flight.next().now_or_never() {
                window = flight.land(&inbox);
            }
            continue;
        }
        tokio::select! {
            biased;
            Some(flight) = in_flight.next(), if !in_flight.is_empty() => window = flight.land(&inbox),
            Some(flight) = small_in_flight.next(), if !small_in_flight.is_empty() => inbox.small_done(flight.size),
            () = inbox.changed() => {}
            Some(()) = OptionFuture::from(early.map(sleep_until)) => {}
        }
    }
}
