//! Reads and changes a cluster with plain HTTP, so neither a client under test nor a proxy takes part.

use std::ops::RangeBounds;

use futures_util::future::select_ok;
use quorate_harness::http::Numbered;
use quorate_harness::{Cluster, ensure};
use serde_json::{Value, json};

use crate::support::until_json;

/// Reads a counter from the server that answers first, because one may hang.
pub(super) async fn read(cluster: &Cluster, name: &str) -> i64 {
    let ask = |url: String| {
        Box::pin(async move { cluster.http.json(&format!("{url}/v1/counter/get?name={name}")).await })
    };
    let answer = async || select_ok(cluster.urls().into_iter().map(ask)).await.map(|(answer, _)| answer);
    cluster.until(&format!("the counter of {name} is read"), answer).await["value"]
        .as_i64()
        .expect("a number")
}

/// Waits until each of these counters is at least `value`.
pub(super) async fn until_counted(cluster: &Cluster, names: &[String], value: i64) {
    for name in names {
        let counted = async || match read(cluster, name).await {
            now if now >= value => Ok(()),
            now => Err(format!("it is {now}")),
        };
        cluster.until(&format!("the counter of {name} is {value}"), counted).await;
    }
}

/// Succeeds if the number of watches and long polls at all servers is in this range.
pub(super) async fn open_waits(cluster: &Cluster, wanted: impl RangeBounds<usize>) -> Result<(), String> {
    let mut open = 0;
    for url in cluster.urls() {
        let metrics = cluster.http.ok(&format!("{url}/metrics")).await?;
        let gauge = metrics.lines().find_map(|line| line.strip_prefix("quorate_watches "));
        open += gauge.expect("the gauge").parse::<usize>().expect("a number");
    }
    ensure(wanted.contains(&open), open)
}

/// Takes a lock for the rest of the case, and returns its token.
pub(super) async fn acquire(cluster: &Cluster, name: &str) -> u64 {
    let grant = command(cluster, "S1", "locks/acquire", json!({"name": name, "ttl_ms": 600_000})).await;
    grant["token"].as_u64().expect("a token")
}

pub(super) async fn until_waiting(cluster: &Cluster, lock: &str, waiters: u64) {
    let url = format!("{}/v1/locks/show?name={lock}", cluster.url("S1"));
    until_json(cluster, &url, |lock| lock["waiting"] == waiters).await;
}

/// Submits a job with two attempts, and returns its id.
pub(super) async fn submit(cluster: &Cluster, queue: &str, payload: &str) -> u64 {
    let job = json!({"queue": queue, "payload": payload, "attempts": 2, "backoff_ms": 10});
    command(cluster, "S1", "jobs/submit", job).await["id"].as_u64().expect("an id")
}

/// Waits until a job has this state, and returns it.
pub(super) async fn until_job(cluster: &Cluster, id: u64, state: &str) -> Value {
    let url = format!("{}/v1/jobs/status?id={id}", cluster.url("S1"));
    until_json(cluster, &url, |job| job["state"] == state).await
}

/// Applies a command exactly once through the server `via`, and returns its reply.
pub(super) async fn command(cluster: &Cluster, via: &str, command: &'static str, body: Value) -> Value {
    let session = cluster.session(via, 600_000).await;
    let reply = cluster.send(via, &Numbered { session, sequence: 1, acked: 0, command, body }).await;
    assert_eq!(reply.status, 200, "{command}: {reply:?}");
    reply.json()
}
