//! How much work three servers finish beyond their capacity, and while many keys expire.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quorate_harness::{Cluster, Setup, http, ok, step, story};
use serde_json::{Value, json};
use tokio::time::{interval, sleep};

use crate::report::spread;

/// A client gives up after this time.
const PATIENCE: Duration = Duration::from_secs(5);
const BATCH: usize = 1_024;
/// The share of the capacity that must be answered in time, in percent.
const UNDER_OVERLOAD: f64 = 80.0;
/// The share of their rate that writes must keep while keys expire.
const DURING_EXPIRY: f64 = 60.0;

/// Sends one request again and again to the primary.
#[derive(Clone)]
struct Sender {
    client: reqwest::Client,
    url: String,
    body: &'static str,
}

impl Sender {
    fn new(primary: &str, path: &str, body: &Value) -> Self {
        let client = http::plain().timeout(PATIENCE).build().expect("a client");
        Self { client, url: format!("{primary}/v1/{path}"), body: body.to_string().leak() }
    }

    /// Returns the status, or 0 without an answer.
    async fn send(&self) -> u16 {
        let Ok(response) = self.client.post(&self.url).body(self.body).send().await else { return 0 };
        let status = response.status().as_u16();
        response.bytes().await.map_or(0, |_| status)
    }

    /// The requests per second that closed loops get done before `end` has ended.
    async fn rate(&self, clients: usize, end: impl Future<Output = ()>) -> f64 {
        let (begun, done) = (Instant::now(), std::cell::Cell::new(0));
        let client = async || {
            loop {
                let is_done = self.send().await == 200;
                done.set(done.get() + u32::from(is_done));
            }
        };
        tokio::select! {
            _ = join_all((0..clients).map(|_| client())) => {}
            () = end => {}
        }
        f64::from(done.get()) / begun.elapsed().as_secs_f64()
    }
}

pub(crate) async fn run(seconds: u32, keys: u32) {
    let cluster = &Cluster::with(Setup::bare(3)).await;
    let primary = cluster.url(&cluster.primary().await);
    let time = Duration::from_secs(seconds.into());
    let shares = [
        (beyond_capacity(cluster, &primary, time).await, UNDER_OVERLOAD),
        (during_expiry(cluster, &primary, time, keys).await, DURING_EXPIRY),
    ];
    assert!(story::quick() || shares.iter().all(|(share, least)| share >= least), "{shares:?}");
}

async fn beyond_capacity(cluster: &Cluster, primary: &str, time: Duration) -> f64 {
    step!("Send batches at three times the capacity, while a client holds a lock");
    let add = |n| json!({"counter": {"add": {"name": format!("c{n}"), "amount": 1}}});
    let sender = Sender::new(primary, "batch", &(0..BATCH).map(add).collect());
    let capacity = sender.rate(16, sleep(time / 4)).await;
    let lock = cluster.client().build().expect("a client").lock("held").await.expect("a lock");
    let (begun, mut requests) = (Instant::now(), Vec::new());
    let mut due = interval(Duration::from_secs_f64(1.0 / (3.0 * capacity)));
    while begun.elapsed() < time {
        let (sent, sender) = (due.tick().await, sender.clone());
        requests.push(tokio::spawn(async move { (sender.send().await, sent.elapsed(), begun.elapsed()) }));
    }
    let answers = Vec::from_iter(join_all(requests).await.into_iter().map(|answer| answer.expect("a task")));
    let with = |wanted| answers.iter().filter(move |(status, ..)| *status == wanted);
    let in_second = |second| with(200).filter(|(.., at)| at.as_secs() == second).count();
    let per_second = Vec::from_iter((0..time.as_secs()).map(in_second));
    let share = 100.0 * per_second.iter().sum::<usize>() as f64 / time.as_secs_f64() / capacity;
    ok!("{share:.0} % of {capacity:.0} batches a second were answered in time; by second: {per_second:?}");
    if with(429).count() > 0 {
        let [_, median, _] = spread(with(429).map(|(_, took, _)| *took));
        ok!("{} of {} got 429, after a median of {median:.0?}", with(429).count(), answers.len());
    }
    ok!("{} got another answer, or none", answers.len() - with(200).count() - with(429).count());
    assert!(!lock.is_lost(), "the holder has lost its lock");
    share
}

async fn during_expiry(cluster: &Cluster, primary: &str, time: Duration, keys: u32) -> f64 {
    step!("Add with 64 clients while {keys} keys expire");
    // The first round shows how long it takes to give all keys the same end.
    let begun = Instant::now();
    set_keys(cluster, primary, keys, begun + Duration::from_hours(1)).await;
    let end = Instant::now() + 3 * begun.elapsed() + time / 2;
    set_keys(cluster, primary, keys, end).await;
    let full = row_memory(cluster, primary).await;
    assert!(Instant::now() + time / 4 < end, "the second round took three times as long as the first");
    let sender = Sender::new(primary, "counter/add", &json!({"amount": 1}));
    tokio::time::sleep_until((end - time / 4).into()).await;
    let before = sender.rate(64, tokio::time::sleep_until(end.into())).await;
    let removed = async {
        // The events of the adds take some of it.
        while row_memory(cluster, primary).await > full / 4 {
            sleep(Duration::from_millis(250)).await;
        }
    };
    let share = 100.0 * sender.rate(64, removed).await / before;
    ok!("{share:.0} % of {before:.0} adds a second; most keys were removed after {:.0?}", end.elapsed());
    share
}

async fn set_keys(cluster: &Cluster, primary: &str, keys: u32, end: Instant) {
    for first in (0..keys).step_by(4_096) {
        let ttl = end.duration_since(Instant::now()).as_millis().max(1) as u64;
        let set = |n| json!({"keys": {"set": {"counter": format!("k{n}"), "value": 1, "ttl_ms": ttl}}});
        let (url, batch) =
            (format!("{primary}/v1/batch"), (first..keys.min(first + 4_096)).map(set).collect());
        let reply = cluster.until("keys are set", async || cluster.http.post(&url, &batch).await?.if_final());
        assert_eq!(reply.await.status, 200);
    }
}

async fn row_memory(cluster: &Cluster, primary: &str) -> u64 {
    let metrics = cluster.http.ok(&format!("{primary}/metrics")).await.expect("metrics");
    let value =
        metrics.lines().find_map(|line| line.strip_prefix("quorate_data_memory_bytes ")?.parse().ok());
    value.expect("the memory of the rows")
}
