//! A covered task: one future, and a tokio task on each side that can poll it, its *driver*.
//!
//! Invariants:
//! - A driver takes the future out while it polls. So only one polls, and neither waits for the other.
//! - After each move, the new side polls the future. That replaces its wakers, and moves its timers and
//!   sockets.
//! - After [`Task::leave`], the standby thread never takes the future again.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::task::AbortHandle;

use super::{SCOPE, Scope, Shared, Side};

pub(super) struct Task {
    pub(super) shared: Arc<Shared>,
    id: u64,
    slot: Mutex<Slot>,
}

#[derive(Default)]
struct Slot {
    future: Option<BoxFuture<'static, ()>>,
    phase: Phase,
    /// The wakers of the drivers, by [`Side`].
    wakers: [Option<Waker>; 2],
    has_standby_driver: bool,
    /// Whether the driver on the main thread has not run since the last [`Task::ping`].
    is_pinged: bool,
}

#[derive(Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    #[default]
    Covered,
    Left,
    Ended,
}

impl Task {
    pub(super) fn spawn(shared: Arc<Shared>, future: BoxFuture<'static, ()>) -> AbortHandle {
        let id = shared.next_id.fetch_add(1, Ordering::Relaxed);
        let slot = Mutex::new(Slot { future: Some(future), ..Slot::default() });
        let task = Arc::new(Self { shared, id, slot });
        task.shared.tasks.lock().insert(id, Arc::clone(&task));
        // After the insertion, so that no move misses the task.
        if task.shared.side() == Side::Standby {
            task.wake(Side::Standby);
        }
        task.shared.main.spawn(MainDriver(Arc::clone(&task)).run()).abort_handle()
    }

    /// Makes the driver on `side` run. That on the standby thread starts when it is first needed.
    pub(super) fn wake(self: &Arc<Self>, side: Side) {
        let mut slot = self.slot.lock();
        let starts = side == Side::Standby && !std::mem::replace(&mut slot.has_standby_driver, true);
        let waker = slot.wakers[side as usize].take();
        drop(slot);
        waker.into_iter().for_each(Waker::wake);
        if starts {
            self.shared.standby.spawn(Arc::clone(self).run_on_standby());
        }
    }

    /// Wakes the driver on the main thread. Returns whether it has run since the last call.
    pub(super) fn ping(self: &Arc<Self>) -> bool {
        let has_run = !std::mem::replace(&mut self.slot.lock().is_pinged, true);
        self.wake(Side::Main);
        has_run
    }

    pub(super) fn is_covered(&self) -> bool {
        self.slot.lock().phase == Phase::Covered
    }

    /// Ends the cover. Only the future calls this, while it is polled.
    pub(super) fn leave(&self) {
        self.shared.tasks.lock().remove(&self.id);
        let mut slot = self.slot.lock();
        slot.phase = slot.phase.max(Phase::Left);
    }

    fn end(&self) {
        self.shared.tasks.lock().remove(&self.id);
        let slot = std::mem::replace(&mut *self.slot.lock(), Slot { phase: Phase::Ended, ..Slot::default() });
        slot.wakers.into_iter().flatten().for_each(Waker::wake);
    }

    async fn run_on_standby(self: Arc<Self>) {
        let polling = poll_fn(|context| self.poll(Side::Standby, context));
        if AssertUnwindSafe(polling).catch_unwind().await.is_err() {
            self.end();
        }
    }

    /// Polls the future if it is the turn of `side`. Is ready when the cover has ended.
    fn poll(self: &Arc<Self>, side: Side, context: &mut Context<'_>) -> Poll<()> {
        let mut slot = self.slot.lock();
        slot.is_pinged &= side != Side::Main;
        slot.wakers[side as usize].get_or_insert_with(|| context.waker().clone()).clone_from(context.waker());
        let future = match slot.phase {
            Phase::Covered => slot.future.take_if(|_| self.shared.side() == side),
            // The standby thread is still in the poll in which the task has left.
            Phase::Left if side == Side::Main && slot.future.is_none() => None,
            Phase::Left | Phase::Ended => return Poll::Ready(()),
        };
        drop(slot);
        let Some(mut future) = future else { return Poll::Pending };
        if SCOPE.sync_scope(Scope::Task(Arc::clone(self), side), || future.poll_unpin(context)).is_ready() {
            self.end();
            return Poll::Ready(());
        }
        let mut slot = self.slot.lock();
        if slot.phase == Phase::Ended {
            return Poll::Ready(());
        }
        slot.future = Some(future);
        if slot.phase == Phase::Left || self.shared.side() != side {
            // The other driver may have found the slot empty.
            let wakers = std::mem::take(&mut slot.wakers);
            drop(slot);
            wakers.into_iter().flatten().for_each(Waker::wake);
        }
        Poll::Pending
    }
}

/// Owns the task: an abort, a panic or the end of the runtime drops the future.
struct MainDriver(Arc<Task>);

impl MainDriver {
    async fn run(self) {
        poll_fn(|context| self.0.poll(Side::Main, context)).await;
        let uncovered = self.0.slot.lock().future.take();
        if let Some(future) = uncovered {
            future.await;
        }
    }
}

impl Drop for MainDriver {
    fn drop(&mut self) {
        self.0.end();
    }
}
