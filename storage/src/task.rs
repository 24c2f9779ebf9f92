//! Helpers for tasks that other parts of the process need. By default, a panic silently ends only
//! its own task. These helpers report the panic, and restart the task or stop its owner.
//!
//! Tasks of a single connection or request do not need them: a panic closes the connection, and the
//! client notices.

use std::any::Any;
use std::fmt::Display;
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::LazyLock;
use std::time::Duration;

use futures_util::FutureExt as _;
pub use quorate_machine::panics::panic_text;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use crate::fs::FileSystem;

/// The pause between a panic and the next attempt.
const PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of threads for [`Blocking::compute`]. More would take the CPU from a server's own thread.
const COMPUTING_THREADS: usize = 4;

/// Only its pool of blocking threads is used. A semaphore in front of the common pool would not do: each turn
/// would wait for the server's busy thread, and requests would queue where nothing sheds them.
static COMPUTING: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_current_thread().max_blocking_threads(COMPUTING_THREADS).thread_name("computing").build()
});

/// Where blocking disk operations run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Blocking {
    /// On tokio's pool of blocking threads, so that they do not delay other tasks.
    #[default]
    Pool,
    /// On the calling thread. For simulations, because threads would finish in a different order in
    /// each run.
    Inline,
}

impl Blocking {
    /// Where the operations of `fs` run.
    pub(crate) fn of(fs: &dyn FileSystem) -> Self {
        if fs.is_simulated() { Self::Inline } else { Self::Pool }
    }

    /// Runs `work`.
    ///
    /// # Errors
    /// If `work` panics in the pool, or the runtime shuts down first.
    pub async fn run<R: Send + 'static>(self, work: impl FnOnce() -> R + Send + 'static) -> io::Result<R> {
        match self {
            Self::Pool => tokio::task::spawn_blocking(work).await.map_err(io::Error::other),
            Self::Inline => Ok(work()),
        }
    }

    /// Like [`Self::run`], for `work` that waits for nothing but the CPU. All such work shares a few threads.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub async fn compute<R: Send + 'static>(
        self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> io::Result<R> {
        match self {
            Self::Pool => {
                let pool = COMPUTING.as_ref().map_err(io::Error::other)?;
                pool.spawn_blocking(work).await.map_err(io::Error::other)
            }
            Self::Inline => Ok(work()),
        }
    }
}

/// Spawns a task that its owner needs. If the task panics, `fail` receives the cause, and should
/// stop the owner.
pub fn spawn_vital(
    name: &'static str,
    task: impl Future<Output = ()> + Send + 'static,
    fail: impl FnOnce(String) + Send + 'static,
) -> JoinHandle<()> {
    tokio::spawn(vital(name, task, fail).boxed())
}

/// The task of [`spawn_vital`], for callers that spawn it in another way.
pub async fn vital(name: &'static str, task: impl Future<Output = ()>, fail: impl FnOnce(String)) {
    if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
        fail(format!("its task \"{name}\" panicked: {}", panic_text(&*panic)));
    }
}

/// Spawns the task that `make` creates. After a panic, creates and runs it again. Ends when the
/// task returns.
pub fn spawn_restarting<F>(
    name: impl Display + Send + 'static,
    mut make: impl FnMut() -> F + Send + 'static,
) -> JoinHandle<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    let restarting = async move {
        while let Err(panic) = caught(&mut make).await {
            tracing::error!(task = %name, cause = panic_text(&*panic), "task panicked, restarting it");
            tokio::time::sleep(PAUSE).await;
        }
    };
    tokio::spawn(restarting.boxed())
}

/// Runs the task, and catches panics in `make` and in the task.
async fn caught<F: Future<Output = ()>>(make: impl FnOnce() -> F) -> Result<(), Box<dyn Any + Send>> {
    AssertUnwindSafe(async move { make().await }).catch_unwind().await
}

/// Runs `work`, and converts a panic into an error. For callers that handle errors, but would wait
/// forever after a panic.
///
/// # Errors
/// The errors of `work`, and its panic.
pub async fn panic_to_error<T>(name: &str, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let done = AssertUnwindSafe(work).catch_unwind().await;
    done.unwrap_or_else(|panic| Err(io::Error::other(format!("{name} panicked: {}", panic_text(&*panic)))))
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_panic_of_a_vital_task_is_reported_to_its_owner() {
        let (failed, cause) = oneshot::channel();
        spawn_vital("test", async { panic!("number {}", 7) }, move |cause| failed.send(cause).unwrap());
        assert_eq!(cause.await.unwrap(), "its task \"test\" panicked: number 7");
        let (failed, cause) = oneshot::channel::<String>();
        spawn_vital("test", async {}, move |cause| failed.send(cause).unwrap()).await.unwrap();
        assert!(cause.await.is_err(), "a normal end was reported as a panic");
    }

    #[tokio::test(start_paused = true)]
    async fn a_restarting_task_continues_after_panics() {
        let runs = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&runs);
        let task = spawn_restarting("test", move || {
            let run = counted.fetch_add(1, Ordering::Relaxed);
            assert!(run != 1, "while it is created");
            async move { assert!(run > 2, "while it runs") }
        });
        task.await.unwrap();
        assert_eq!(runs.load(Ordering::Relaxed), 4);
    }

    #[tokio::test]
    async fn computations_share_a_few_threads_and_do_not_wait_for_the_caller() {
        let (report, reports) = std::sync::mpsc::channel();
        let computations = (0..64).map(|_| {
            let report = report.clone();
            Blocking::Pool.compute(move || {
                std::thread::sleep(Duration::from_millis(2));
                report.send(std::thread::current().id()).unwrap();
            })
        });
        let mut computations = Vec::from_iter(computations.map(Box::pin));
        computations.iter_mut().for_each(|computation| drop(computation.now_or_never()));
        let next_thread = |_| reports.recv_timeout(Duration::from_secs(60)).expect("a computation ends");
        let threads: HashSet<_> = (0..64).map(next_thread).collect();
        assert!(threads.len() <= COMPUTING_THREADS, "{} threads", threads.len());
    }

    #[tokio::test]
    async fn a_panic_becomes_an_error() {
        let error = panic_to_error("apply", async { panic!("no") }).await as io::Result<()>;
        assert_eq!(error.unwrap_err().to_string(), "apply panicked: no");
        assert_eq!(panic_to_error("apply", async { Ok(3) }).await.unwrap(), 3);
    }
}
