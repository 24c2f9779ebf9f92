//! Limits how long a server takes to stop, even if its disk hangs.
//!
//! A graceful shutdown waits for the disk: for the last flush and for the log's thread. A disk that
//! hangs can also block the thread that serves requests. A separate thread therefore waits for the
//! same signals, and ends the process if the shutdown takes too long. No data is lost: acknowledged
//! commands are on disk, and the next start replays the log.

use std::io;
use std::time::Duration;

use quorate_ports::outlet;

use quorate_agent::process::signals::{Received, Signals};

/// Maximum time from the signal to the end of the process. A graceful shutdown takes up to 8 s: two
/// leadership transfers, and the open requests.
const LIMIT: Duration = Duration::from_secs(12);

/// Ends the process with exit code 1 if it still runs [`LIMIT`] after a SIGTERM, SIGINT or SIGQUIT.
///
/// # Errors
/// If the system cannot start the thread or register the signal handlers.
pub(crate) fn end_in_time() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut signals = runtime.block_on(async { Signals::listen() })?;
    let waiting = move || {
        runtime.block_on(async {
            while signals.next().await == Received::Hangup {}
            tokio::time::sleep(LIMIT).await;
        });
        tracing::error!(
            seconds = LIMIT.as_secs(),
            hint = "keep the directory; the next start replays the log",
            "shutdown timed out: the disk does not respond"
        );
        outlet::finish();
        std::process::exit(1);
    };
    std::thread::Builder::new().name("signals".to_owned()).spawn(waiting).map(drop)
}
