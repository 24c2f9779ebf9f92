//! A thread that keeps Raft running while a server's main runtime is blocked.
//!
//! Raft, apply and most requests share one thread, because waking another one costs more than a
//! command. Any of them may block it: with a long command, a disk read or the state's lock. So the
//! tasks behind heartbeats, votes and probes are *covered*. They run on the main thread while a timer there
//! fires on time, the *pulse*, and otherwise on the standby thread.
//!
//! Rules for a covered task:
//! - It calls [`leave`] before it locks the state, reads the disk or runs a user's code.
//! - It starts tasks with [`spawn`], which covers them too.
//! - It uses [`Sleep`] or [`Timeout`] for each timer that must fire on time. Tokio's timers and sockets wait for the
//!   runtime that created them.
//!
//! This crate is internal to Quorate, and its API can change in any release.

mod task;
#[cfg(test)]
mod tests;
mod time;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, RuntimeFlavor};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use self::task::Task;
pub use self::time::{Elapsed, Sleep, Timeout, sleep, sleep_until, timeout};

/// The tasks return to the main thread after this many pulses on time. One long request often follows another.
const CALM_PULSES: u32 = 8;

/// The result of a task. It is an error if the task has panicked, or its runtime has shut down.
pub type JoinHandle<T> = oneshot::Receiver<T>;

/// Where a covered task runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Side {
    Main,
    Standby,
}

/// Code whose new tasks are covered.
enum Scope {
    Task(Arc<Task>, Side),
    Entered(Standby),
}

tokio::task_local! {
    static SCOPE: Scope;
}

/// The standby thread of one server. It ends after the last clone and the last task. The default has
/// no thread and covers nothing, as simulations require.
#[derive(Clone, Default)]
pub struct Standby(Option<Arc<Shared>>);

struct Shared {
    main: Handle,
    standby: Handle,
    last_pulse: Mutex<Instant>,
    has_taken_over: AtomicBool,
    /// The covered tasks, oldest first.
    tasks: Mutex<BTreeMap<u64, Arc<Task>>>,
    next_id: AtomicU64,
}

impl Standby {
    /// Starts the thread, with the current runtime as the main one. It takes over when the last pulse is
    /// two `period`s old.
    ///
    /// # Errors
    /// If the system refuses the thread or its runtime.
    pub async fn start(period: Duration) -> io::Result<Self> {
        let (main, (started, start)) = (Handle::current(), oneshot::channel());
        std::thread::Builder::new().name("standby".to_owned()).spawn(move || {
            let runtime = match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime,
                Err(error) => return drop(started.send(Err(error))),
            };
            let (standby, last_pulse) = (runtime.handle().clone(), Mutex::new(Instant::now()));
            let (has_taken_over, tasks, next_id) = Default::default();
            let shared = Arc::new(Shared { main, standby, last_pulse, has_taken_over, tasks, next_id });
            let watched = Arc::downgrade(&shared);
            drop(started.send(Ok(shared)));
            runtime.block_on(watch(watched, period));
        })?;
        let shared = start.await.map_err(io::Error::other)??;
        tokio::spawn(pulse(Arc::downgrade(&shared), period));
        Ok(Self(Some(shared)))
    }

    /// Runs `work`, and covers the tasks that it starts with [`spawn`].
    pub fn enter<R>(&self, work: impl FnOnce() -> R) -> R {
        SCOPE.sync_scope(Scope::Entered(self.clone()), work)
    }

    /// Like [`Self::enter`], for a future.
    pub fn scope<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        SCOPE.scope(Scope::Entered(self.clone()), work)
    }

    /// The time since the last pulse, while the standby thread runs the covered tasks.
    pub fn stall(&self) -> Option<Duration> {
        let shared = self.0.as_ref().filter(|shared| shared.side() == Side::Standby)?;
        Some(shared.last_pulse.lock().elapsed())
    }
}

/// Spawns a task. It is covered if the caller is, or has entered a [`Standby`].
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    // Tokio's handle would deliver the result only when the main thread runs again.
    let (done, result) = oneshot::channel();
    spawn_abortable(task.map(|output| drop(done.send(output))));
    result
}

/// Like [`spawn`], for a task without a result. An abort takes effect when the main thread runs.
pub fn spawn_abortable(task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
    spawn_boxed(Box::pin(task))
}

/// Not generic, so that tokio's code for a task is compiled only once.
fn spawn_boxed(task: BoxFuture<'static, ()>) -> AbortHandle {
    let shared = SCOPE.try_with(|scope| match scope {
        Scope::Task(task, _) => Some(Arc::clone(&task.shared)),
        Scope::Entered(standby) => standby.0.clone(),
    });
    match shared {
        Ok(Some(shared)) => Task::spawn(shared, task),
        _ => tokio::spawn(task).abort_handle(),
    }
}

/// Whether the current task is covered.
pub fn is_covered() -> bool {
    SCOPE.try_with(|scope| matches!(scope, Scope::Task(task, _) if task.is_covered())).unwrap_or(false)
}

/// Whether the standby thread runs the current task.
pub fn is_here() -> bool {
    SCOPE.try_with(|scope| matches!(scope, Scope::Task(_, Side::Standby))).unwrap_or(false)
}

/// Ends the cover of the current task for good, and waits until it runs on the main thread. It may then block.
pub fn leave() -> impl Future<Output = ()> {
    poll_fn(|context| {
        let side = SCOPE.try_with(|scope| match scope {
            Scope::Task(task, side) => {
                task.leave();
                *side
            }
            Scope::Entered(_) => Side::Main,
        });
        if !matches!(side, Ok(Side::Standby)) {
            return Poll::Ready(());
        }
        // A combinator may poll only the futures that were woken.
        context.waker().wake_by_ref();
        Poll::Pending
    })
}

impl Shared {
    fn side(&self) -> Side {
        if self.has_taken_over.load(Ordering::SeqCst) { Side::Standby } else { Side::Main }
    }

    fn tasks(&self) -> Vec<Arc<Task>> {
        self.tasks.lock().values().cloned().collect()
    }

    fn move_to(&self, side: Side) {
        if self.side() != side {
            self.has_taken_over.store(side == Side::Standby, Ordering::SeqCst);
            self.tasks().iter().for_each(|task| task.wake(side));
            tracing::debug!(to = ?side, "Raft tasks moved");
        }
    }
}

/// Runs on the main thread, and records that tasks run there.
async fn pulse(shared: Weak<Shared>, period: Duration) {
    // With several workers, a task can wait behind a blocked one while this timer fires on another.
    let has_workers = Handle::current().runtime_flavor() != RuntimeFlavor::CurrentThread;
    while let Some(shared) = shared.upgrade() {
        if !has_workers || shared.tasks().iter().filter(|task| !task.ping()).count() == 0 {
            *shared.last_pulse.lock() = Instant::now();
        }
        drop(shared);
        tokio::time::sleep(period).await;
    }
}

/// Runs on the standby thread, and decides where the covered tasks run.
async fn watch(shared: Weak<Shared>, period: Duration) {
    let mut last_stall = Instant::now();
    while let Some(shared) = shared.upgrade() {
        let patience = (2 * period).checked_sub(shared.last_pulse.lock().elapsed());
        if patience.is_none() {
            last_stall = Instant::now();
            shared.move_to(Side::Standby);
        } else if last_stall.elapsed() >= CALM_PULSES * period {
            shared.move_to(Side::Main);
        }
        drop(shared);
        tokio::time::sleep(patience.unwrap_or(period)).await;
    }
}
