//! The idle waiters of `--waiters`. They use the Rust client, so they renew their leases and repeat
//! their long polls as those of a program do.

use std::sync::Arc;
use std::time::Duration;

use quorate_client::{Client, DEFAULT_TTL, LockGuard, LockOptions};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::load::Shared;

/// Maximum number of waiters that join the queue at the same time.
const AT_ONCE: u32 = 64;
/// The pause between two polls of the queue.
const PAUSE: Duration = Duration::from_millis(5);
/// The time for the last long polls to arrive, and for the client's spare connections to come to rest.
const SETTLING: Duration = Duration::from_secs(3);

/// A lock that is held, and the tasks that wait for it. Dropping this ends them.
pub(super) struct Waiters {
    _tasks: JoinSet<()>,
    _guard: LockGuard,
}

/// Takes a lock, and returns when `count` others wait for it. They share one lease, unless they get
/// `own_leases`. Each step may take up to `patience`.
pub(super) async fn queue(
    shared: &Arc<Shared>,
    count: u32,
    own_leases: bool,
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
        let (waiter, lock, shared) = (client.clone(), name.clone(), Arc::clone(shared));
        tasks.spawn(async move {
            shared.count_error(match wait(&waiter, &lock, own_leases).await {
                Ok(()) => "an idle waiter got its lock, because the holder lost it".to_owned(),
                Err(error) => format!("an idle waiter has failed: {error}"),
            });
        });
        if waiting.is_multiple_of(AT_ONCE) || waiting == count {
            step(patience, await_queue(&client, &name, waiting)).await?;
        }
    }
    sleep(SETTLING).await;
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

async fn wait(client: &Client, name: &str, own_lease: bool) -> quorate_client::Result<()> {
    let mut options = LockOptions::default();
    if own_lease {
        options = options.lease(&client.lease(DEFAULT_TTL).await?);
    }
    client.lock_with(name, &options).await.map(drop)
}
