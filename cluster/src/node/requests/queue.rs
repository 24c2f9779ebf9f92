//! The proposer's queue: its limits, and how waiting commands are combined into log entries.
//!
//! Requests add themselves to the last [`Group`] under one lock. The proposer is woken for a new group,
//! and when the next entry is worth sending, but not for each request.
//!
//! The queue is limited by waiting time. It takes any burst until it has to refuse a request that could no
//! longer be answered in time. It then refuses the backlog too, and keeps only the newest requests that fit
//! into one entry. From then on it *sheds*: it refuses new requests at once while the oldest one has waited
//! for [`SHORT_WAIT`], or for two entries if those take longer. It also sheds if a port has no room for more
//! requests. A few short commands still pass, so that a flood of batches does not starve them.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_machine::delta::{Command, MAX_DELTAS_PER_ENTRY, Outcome};
use quorate_machine::envelope;
use quorate_storage::ram::Memory;
use tokio::sync::{Notify, SetOnce, oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::group::Group;
use crate::error::{Code, NodeError};
use crate::stages::Stages;

/// Maximum number of requests that wait for an entry, and of those that are held back.
const MAX_WAITING: usize = 16_384;
/// Maximum total size of the commands that have no outcome yet, in bytes. It is less on a small machine.
const MAX_WAITING_BYTES: usize = 64 << 20;
/// Without overload, no request waits this long for its entry.
const SHORT_WAIT: Duration = Duration::from_millis(200);
/// The queue expects no entry to take longer. One that did has probably met a fault that is over.
const MAX_FLIGHT: Duration = Duration::from_secs(1);
/// The queue sheds for this long after its last refusal.
const SHED_TIME: Duration = Duration::from_secs(2);
/// Maximum size of an entry in bytes. A single request may exceed it.
const MAX_ENTRY_BYTES: usize = 1 << 20;
/// An entry should apply within this time, because all other work of its server waits meanwhile. A single
/// request may exceed it.
const ENTRY_TIME: Duration = Duration::from_millis(50);
/// An entry with at least this many commands does not wait for the entry in flight. A smaller entry
/// waits, because each entry costs every server several hundred microseconds, whatever its size.
/// Twice as many clients split into two halves: one half gets its answers while the other half's
/// entry is being written, so neither half waits (design/consensus.md).
const LARGE: usize = 128;
/// An entry of [`CROWD`] commands is also large from this many bytes on. Long commands, such as the
/// pipelines of Redis clients, are as much work as many short ones.
const LARGE_BYTES: usize = 8 << 10;
/// While the queue sheds, it takes this many requests with one short command for each entry. That is at most a
/// quarter of the entry, so a flood of such requests is shed too.
const SPARED: usize = LARGE / 2;
/// Before the queue closes an entry, it yields to the runtime, which serves the connections that
/// have requests. The queue closes the entry after one round without new requests. If the entry is
/// smaller than the previous one, it waits for this many rounds, because the previous entry's
/// clients have their answers and are about to send again.
const EMPTY_ROUNDS: usize = 8;
/// From this many concurrent requests on, most come from clients that send the next request when
/// they have the answer. Without a pause, these clients split into two halves: one half gets its
/// answers while the other half's entry is in flight. That doubles the entries for the same number
/// of commands, which pays only if each half fills a [`LARGE`] entry.
const CROWD: usize = 32;
/// Maximum time that an entry waits for the rest of a crowd.
const CROWD_PAUSE: Duration = Duration::from_millis(2);

type Result<T> = std::result::Result<T, NodeError>;

/// The outcomes of a group's commands, and the times of the batch that they were part of.
type Done = Result<(Vec<Outcome>, Stages)>;

/// Commands that stay together in one entry: one client's request or batch, or a batch from a
/// follower.
pub(super) struct Submission<'a> {
    pub(super) commands: &'a Arc<Vec<Command>>,
    pub(super) deadline: Instant,
    /// Whether the commands came from a follower. They are not forwarded again, so that they cannot
    /// go round in circles.
    pub(super) forwarded: bool,
    /// Whether the commands must stay behind those of all earlier submissions that have this flag.
    pub(super) ordered: bool,
    /// For the commands of a turn, its term. They go ahead of those that its hold blocks.
    pub(super) turn: Option<u64>,
}

/// A request in the queue.
pub(super) struct Pending {
    done: Arc<SetOnce<Done>>,
    /// The positions of its commands in their group.
    range: Range<usize>,
}

impl Pending {
    /// Waits for the outcomes, and returns them with the times of their batch.
    pub(super) async fn outcomes(&self) -> Result<(Vec<Outcome>, &Stages)> {
        let (outcomes, times) = self.done.wait().await.as_ref().map_err(NodeError::clone)?;
        Ok((outcomes[self.range.clone()].to_vec(), times))
    }
}

/// An amount of requests.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Size {
    pub(super) requests: usize,
    commands: usize,
    /// Like `commands`, but an atomic batch counts with all its parts.
    work: usize,
    bytes: usize,
}

impl Size {
    fn plus(self, more: Self) -> Self {
        Self {
            requests: self.requests + more.requests,
            commands: self.commands + more.commands,
            work: self.work + more.work,
            bytes: self.bytes + more.bytes,
        }
    }

    fn minus(self, part: Self) -> Self {
        Self {
            requests: self.requests - part.requests,
            commands: self.commands - part.commands,
            work: self.work - part.work,
            bytes: self.bytes - part.bytes,
        }
    }

    fn fits_entry(self) -> bool {
        self.fits(MAX_DELTAS_PER_ENTRY)
    }

    fn fits(self, max_work: usize) -> bool {
        self.work <= max_work && self.bytes <= MAX_ENTRY_BYTES
    }

    fn is_one_short_command(self) -> bool {
        self.work == 1 && self.bytes <= LARGE_BYTES / CROWD
    }

    /// Whether these requests are single commands, as opposed to batches or long values.
    fn is_single(self) -> bool {
        self.work == self.requests && self.bytes <= self.requests * LARGE_BYTES
    }

    /// Whether an entry of this size is sent without waiting for the one in flight.
    pub(super) fn is_large(self) -> bool {
        self.work >= LARGE || self.commands >= CROWD && self.bytes >= LARGE_BYTES || !self.fits_entry()
    }
}

/// The time from the start of one hold to the next. It is closed when all its groups are answered.
type Epoch = watch::Sender<()>;

/// What decides whether a request joins the last group.
#[derive(Clone, Copy)]
struct Grouping {
    /// See [`Contents::max_work`].
    max_work: usize,
    /// See [`Queue::is_long`].
    is_long: bool,
}

/// A group of requests, which fit into one entry.
struct Waiting {
    requests: Vec<Arc<Vec<Command>>>,
    size: Size,
    forwarded: bool,
    ordered: bool,
    /// The term of the first turn that has a command here. Such a group is a *barrier*: it stays behind all
    /// earlier ones. A script needs that order while it blocks other commands.
    turn: Option<u64>,
    opened: Instant,
    group: Group<Done>,
    reply: oneshot::Sender<Done>,
    _epoch: watch::Receiver<()>,
}

impl Waiting {
    fn open(&Submission { deadline, forwarded, ordered, .. }: &Submission<'_>, epoch: &Epoch) -> Self {
        let (reply, done) = oneshot::channel();
        let stopped = || {
            Err(NodeError::unknown(Code::ShuttingDown, "this server stopped before the command was finished"))
        };
        let wait = async move {
            match timeout_at(deadline, done).await {
                Ok(done) => done.unwrap_or_else(|_| stopped()),
                Err(_) => Err(timed_out()),
            }
        };
        let group = Group::open(deadline, wait, stopped);
        Self {
            requests: Vec::new(),
            size: Size::default(),
            forwarded,
            ordered,
            turn: None,
            opened: Instant::now(),
            group,
            reply,
            _epoch: epoch.subscribe(),
        }
    }

    fn takes(&self, request: &Submission<'_>, size: Size, Grouping { max_work, is_long }: Grouping) -> bool {
        // A group moves as a whole. A single command that shares it with a batch could not overtake the backlog.
        if is_long && self.size.is_single() != size.is_single() {
            return false;
        }
        self.forwarded == request.forwarded
            && self.ordered == request.ordered
            && self.size.plus(size).fits(max_work)
            && self.group.suits(request.deadline)
    }

    /// Whether the group has waited so long that an entry which takes `flight` would end too late for it.
    fn is_late(&self, now: Instant, flight: Duration) -> bool {
        self.group.deadline() <= now + flight.min(now - self.opened)
    }

    /// Whether its clients have stopped waiting. One that does not wait at all still gets its command applied.
    fn is_abandoned(&self, now: Instant) -> bool {
        !self.forwarded && now - self.opened >= SHORT_WAIT && self.group.is_empty()
    }
}

/// Groups in the order of their arrival. Invariant: `size` is the sum of theirs.
#[derive(Default)]
pub(super) struct Batch {
    groups: VecDeque<Waiting>,
    size: Size,
}

impl Batch {
    pub(super) fn commands(&self) -> impl Iterator<Item = &Command> + Clone {
        self.groups.iter().flat_map(|group| &group.requests).flat_map(|commands| commands.iter())
    }

    pub(super) fn size(&self) -> Size {
        self.size
    }

    /// Whether some commands must not be forwarded.
    pub(super) fn has_forwarded(&self) -> bool {
        self.groups.iter().any(|group| group.forwarded)
    }

    /// Whether some commands come from a turn that began before `term`. Another primary may have changed the
    /// keys that it held.
    pub(super) fn has_turn_before(&self, term: u64) -> bool {
        self.groups.iter().any(|group| group.turn.is_some_and(|began| began < term))
    }

    /// Passes the outcomes, or the error, to the waiting requests.
    pub(super) fn answer(self, outcomes: Result<Vec<Outcome>>, times: Stages) {
        let mut outcomes = outcomes.and_then(|outcomes| {
            if outcomes.len() == self.size.commands {
                return Ok(outcomes.into_iter());
            }
            Err(NodeError::unknown(
                Code::Failed,
                "the number of outcomes differs from the number of commands",
            ))
        });
        for Waiting { size, reply, .. } in self.groups {
            let _ = reply.send(match &mut outcomes {
                Ok(outcomes) => Ok((outcomes.take(size.commands).collect(), times)),
                Err(error) => Err(error.clone()),
            });
        }
    }

    fn push(&mut self, group: Waiting) {
        self.size = self.size.plus(group.size);
        self.groups.push_back(group);
    }

    /// Adds a request to the last group, or opens one if `admit` allows it.
    fn add(
        &mut self,
        request: &Submission<'_>,
        size: Size,
        grouping: Grouping,
        epoch: &Epoch,
        admit: impl FnOnce() -> Result<()>,
    ) -> Result<Pending> {
        if self.size.requests >= MAX_WAITING {
            return Err(overloaded());
        }
        if !self.groups.back().is_some_and(|last| last.takes(request, size, grouping)) {
            admit()?;
            self.push(Waiting::open(request, epoch));
        }
        let last = self.groups.back_mut().expect("a group takes the request");
        let range = last.size.commands..last.size.commands + size.commands;
        last.turn = last.turn.or(request.turn);
        last.requests.push(Arc::clone(request.commands));
        (last.size, self.size) = (last.size.plus(size), self.size.plus(size));
        Ok(Pending { done: last.group.join(), range })
    }

    /// How long the oldest group has waited.
    fn longest_wait(&self) -> Duration {
        self.groups.front().map_or(Duration::ZERO, |oldest| oldest.opened.elapsed())
    }

    fn is_slow(&self) -> bool {
        self.longest_wait() >= SHORT_WAIT
    }

    /// Refuses the groups that are late or abandoned. Returns whether any was late.
    fn refuse_hopeless(&mut self, flight: Duration) -> bool {
        let now = Instant::now();
        let mut was_late = false;
        for _ in 0..self.groups.len() {
            let Some(group) = self.groups.pop_front() else { break };
            let is_late = group.is_late(now, flight);
            was_late |= is_late;
            if is_late || group.is_abandoned(now) {
                self.refuse(group);
            } else {
                self.groups.push_back(group);
            }
        }
        was_late
    }

    /// Refuses the oldest groups until the others fit into one entry.
    fn refuse_backlog(&mut self) {
        while !self.size.fits_entry()
            && self.groups.len() > 1
            && let Some(group) = self.groups.pop_front()
        {
            self.refuse(group);
        }
    }

    /// Refuses a group that the caller has removed from `groups`.
    fn refuse(&mut self, group: Waiting) {
        self.size = self.size.minus(group.size);
        let _ = group.reply.send(Err(overloaded()));
    }

    /// Returns the index of the first forwarded group, unless that group is a barrier.
    fn first_that_overtakes(&self) -> Option<usize> {
        self.groups.iter().position(|group| group.forwarded).filter(|at| self.groups[*at].turn.is_none())
    }

    /// Takes the first groups, up to the limits of an entry. A single group may exceed them.
    ///
    /// In a slow queue, forwarded groups come first. Their requests have waited on a follower already, and
    /// its other requests wait for them. Small groups are added at the end.
    fn take_entry(&mut self, max_work: usize) -> Self {
        let is_slow = self.is_slow();
        let mut entry = Self::default();
        let mut prefers_forwarded = is_slow;
        loop {
            let forwarded = prefers_forwarded.then(|| self.first_that_overtakes()).flatten();
            prefers_forwarded = forwarded.is_some();
            let at = forwarded.unwrap_or(0);
            let Some(group) = self.groups.remove(at) else { break };
            if !entry.groups.is_empty() && !entry.size.plus(group.size).fits(max_work) {
                self.groups.insert(at, group);
                break;
            }
            entry.push(group);
        }
        if is_slow {
            self.add_small_groups(&mut entry);
        }
        self.size = self.size.minus(entry.size);
        entry
    }

    /// Moves small groups into `entry`, so that a single command does not wait for a backlog of large
    /// batches. Together they stay small, so the backlog loses little time.
    fn add_small_groups(&mut self, entry: &mut Self) {
        let mut added = Size::default();
        let mut is_behind_barrier = false;
        for group in std::mem::take(&mut self.groups) {
            is_behind_barrier |= group.turn.is_some();
            let fits = !added.plus(group.size).is_large() && entry.size.plus(group.size).fits_entry();
            if fits && !group.ordered && !is_behind_barrier {
                added = added.plus(group.size);
                entry.push(group);
            } else {
                self.groups.push_back(group);
            }
        }
    }
}

/// Selects the commands that are held back while scripts have their turn.
type Blocks = Box<dyn Fn(&Command) -> bool + Send>;

#[derive(Default)]
struct Contents {
    waiting: Batch,
    blocks: Option<Blocks>,
    held: Batch,
    epoch: Epoch,
    earlier_epochs: Vec<Epoch>,
    in_flight: Size,
    /// How many commands fit into [`ENTRY_TIME`].
    max_work: usize,
    /// The number of concurrent requests: those that were in flight or waiting when the last entry
    /// was done. It decays when there are fewer.
    crowd: usize,
    /// How long the next entry may take, judged by the last one.
    flight: Duration,
    /// Until when the queue sheds.
    sheds_until: Option<Instant>,
    /// How many requests have passed the shedding since the last entry.
    spared: usize,
    /// Whether the proposer has stopped.
    is_closed: bool,
}

impl Contents {
    fn bytes(&self) -> usize {
        self.waiting.size.bytes + self.held.size.bytes + self.in_flight.bytes
    }

    fn is_long(&self) -> bool {
        self.bytes() > MAX_ENTRY_BYTES
            || self.waiting.size.work + self.in_flight.work > self.max_work
            || self.waiting.is_slow()
    }

    /// Whether a new request must be refused because of the waiting time. A refusal prolongs that state.
    fn sheds(&mut self) -> bool {
        self.sheds_until.take_if(|until| *until <= Instant::now());
        let sheds = self.sheds_until.is_some() && self.waiting.longest_wait() >= SHORT_WAIT.max(self.flight);
        if sheds {
            self.begin_shedding();
        }
        sheds
    }

    /// Whether a request may pass the shedding. This counts it.
    fn spares(&mut self, size: Size) -> bool {
        let spares = size.is_one_short_command() && self.spared < SPARED;
        self.spared += usize::from(spares);
        spares
    }

    fn begin_shedding(&mut self) {
        self.sheds_until = Some(Instant::now() + SHED_TIME);
    }

    /// Whether 7/8 of the crowd have sent their next request.
    fn has_crowd(&self) -> bool {
        self.waiting.size.requests >= self.crowd * 7 / 8
    }

    /// The proposer is woken when this changes.
    fn milestones(&self) -> (usize, bool, bool) {
        (self.waiting.groups.len(), self.has_crowd(), self.waiting.size.is_large())
    }
}

/// The side of the queue that requests use.
pub(super) struct Queue {
    contents: Mutex<Contents>,
    max_bytes: usize,
    changed: Notify,
}

impl Queue {
    pub(super) fn new(memory: Memory) -> (Arc<Self>, Inbox) {
        let max_bytes = memory.scale(MAX_WAITING_BYTES);
        let contents = Mutex::new(Contents { max_work: MAX_DELTAS_PER_ENTRY, ..Contents::default() });
        let queue = Arc::new(Self { contents, max_bytes, changed: Notify::new() });
        (Arc::clone(&queue), Inbox { queue, expected: 0, is_express: false })
    }

    /// Whether a new request would have to wait for several entries, or for slow ones.
    pub(super) fn is_long(&self) -> bool {
        self.contents.lock().is_long()
    }

    /// Fails if [`Self::submit`] would refuse a batch now, because of the waiting time.
    pub(super) fn check_wait(&self) -> Result<()> {
        if self.contents.lock().sheds() { Err(overloaded()) } else { Ok(()) }
    }

    /// Begins to shed, if the queue is slow. The backlog stays, because it can still be answered in time.
    pub(super) fn shed_if_slow(&self) {
        let mut contents = self.contents.lock();
        if contents.waiting.is_slow() {
            contents.begin_shedding();
        }
    }

    /// Queues a request. `admit` decides for its whole group, so only the first request calls it.
    ///
    /// # Errors
    /// Those of `admit`, and `Overloaded` when the queue is full. Nothing was applied.
    pub(super) fn submit(
        &self,
        request: &Submission<'_>,
        admit: impl FnOnce() -> Result<()>,
    ) -> Result<Pending> {
        let commands = request.commands;
        let size = Size {
            requests: 1,
            commands: commands.len(),
            work: commands.iter().map(envelope::count_parts).sum(),
            bytes: commands.iter().map(Command::size).sum(),
        };
        let mut locked = self.contents.lock();
        let contents = &mut *locked;
        if contents.is_closed {
            return Err(NodeError::not_applied(
                Code::ShuttingDown,
                "this server has stopped; use another server",
            ));
        }
        let is_full = contents.bytes() > 0 && contents.bytes() + size.bytes > self.max_bytes;
        if is_full || contents.sheds() && !contents.spares(size) {
            return Err(overloaded());
        }
        let grouping = Grouping { max_work: contents.max_work, is_long: contents.is_long() };
        if request.turn.is_none()
            && contents.blocks.as_ref().is_some_and(|blocks| commands.iter().any(blocks))
        {
            return contents.held.add(request, size, grouping, &contents.epoch, admit);
        }
        let before = contents.milestones();
        let pending = contents.waiting.add(request, size, grouping, &contents.epoch, admit)?;
        if contents.milestones() != before {
            drop(locked);
            self.changed.notify_one();
        }
        Ok(pending)
    }

    /// Holds back each new request with a command that `blocks` accepts, until [`Self::release`].
    pub(super) fn hold(&self, blocks: Blocks) {
        let contents = &mut *self.contents.lock();
        contents.blocks = Some(blocks);
        contents.earlier_epochs.push(std::mem::take(&mut contents.epoch));
        contents.earlier_epochs.retain(|epoch| !epoch.is_closed());
    }

    /// Waits until all requests from before the last [`Self::hold`] are answered.
    pub(super) async fn drain(&self) {
        let epochs = self.contents.lock().earlier_epochs.clone();
        for epoch in epochs {
            epoch.closed().await;
        }
    }

    /// Queues the requests that were held back, in their order.
    pub(super) fn release(&self) {
        let mut contents = self.contents.lock();
        contents.blocks = None;
        for group in std::mem::take(&mut contents.held).groups {
            if contents.waiting.size.requests + group.size.requests > MAX_WAITING {
                let _ = group.reply.send(Err(overloaded()));
                continue;
            }
            contents.waiting.push(group);
            self.changed.notify_one();
        }
    }
}

/// The side of the queue that the proposer's loop uses. Dropping it ends all waiting requests.
pub(crate) struct Inbox {
    queue: Arc<Queue>,
    /// The expected size of the next entry: the number of commands in the previous one. It decays
    /// when the entries get smaller.
    expected: usize,
    /// An express queue sends each request at once if fewer than four of its entries are in flight.
    pub(super) is_express: bool,
}

impl Inbox {
    pub(super) fn waiting(&self) -> Size {
        self.queue.contents.lock().waiting.size
    }

    /// Whether all commands in flight would fit into one entry.
    pub(super) fn has_little_in_flight(&self) -> bool {
        self.queue.contents.lock().in_flight.fits_entry()
    }

    /// Waits until it is worth looking at [`Self::waiting`] again.
    pub(super) async fn changed(&self) {
        self.queue.changed.notified().await;
    }

    /// Takes the requests for the next entry. On the primary it may pause for a crowd. The batch is
    /// empty if all were refused.
    pub(super) async fn gather(&mut self, primary: bool) -> Batch {
        let (crowd, in_flight) = {
            let contents = self.queue.contents.lock();
            (contents.crowd, contents.in_flight.requests)
        };
        // A lone client has nobody to wait for.
        if crowd + in_flight > 1 && !self.is_express {
            self.await_ready().await;
        }
        if primary && in_flight == 0 && crowd >= CROWD && !self.is_express {
            // If the crowd does not arrive in time, the entry is sent without it.
            let _ = timeout(CROWD_PAUSE, self.await_crowd()).await;
        }
        let mut contents = self.queue.contents.lock();
        let flight = contents.flight;
        if contents.waiting.refuse_hopeless(flight) {
            contents.waiting.refuse_backlog();
            contents.begin_shedding();
        }
        let max_work = contents.max_work;
        let batch = contents.waiting.take_entry(max_work);
        contents.spared = 0;
        contents.in_flight = contents.in_flight.plus(batch.size);
        self.expected = batch.size.commands.max(self.expected * 7 / 8);
        batch
    }

    /// Takes the small requests out of a long queue, for a message of their own. `None` if there are none.
    pub(super) fn take_small(&self) -> Option<Batch> {
        let contents = &mut *self.queue.contents.lock();
        if !contents.is_long() {
            return None;
        }
        let mut small = Batch::default();
        contents.waiting.add_small_groups(&mut small);
        if small.groups.is_empty() {
            return None;
        }
        contents.waiting.size = contents.waiting.size.minus(small.size);
        contents.in_flight = contents.in_flight.plus(small.size);
        Some(small)
    }

    /// Records that a batch from [`Self::take_small`] is done. Its time says nothing about the next entry.
    pub(super) fn small_done(&self, size: Size) {
        let mut contents = self.queue.contents.lock();
        contents.in_flight = contents.in_flight.minus(size);
    }

    /// Fits the next entries to the time in which this server applies a command.
    pub(super) fn fit_to(&self, command_time: Duration) {
        let fitting = ENTRY_TIME.div_duration_f64(command_time) as usize;
        self.queue.contents.lock().max_work = fitting.clamp(2 * LARGE, MAX_DELTAS_PER_ENTRY);
    }

    /// Records that a batch of this size is done, and has taken the time `flight`.
    pub(super) fn done(&self, size: Size, flight: Duration) {
        let mut contents = self.queue.contents.lock();
        // The next entry may be slower.
        contents.flight = MAX_FLIGHT.min(2 * flight);
        assert!(size.requests <= contents.in_flight.requests, "more requests are done than were in flight");
        let concurrent = contents.in_flight.requests + contents.waiting.size.requests;
        contents.crowd = concurrent.max(contents.crowd * 7 / 8);
        contents.in_flight = contents.in_flight.minus(size);
    }

    /// Lets the requests that are ready now enter the queue.
    async fn await_ready(&self) {
        let mut size = self.waiting();
        let mut empty = 0;
        while size.fits_entry() {
            tokio::task::yield_now().await;
            let before = std::mem::replace(&mut size, self.waiting());
            empty += usize::from(size.commands == before.commands);
            if empty > 0 && (size.commands >= self.expected || empty == EMPTY_ROUNDS) {
                return;
            }
        }
    }

    async fn await_crowd(&self) {
        let is_enough = |contents: &Contents| contents.has_crowd() || contents.waiting.size.is_large();
        while !is_enough(&self.queue.contents.lock()) {
            self.changed().await;
        }
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        *self.queue.contents.lock() = Contents { is_closed: true, ..Contents::default() };
    }
}

fn overloaded() -> NodeError {
    let text = "too many commands are waiting on this server; retry later";
    NodeError::not_applied(Code::Overloaded, text).retry_after(100)
}

/// The error for queued commands that have no outcome at their deadline.
pub(super) fn timed_out() -> NodeError {
    let text = "no majority of the servers stored the command in time. To learn whether it was applied, retry \
                with the same session and sequence number";
    NodeError::unknown(Code::Timeout, text)
}

#[cfg(test)]
mod tests;
