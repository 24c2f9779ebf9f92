//! The proposer's queue: its limits, and how waiting commands are combined into log entries.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_machine::delta::{Command, MAX_DELTAS_PER_ENTRY, Outcome};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::error::{Code, NodeError};
use crate::stages::Stages;

/// Maximum number of requests that wait in the inbox.
const MAX_WAITING: usize = 16_384;
/// Maximum total size of the waiting commands, in bytes.
const MAX_WAITING_BYTES: usize = 64 << 20;
/// Maximum size of an entry in bytes. A single request may exceed it.
const MAX_ENTRY_BYTES: usize = 1 << 20;
/// An entry with at least this many commands does not wait for the entry in flight. A smaller entry
/// waits, because each entry costs every server several hundred microseconds, whatever its size.
/// Twice as many clients split into two halves: one half gets its answers while the other half's
/// entry is being written, so neither half waits (ADR 0011).
pub(super) const LARGE: usize = 128;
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

/// The outcomes of commands, and the times of the batch that they were part of.
pub(super) type Done = (Vec<Outcome>, Stages);
/// Receives the outcomes of queued commands.
pub(super) type Pending = oneshot::Receiver<Result<Done>>;

/// The sending side of the proposer's inbox.
pub(super) struct Batcher {
    waiting: mpsc::Sender<Waiting>,
    waiting_bytes: Arc<AtomicUsize>,
    hold: Mutex<Option<Hold>>,
}

/// Requests that are kept out of the inbox while scripts have their turn.
struct Hold {
    blocks: Box<dyn Fn(&Command) -> bool + Send>,
    held: Vec<Waiting>,
}

/// Commands that stay together in one entry: one client's request or batch, or a batch from a
/// follower.
pub(super) struct Waiting {
    pub(super) commands: Arc<Vec<Command>>,
    /// Whether the commands came from a follower. They are not forwarded again, so that they cannot
    /// go round in circles.
    pub(super) forwarded: bool,
    pub(super) reply: oneshot::Sender<Result<Done>>,
    budget: Budget,
}

/// The share of the commands in the total size of the queue. Dropping it releases the share.
struct Budget {
    bytes: usize,
    total: Arc<AtomicUsize>,
}

impl Drop for Budget {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Batcher {
    pub(super) fn new() -> (Self, mpsc::Receiver<Waiting>) {
        let (waiting, inbox) = mpsc::channel(MAX_WAITING);
        (Self { waiting, waiting_bytes: Arc::default(), hold: Mutex::default() }, inbox)
    }

    /// Whether a new request would have to wait for several entries.
    pub(super) fn is_long(&self) -> bool {
        self.waiting_bytes.load(Ordering::Relaxed) > MAX_ENTRY_BYTES
            || MAX_WAITING - self.waiting.capacity() > MAX_DELTAS_PER_ENTRY
    }

    /// Queues commands. The receiver gets their outcomes.
    ///
    /// # Errors
    /// `Overloaded` when the queue is full.
    pub(super) fn submit(&self, commands: Arc<Vec<Command>>, forwarded: bool) -> Result<Pending> {
        let (waiting, pending) = self.admit(commands, forwarded)?;
        // The lock stays held, so that no request enters the inbox after a hold has begun to block it.
        match self.lock_hold().as_mut().filter(|hold| waiting.commands.iter().any(&hold.blocks)) {
            Some(hold) if hold.held.len() < MAX_WAITING => hold.held.push(waiting),
            Some(_) => return Err(overloaded()),
            None => self.waiting.try_send(waiting).map_err(|_| overloaded())?,
        }
        Ok(pending)
    }

    /// Like [`Self::submit`], for commands that no hold blocks, and that are not forwarded.
    pub(super) fn submit_past_hold(&self, commands: Arc<Vec<Command>>) -> Result<Pending> {
        let (waiting, pending) = self.admit(commands, true)?;
        self.waiting.try_send(waiting).map(|()| pending).map_err(|_| overloaded())
    }

    /// Holds back each new request with a command that `blocks` accepts, until [`Self::release`].
    pub(super) fn hold(&self, blocks: Box<dyn Fn(&Command) -> bool + Send>) {
        let mut hold = self.lock_hold();
        let held = hold.take().map(|hold| hold.held).unwrap_or_default();
        *hold = Some(Hold { blocks, held });
    }

    /// Queues the requests that were held back, in their order.
    pub(super) fn release(&self) {
        let mut hold = self.lock_hold();
        for waiting in hold.take().into_iter().flat_map(|hold| hold.held) {
            if let Err(full) = self.waiting.try_send(waiting) {
                let _ = full.into_inner().reply.send(Err(overloaded()));
            }
        }
    }

    fn lock_hold(&self) -> MutexGuard<'_, Option<Hold>> {
        self.hold.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts the commands against the size of the queue.
    fn admit(&self, commands: Arc<Vec<Command>>, forwarded: bool) -> Result<(Waiting, Pending)> {
        let bytes = commands.iter().map(Command::size).sum();
        let before = self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        let budget = Budget { bytes, total: Arc::clone(&self.waiting_bytes) };
        if before + bytes > MAX_WAITING_BYTES {
            return Err(overloaded());
        }
        let (reply, pending) = oneshot::channel();
        Ok((Waiting { commands, forwarded, reply, budget }, pending))
    }
}

fn overloaded() -> NodeError {
    let text = "too many commands are waiting on this server; retry later";
    NodeError::not_applied(Code::Overloaded, text).retry_after(50)
}

/// The commands for the next entries.
#[derive(Default)]
pub(super) struct Queue {
    pub(super) waiting: VecDeque<Waiting>,
    pub(super) commands: usize,
    /// The expected size of the next entry: the number of commands in the previous one. It decays
    /// when the entries get smaller.
    expected: usize,
    /// The number of requests in flight.
    in_flight: usize,
    /// The number of concurrent requests: those that were in flight or waiting when the last entry
    /// was done. It decays when there are fewer.
    crowd: usize,
}

impl Queue {
    pub(super) fn has_room(&self) -> bool {
        self.commands < MAX_DELTAS_PER_ENTRY
    }

    pub(super) fn push(&mut self, waiting: Waiting) {
        self.commands += waiting.commands.len();
        self.waiting.push_back(waiting);
    }

    /// Records that `requests` requests that were in flight together are done.
    pub(super) fn done(&mut self, requests: usize) {
        assert!(requests <= self.in_flight, "more requests are done than were in flight");
        self.crowd = (self.in_flight + self.waiting.len()).max(self.crowd * 7 / 8);
        self.in_flight -= requests;
    }

    /// Collects requests that belong into the next entry. On the primary it may pause for a crowd.
    pub(super) async fn gather(&mut self, inbox: &mut mpsc::Receiver<Waiting>, primary: bool) {
        self.gather_ready(inbox).await;
        if primary && self.in_flight == 0 && self.crowd >= CROWD {
            let crowd = self.await_crowd(inbox);
            // If the crowd does not arrive in time, the entry is sent without it.
            let _ = timeout(CROWD_PAUSE, crowd).await;
        }
    }

    /// Collects the requests that are ready now.
    async fn gather_ready(&mut self, inbox: &mut mpsc::Receiver<Waiting>) {
        let mut empty = 0;
        while self.has_room() {
            tokio::task::yield_now().await;
            let before = self.commands;
            self.take_in(inbox);
            empty += usize::from(self.commands == before);
            if empty > 0 && (self.commands >= self.expected || empty == EMPTY_ROUNDS) {
                return;
            }
        }
    }

    /// Waits until 7/8 of the crowd have sent their next request, or until there are enough
    /// commands for a large entry.
    async fn await_crowd(&mut self, inbox: &mut mpsc::Receiver<Waiting>) {
        while self.waiting.len() < self.crowd * 7 / 8 && self.commands < LARGE {
            let Some(waiting) = inbox.recv().await else { return };
            self.push(waiting);
            self.take_in(inbox);
        }
    }

    fn take_in(&mut self, inbox: &mut mpsc::Receiver<Waiting>) {
        while self.has_room()
            && let Ok(waiting) = inbox.try_recv()
        {
            self.push(waiting);
        }
    }

    /// Takes the first waiting requests, up to the limits of an entry.
    pub(super) fn take_batch(&mut self) -> Vec<Waiting> {
        let (mut bytes, mut commands) = (0, 0);
        let fits = |waiting: &&Waiting| {
            bytes += waiting.budget.bytes;
            commands += waiting.commands.len();
            // A single request may exceed the limits.
            let first = commands == waiting.commands.len();
            first || bytes <= MAX_ENTRY_BYTES && commands <= MAX_DELTAS_PER_ENTRY
        };
        let count = self.waiting.iter().take_while(fits).count();
        let batch: Vec<Waiting> = self.waiting.drain(..count).collect();
        let taken: usize = batch.iter().map(|waiting| waiting.commands.len()).sum();
        self.commands -= taken;
        debug_assert_eq!(
            self.commands,
            self.waiting.iter().map(|waiting| waiting.commands.len()).sum::<usize>(),
            "the queue has miscounted its commands"
        );
        self.in_flight += batch.len();
        self.expected = taken.max(self.expected * 7 / 8);
        batch
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    struct Proposer {
        batcher: Batcher,
        inbox: mpsc::Receiver<Waiting>,
        queue: Queue,
    }

    impl Proposer {
        /// Creates a queue in the state after an entry of `crowd` requests.
        fn after(crowd: usize) -> Self {
            let (batcher, inbox) = Batcher::new();
            let mut proposer = Self { batcher, inbox, queue: Queue::default() };
            proposer.arrive(crowd, 1);
            let batch = proposer.queue.take_batch();
            assert_eq!(batch.len(), crowd);
            proposer.queue.done(crowd);
            proposer.queue.expected = 0;
            proposer
        }

        /// Queues `requests` requests with `commands` commands each.
        fn arrive(&mut self, requests: usize, commands: usize) {
            for _ in 0..requests {
                send(&self.batcher, commands);
            }
            self.queue.take_in(&mut self.inbox);
        }

        /// Returns how long the queue collects requests.
        async fn gather(&mut self, primary: bool) -> Duration {
            let begun = Instant::now();
            self.queue.gather(&mut self.inbox, primary).await;
            begun.elapsed()
        }
    }

    fn send(batcher: &Batcher, commands: usize) {
        let commands = vec![Command::sessionless("none", vec![1]); commands];
        // Nobody waits for the reply.
        drop(batcher.submit(Arc::new(commands), false).expect("room"));
    }

    #[tokio::test(start_paused = true)]
    async fn an_entry_waits_until_most_of_the_crowd_is_back() {
        let mut proposer = Proposer::after(40);
        proposer.arrive(20, 1);
        let batcher = std::mem::replace(&mut proposer.batcher, Batcher::new().0);
        tokio::spawn(async move {
            sleep(CROWD_PAUSE / 2).await;
            (0..15).for_each(|_| send(&batcher, 1));
        });
        assert_eq!(proposer.gather(true).await, CROWD_PAUSE / 2);
        assert_eq!(proposer.queue.waiting.len(), 35);
    }

    #[test]
    fn own_and_forwarded_commands_share_an_entry() {
        let Proposer { batcher, mut inbox, mut queue } = Proposer::after(1);
        for forwarded in [false, true, false, true] {
            let commands = vec![Command::sessionless("none", vec![1])];
            drop(batcher.submit(Arc::new(commands), forwarded).expect("room"));
        }
        queue.take_in(&mut inbox);
        assert_eq!(queue.take_batch().len(), 4);
    }

    #[test]
    fn held_requests_follow_the_others_in_their_order() {
        let (batcher, mut inbox) = Batcher::new();
        let request = |body: u8| Arc::new(vec![Command::sessionless("none", vec![body])]);
        let mut queued =
            || Vec::from_iter(std::iter::from_fn(|| Some(inbox.try_recv().ok()?.commands[0].body[0])));
        batcher.hold(Box::new(|command| command.body[0] % 2 == 1));
        (1..=4).for_each(|body| drop(batcher.submit(request(body), false).expect("room")));
        drop(batcher.submit_past_hold(request(5)).expect("room"));
        assert_eq!(queued(), [2, 4, 5]);
        batcher.release();
        drop(batcher.submit(request(7), false).expect("room"));
        assert_eq!(queued(), [1, 3, 7]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_for_a_crowd_is_limited() {
        let mut proposer = Proposer::after(40);
        proposer.arrive(20, 1);
        assert_eq!(proposer.gather(true).await, CROWD_PAUSE);
        // When the requests do not come back, the crowd decays.
        for _ in 0..8 {
            let batch = proposer.queue.take_batch();
            proposer.queue.done(batch.len());
            proposer.arrive(1, 1);
        }
        assert_eq!(proposer.gather(true).await, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_crowd_an_entry_does_not_wait() {
        let mut few = Proposer::after(CROWD - 1);
        few.arrive(1, 1);
        assert_eq!(few.gather(true).await, Duration::ZERO);
        let mut follower = Proposer::after(40);
        follower.arrive(1, 1);
        assert_eq!(follower.gather(false).await, Duration::ZERO);
        let mut large = Proposer::after(40);
        large.arrive(1, LARGE);
        assert_eq!(large.gather(true).await, Duration::ZERO);
        let mut busy = Proposer::after(40);
        busy.arrive(1, 1);
        assert_eq!(busy.queue.take_batch().len(), 1);
        busy.arrive(1, 1);
        assert_eq!(busy.gather(true).await, Duration::ZERO);
    }
}
