//! Polling with a deadline.

use std::fmt::Debug;
use std::time::{Duration, Instant};

/// Time limit for everything that a cluster does by itself. A healthy cluster needs less than two
/// seconds, but other tests may keep the machine busy.
pub const PATIENCE: Duration = Duration::from_secs(40);
pub const POLL: Duration = Duration::from_millis(25);

/// Polls until `probe` succeeds. After `limit`, returns its last error.
pub async fn within<T>(
    limit: Duration,
    mut probe: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, String> {
    let deadline = Instant::now() + limit;
    loop {
        match probe().await {
            Err(_) if Instant::now() < deadline => {}
            outcome => return outcome,
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Polls until `probe` succeeds. Panics after [`PATIENCE`], with its last error.
pub async fn until<T>(what: &str, probe: impl AsyncFnMut() -> Result<T, String>) -> T {
    let outcome = within(PATIENCE, probe).await;
    outcome.unwrap_or_else(|error| panic!("timed out after {PATIENCE:?} waiting until {what}: {error}"))
}

/// Turns a condition into the result of a probe. The error shows `seen`.
pub fn ensure(condition: bool, seen: impl Debug) -> Result<(), String> {
    if condition { Ok(()) } else { Err(format!("{seen:?}")) }
}
