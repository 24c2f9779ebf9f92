//! How much work three servers finish beyond their capacity, and while many keys expire.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quorate_harness::wire::{self, Connection};
use quorate_harness::{Cluster, Setup, ok, step, story};
use serde_json::{Value, json};
use tokio::time::{interval, sleep, timeout};

use crate::report::spread;

/// A client gives up after this time.
const PATIENCE: Duration = Duration::from_secs(5);
const BATCH: usize = 1_024;
/// The share of the capacity that must be answered in time, in percent.
const UNDER_OVERLOAD: f64 = 80.0;
/// The share of their rate that writes must keep while keys expire.
const DURING_EXPIRY: f64 = 60.0;
/// A key whose TTL ends this much later is removed after all others.
const LAST_KEY_DELAY: Duration = Duration::from_secs(2);

/// Sends one request again and again to the primary, on an idle connection or else on a new one. It writes
/// raw bytes, because an unoptimised HTTP client would take a fifth of the machine from the servers.
#[derive(Clone)]
struct Sender {
    address: String,
    request: &'static str,
    idle: Arc<Mutex<Vec<Connection>>>,
}

impl Sender {
    fn new(primary: &str, path: &str, body: &Value) -> Self {
        let (address, body) = (address_of(primary), body.to_string());
        let request = format!(
            "POST /v1/{path} HTTP/1.1\r\nhost: {address}\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        Self { address: address.to_owned(), request: request.leak(), idle: Arc::default() }
    }

    /// Returns the status, or 0 without an answer.
    async fn send(&self) -> u16 {
        timeout(PATIENCE, self.exchange()).await.ok().and_then(Result::ok).unwrap_or(0)
    }

    async fn exchange(&self) -> io::Result<u16> {
        let idle = self.idle.lock().expect("no panic").pop();
        let mut connection = match idle {
            Some(connection) => connection,
            None => Connection::open(&self.address).await?,
        };
        connection.send(self.request.as_bytes()).await?;
        let answer = connection.answer().await?;
        if answer.header("connection") != Some("close") {
            self.idle.lock().expect("no panic").push(connection);
        }
        Ok(answer.status)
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
    wire::need_open_files(7_000);
    let cluster = &Cluster::with(Setup { secured: false, ..Setup::bare(3) }).await;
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
    let mut watch = watch_expiry(cluster, primary, end + LAST_KEY_DELAY).await;
    assert!(Instant::now() + time / 4 < end, "the second round took three times as long as the first");
    let sender = Sender::new(primary, "counter/add", &json!({"amount": 1}));
    tokio::time::sleep_until((end - time / 4).into()).await;
    let before = sender.rate(64, tokio::time::sleep_until(end.into())).await;
    let removed = async { drop(watch.read_until("event: last").await.expect("the last removal")) };
    let share = 100.0 * sender.rate(64, removed).await / before;
    ok!("{share:.0} % of {before:.0} adds a second; the keys were removed after {:.0?}", end.elapsed());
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

/// Returns a watch whose first event is the removal of a key that expires at `end`.
async fn watch_expiry(cluster: &Cluster, primary: &str, end: Instant) -> Connection {
    let ttl = end.duration_since(Instant::now()).as_millis() as u64;
    let set = json!({"counter": "last", "value": 1, "ttl_ms": ttl});
    let url = format!("{primary}/v1/keys/set");
    let reply =
        cluster.until("the last key is set", async || cluster.http.post(&url, &set).await?.if_final());
    assert_eq!(reply.await.status, 200);
    let address = address_of(primary);
    let mut watch = Connection::open(address).await.expect("a connection");
    let request = format!("GET /v1/watch?service=counter&topic=last HTTP/1.1\r\nhost: {address}\r\n\r\n");
    watch.send(request.as_bytes()).await.expect("sent");
    assert!(watch.head().await.expect("a response").starts_with("HTTP/1.1 200"));
    watch
}

fn address_of(url: &str) -> &str {
    url.trim_start_matches("http://")
}
