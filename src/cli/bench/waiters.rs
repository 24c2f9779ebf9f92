//! The idle waiters of `--waiters`. They use the Rust client, so they renew their lease and repeat
//! their long polls as those of a program do.

use std::sync::Arc;
use std::time::Duration;

use quorate_client::{Client, LockGuard};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::load::Shared;

/// Maximum number of waiters that join the queue at the same time.
const AT_ONCE: u32 = 64;
/// The pause between two looks at the queue.
const PAUSE: Duration = Duration::from_millis(5);

/// A lock that is held, and the tasks that wait for it. Dropping this ends them.
pub(super) struct Waiters {
    _tasks: JoinSet<()>,
    _guard: LockGuard,
}

/// Takes a lock, and returns when `count` others wait for it. Each step may take up to `patience`.
pub(super) async fn queue(
    shared: &Arc<Shared>,
    count: u32,
    patience: Duration,
) -> Result<Option<Waiters>, String> {
    if count == 0 {
        return Ok(None);
    }
    let client = shared.client().await.build().map_err(|error| error.to_string())?;
    // An earlier run's lock stays until its lease expires.
    let name = format!("bench-idle-{}", rand::random::<u32>());
    let guard = step(patience, client.lock(&name)).await?;
    let mut tasks = JoinSet::new();
    for waiting in 1..=count {
        tasks.spawn(wait(client.clone(), name.clone(), Arc::clone(shared)));
        if waiting.is_multiple_of(AT_ONCE) || waiting == count {
            step(patience, await_queue(&client, &name, waiting)).await?;
        }
    }
    Ok(Some(Waiters { _tasks: tasks, _guard: guard }))
}

async fn step<T>(
    patience: Duration,
    work: impl Future<Output = quorate_client::Result<T>>,
) -> Result<T, String> {
    match timeout(patience, work).await {
        Ok(result) => result.map_err(|error| format!("cannot queue the waiters: {error}")),
        Err(_) => Err(format!(
            "cannot queue the waiters within {} s; see `quorate cluster status`",
            patience.as_secs()
        )),
    }
}

async fn await_queue(client: &Client, name: &str, length: u32) -> quorate_client::Result<()> {
    while client.locks().show(name).await?.waiting < u64::from(length) {
        sleep(PAUSE).await;
    }
    Ok(())
}

/// Waits for the lock. Counts an error if the wait ends.
async fn wait(client: Client, name: String, shared: Arc<Shared>) {
    shared.count_error(match client.lock(&name).await {
        Ok(_) => "an idle waiter got its lock, because the holder lost it".to_owned(),
        Err(error) => format!("an idle waiter has failed: {error}"),
    });
}
