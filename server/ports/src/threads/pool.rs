//! A runtime whose threads start when it is first used, so that an idle server has none.

use std::io;
use std::panic::catch_unwind;
use std::sync::OnceLock;

use quorate_storage::task::panic_text;
use tokio::runtime::{Builder, Handle, Runtime};

#[derive(Debug, Default)]
pub(super) enum Pool {
    #[default]
    None,
    /// A runtime of the embedding program.
    Given(Handle),
    /// `runtime` holds `None` if it could not start.
    Own { name: &'static str, threads: usize, runtime: OnceLock<Option<Runtime>> },
}

impl Pool {
    /// `name` is the name of the threads, as `top -H` shows it.
    pub(super) fn own(name: &'static str, threads: usize) -> Self {
        if threads == 0 { Self::None } else { Self::Own { name, threads, runtime: OnceLock::new() } }
    }

    /// Returns the runtime, and starts it if necessary.
    pub(super) fn handle(&self) -> Option<&Handle> {
        match self {
            Self::None => None,
            Self::Given(handle) => Some(handle),
            Self::Own { name, threads, runtime } => {
                let warn = |error: &io::Error| {
                    tracing::warn!(%error, name, threads, "cannot start threads, continuing without them");
                };
                let runtime = runtime.get_or_init(|| start(name, *threads).inspect_err(warn).ok());
                runtime.as_ref().map(Runtime::handle)
            }
        }
    }
}

/// Even one thread gets a multi-thread runtime. Waking a task of a current-thread runtime from
/// outside takes a system call each time.
fn start(name: &str, threads: usize) -> io::Result<Runtime> {
    // Tokio panics if the system refuses the first thread.
    catch_unwind(|| {
        Builder::new_multi_thread().worker_threads(threads).thread_name(name).enable_all().build()
    })
    .unwrap_or_else(|panic| Err(io::Error::other(panic_text(&*panic).to_owned())))
}

impl Drop for Pool {
    fn drop(&mut self) {
        if let Self::Own { runtime, .. } = self
            && let Some(runtime) = runtime.take().flatten()
        {
            // Unlike a plain drop, this does not wait for the threads, so a task may do it.
            runtime.shutdown_background();
        }
    }
}
