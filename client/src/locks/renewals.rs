//! Combines the renewals of a client with many leases into batches.
//!
//! A batch is only a short cut. It does not pass a server's overload, and reports no errors: a lease
//! that it has not renewed in time sends a renewal of its own.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_api::batch::{Command, Outcome};
use quorate_api::paths;
use quorate_service::Service as _;
use quorate_services::locks::Locks;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::requests::plain;
use crate::request::{Repeat, Request};
use crate::{Client, Reply, Result, decode, encode};

/// A client that renews at most this many leases sends no batches.
const ALONE_MAX: usize = 100;
/// How long a renewal waits for others.
const GATHER: Duration = Duration::from_millis(50);
/// The time limit of a batch. A lease waits for it at most a tenth of its TTL.
const PATIENCE: Duration = Duration::from_millis(500);
/// Maximum number of renewals in a batch.
const BATCH_MAX: usize = 256;

/// A lease's id, and the channel that says that it was renewed.
type Waiting = (u64, oneshot::Sender<()>);

/// The renewals of one client.
#[derive(Debug, Default)]
pub(crate) struct Renewals {
    /// Each lease holds a clone while the client renews it.
    pub(super) leases: Arc<()>,
    /// The renewals that wait for others. The task that sends them owns the list.
    gathering: Mutex<Weak<Mutex<Vec<Waiting>>>>,
}

/// Renews a lease together with others, if the client has many. Returns whether that has succeeded.
pub(super) async fn combine(client: &Client, id: u64, ttl: Duration) -> bool {
    let renewals = &client.inner.renewals;
    if Arc::strong_count(&renewals.leases) - 1 <= ALONE_MAX {
        return false;
    }
    let (done, renewed) = oneshot::channel();
    {
        let mut gathering = lock(&renewals.gathering);
        let list = gathering.upgrade().unwrap_or_else(|| {
            let list = Arc::default();
            *gathering = Arc::downgrade(&list);
            tokio::spawn(gather(plain(client), Arc::clone(&list)));
            list
        });
        lock(&list).push((id, done));
    }
    timeout(GATHER + PATIENCE.min(ttl / 10), renewed).await == Ok(Ok(()))
}

async fn gather(client: Client, list: Arc<Mutex<Vec<Waiting>>>) {
    sleep(GATHER).await;
    *lock(&client.inner.renewals.gathering) = Weak::new();
    let mut waiting = std::mem::take(&mut *lock(&list));
    let mut batches = Vec::new();
    while !waiting.is_empty() {
        batches.push(send(&client, waiting.split_off(waiting.len().saturating_sub(BATCH_MAX))));
    }
    for error in join_all(batches).await.into_iter().filter_map(Result::err) {
        debug!(%error, "combined renewals failed, sending each alone");
    }
}

async fn send(client: &Client, batch: Vec<Waiting>) -> Result<()> {
    let renewal = |(id, _): &Waiting| Command::new(Locks::NAME, "renew_lease", json!({"lease": id}));
    let body = encode(&batch.iter().map(renewal).collect::<Vec<_>>())?;
    let request = Request { is_urgent: true, ..Request::post(paths::BATCH, body, Repeat::Harmless) };
    let answer = client.call(&request, client.with_timeout(PATIENCE).deadline()).await?;
    let outcomes: Reply<Vec<Outcome<Value>>> = decode(answer, true)?;
    for ((id, done), outcome) in batch.into_iter().zip(outcomes.data) {
        if matches!(outcome, Outcome::Reply(reply) if reply["lease"] == id) {
            // The lease may have stopped waiting.
            let _ = done.send(());
        }
    }
    Ok(())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No code panics in the middle of a change, so the data is valid even if the lock is poisoned.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
