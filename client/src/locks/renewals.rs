//! Combines the renewals of a client with many leases into batches.
//!
//! A batch is only a short cut. It does not pass a server's overload, and reports no errors: a lease
//! that it has not renewed in time sends a renewal of its own. But thousands of those would overwhelm a
//! cluster that is just recovering, so a lease first tries further batches.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_api::batch::{Command, Outcome};
use quorate_api::paths;
use quorate_api::problem::code;
use quorate_service::Service as _;
use quorate_services::locks::Locks;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::requests::plain;
use crate::request::{Repeat, Request};
use crate::{Client, Error, Reply, Result, decode, encode};

/// A client that renews at most this many leases sends no batches.
const ALONE_MAX: usize = 100;
/// How long a renewal waits for others.
const GATHER: Duration = Duration::from_millis(50);
/// The time limit of a batch. A lease waits for it at most a tenth of its TTL.
const PATIENCE: Duration = Duration::from_millis(500);
/// Maximum number of renewals in a batch.
const BATCH_MAX: usize = 256;

/// A lease's id, and the channel for the result.
type Waiting = (u64, oneshot::Sender<Combined>);

/// The result of a renewal in a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Combined {
    Renewed,
    /// The next batch may succeed.
    Unanswered,
    /// The client sends no batches, or the cluster has refused this one or the renewal.
    Unavailable,
}

/// The renewals of one client.
#[derive(Debug, Default)]
pub(crate) struct Renewals {
    /// Each lease holds a clone while the client renews it.
    pub(super) leases: Arc<()>,
    /// The renewals that wait for others. The task that sends them owns the list.
    gathering: Mutex<Weak<Mutex<Vec<Waiting>>>>,
}

/// Renews a lease together with others, if the client has many.
pub(super) async fn combine(client: &Client, id: u64, ttl: Duration) -> Combined {
    let renewals = &client.inner.renewals;
    if Arc::strong_count(&renewals.leases) - 1 <= ALONE_MAX {
        return Combined::Unavailable;
    }
    let (done, renewed) = oneshot::channel();
    {
        let mut gathering = renewals.gathering.lock();
        let list = gathering.upgrade().unwrap_or_else(|| {
            let list = Arc::default();
            *gathering = Arc::downgrade(&list);
            tokio::spawn(gather(plain(client), Arc::clone(&list)));
            list
        });
        list.lock().push((id, done));
    }
    match timeout(GATHER + ttl / 10, renewed).await {
        Ok(result) => result.unwrap_or(Combined::Unavailable),
        // The lease is too short to wait for the end of a batch.
        Err(_) if ttl / 10 <= PATIENCE => Combined::Unavailable,
        Err(_) => Combined::Unanswered,
    }
}

async fn gather(client: Client, list: Arc<Mutex<Vec<Waiting>>>) {
    sleep(GATHER).await;
    *client.inner.renewals.gathering.lock() = Weak::new();
    let mut waiting = std::mem::take(&mut *list.lock());
    let mut batches = Vec::new();
    while !waiting.is_empty() {
        batches.push(send(&client, waiting.split_off(waiting.len().saturating_sub(BATCH_MAX))));
    }
    join_all(batches).await;
}

async fn send(client: &Client, batch: Vec<Waiting>) {
    let outcomes =
        renew(client, &batch).await.inspect_err(|error| debug!(%error, "combined renewals failed"));
    for (index, (id, done)) in batch.into_iter().enumerate() {
        let result = match outcomes.as_ref().map(|outcomes| outcomes.get(index)) {
            Ok(Some(Outcome::Reply(reply))) if reply["lease"] == id => Combined::Renewed,
            Err(error) if error.code() == Some(code::OVERLOADED) => Combined::Unavailable,
            Err(Error::NotApplied(_) | Error::Unknown(_)) => Combined::Unanswered,
            _ => Combined::Unavailable,
        };
        // The lease may have stopped waiting.
        let _ = done.send(result);
    }
}

async fn renew(client: &Client, batch: &[Waiting]) -> Result<Vec<Outcome<Value>>> {
    let renewal = |(id, _): &Waiting| Command::new(Locks::NAME, "renew_lease", json!({"lease": id}));
    let body = encode(&batch.iter().map(renewal).collect::<Vec<_>>())?;
    let request = Request { is_urgent: true, ..Request::post(paths::BATCH, body, Repeat::Harmless) };
    let answer = client.call(&request, client.with_timeout(PATIENCE).deadline()).await?;
    decode(answer, true).map(|outcomes: Reply<_>| outcomes.data)
}
