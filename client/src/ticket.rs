//! The numbers (sequences) of a session's commands, which make retries safe.
//!
//! - Each command gets the next number. No number is used twice. The command holds its number (a
//!   [`Ticket`]) until it has its reply or the client gives up.
//! - `acked` is the largest number up to which the client waits for no reply. This includes
//!   commands that the client gave up, because it never sends them again. If a delayed copy of such
//!   a command reaches a server, the server refuses it.
//! - At most [`WINDOW`] numbers are above `acked`, because servers keep 1,024 replies.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

use super::hooks::Call;

/// The maximum number of commands that a client has in flight in its session, and of commands in a
/// batch.
pub const WINDOW: usize = 1_000;

/// The client's state of a session.
#[derive(Debug)]
pub(crate) struct Session {
    id: u64,
    window: Semaphore,
    numbers: Mutex<Numbers>,
    lost: AtomicBool,
    /// Dropped with the session, which ends its keep-alive task.
    _stop: oneshot::Sender<()>,
}

impl Session {
    /// Creates a session whose next number is `next`. When it is dropped, `stop` is dropped too.
    pub(super) fn new(id: u64, next: u64, stop: oneshot::Sender<()>) -> Self {
        Self {
            id,
            window: Semaphore::new(WINDOW),
            numbers: Mutex::new(Numbers::starting_at(next)),
            lost: AtomicBool::new(false),
            _stop: stop,
        }
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    /// The number of the next command.
    pub(super) fn next(&self) -> u64 {
        self.numbers.lock().next
    }

    pub(super) fn is_lost(&self) -> bool {
        self.lost.load(Ordering::Acquire)
    }

    /// Marks the session as lost, so that no more commands use it. Returns whether it was not lost
    /// before.
    pub(super) fn lose(&self) -> bool {
        !self.lost.swap(true, Ordering::AcqRel)
    }

    /// Waits until the window has room, and returns the next `count` numbers. Returns `None` if the
    /// session is lost.
    pub(super) async fn ticket(self: Arc<Self>, count: u32) -> Option<Ticket> {
        // The window is never closed.
        let permits = self.window.acquire_many(count).await.ok()?;
        if self.is_lost() {
            return None;
        }
        permits.forget();
        let first = self.take(count);
        Some(Ticket { session: self, first, count, settled: AtomicBool::new(false) })
    }

    fn take(&self, count: u32) -> u64 {
        let mut numbers = self.numbers.lock();
        let first = numbers.next;
        numbers.next += u64::from(count);
        first
    }

    /// The largest number up to which the client waits for no reply.
    pub(super) fn acked(&self) -> u64 {
        self.numbers.lock().acked
    }

    fn settle(&self, first: u64, count: u32) {
        let freed = self.numbers.lock().settle(first, count);
        self.window.add_permits(freed as usize);
    }
}

/// The numbers of a session: the next one, and those whose replies are settled.
#[derive(Debug)]
struct Numbers {
    next: u64,
    acked: u64,
    /// The settled numbers above `acked`, at most [`WINDOW`].
    settled: BTreeSet<u64>,
}

impl Numbers {
    fn starting_at(next: u64) -> Self {
        let next = next.max(1);
        Self { next, acked: next - 1, settled: BTreeSet::new() }
    }

    /// Records that the client no longer waits for these numbers. Returns by how much `acked` has
    /// increased.
    fn settle(&mut self, first: u64, count: u32) -> u64 {
        self.settled.extend(first..first + u64::from(count));
        let before = self.acked;
        while self.settled.remove(&(self.acked + 1)) {
            self.acked += 1;
        }
        debug_assert!(self.acked < self.next && self.settled.len() <= WINDOW);
        self.acked - before
    }
}

/// The number of one command, or the numbers of one batch. Dropping it settles them: the client no
/// longer waits for a reply.
#[derive(Debug)]
pub(crate) struct Ticket {
    session: Arc<Session>,
    first: u64,
    count: u32,
    settled: AtomicBool,
}

impl Ticket {
    pub(crate) fn session(&self) -> u64 {
        self.session.id
    }

    pub(crate) fn sequence(&self) -> u64 {
        self.first
    }

    pub(crate) fn acked(&self) -> u64 {
        self.session.acked()
    }

    /// The session and the number, if this is the ticket of a single command.
    pub(super) fn single(&self) -> Option<(&Arc<Session>, u64)> {
        (self.count == 1).then_some((&self.session, self.first))
    }

    /// The data of this command for the hooks.
    pub(crate) fn call_to(&self, server: String) -> Call {
        Call { session: self.session.id, sequence: self.first, server }
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.settled.load(Ordering::Acquire)
    }

    /// Records that the client no longer waits for the reply.
    pub(crate) fn settle(&self) {
        if !self.settled.swap(true, Ordering::AcqRel) {
            self.session.settle(self.first, self.count);
        }
    }

    /// Marks the session as lost, so that the next command opens a new one.
    pub(crate) fn session_lost(&self) {
        self.session.lose();
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.settle();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acked_only_increases_over_settled_numbers() {
        let mut numbers = Numbers::starting_at(1);
        numbers.next = 6;
        assert_eq!(numbers.settle(2, 1), 0);
        assert_eq!(numbers.settle(3, 2), 0);
        assert_eq!(numbers.acked, 0);
        assert_eq!(numbers.settle(1, 1), 4);
        assert_eq!(numbers.acked, 4);
        assert_eq!(numbers.settle(5, 1), 1);
        assert!(numbers.settled.is_empty());
    }

    #[test]
    fn a_named_session_continues_with_its_next_number() {
        let numbers = Numbers::starting_at(18);
        assert_eq!((numbers.next, numbers.acked), (18, 17));
    }
}
