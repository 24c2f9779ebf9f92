//! `quorate dev`: a cluster on this machine, for trials and tests.
//!
//! No process supervises the cluster. Each command finds the running processes in `/proc`, does its
//! work and exits. The processes are the ordinary `server`, `lfd`, `gfd` and `rm`, so they can also
//! be those of another build.

mod claim;
mod cluster;
mod control;
mod demo;
mod directory;
mod invocation;
mod name;
mod options;
mod ports;
mod probe;
mod process;
mod remote;
mod report;
mod trial;
mod up;
mod watch;

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

pub(crate) use self::cluster::Cluster;
pub(crate) use self::demo::{Mode, demo};
pub(crate) use self::invocation::Invocation;
pub(crate) use self::name::{MAX_SERVERS, Name};
pub(crate) use self::options::BASE_PORTS;
pub(crate) use self::remote::Remote;
pub(crate) use self::trial::Trial;
pub(crate) use self::up::Up;
pub(crate) use self::watch::Watch;
use quorate_agent::process::signals::Signals;

/// How long a command waits for something that must happen. Enough for a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);

/// Why a command has not finished.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0}")]
    Failed(String),
    #[error("interrupted")]
    Interrupted,
}

type Result<T = ()> = std::result::Result<T, Error>;

fn fail<T>(text: impl Into<String>) -> Result<T> {
    Err(Error::Failed(text.into()))
}

/// Adds to an IO error what could not be done to which file.
fn cannot(verb: &str, path: &Path) -> impl FnOnce(io::Error) -> Error + use<> {
    let what = format!("cannot {verb} {}", path.display());
    move |error| Error::Failed(format!("{what}: {error}"))
}

/// Prints a line on stderr.
fn note(text: &str) {
    quorate_ports::outlet::note(format!("{text}\n"));
}

/// Polls until `condition` holds. Returns false if it does not hold within `limit`.
async fn within(limit: Duration, mut condition: impl AsyncFnMut() -> bool) -> bool {
    let deadline = Instant::now() + limit;
    while !condition().await {
        if Instant::now() >= deadline {
            return false;
        }
        tokio::time::sleep(POLL).await;
    }
    true
}

/// Abandons `work` at a signal such as Ctrl-C, so that the caller can clean up.
async fn interruptible<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let mut signals = Signals::listen().or_else(|error| fail(format!("cannot handle signals: {error}")))?;
    tokio::select! {
        biased;
        _ = signals.next() => Err(Error::Interrupted),
        result = work => result,
    }
}
