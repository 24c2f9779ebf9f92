//! Linearizability under faults. Clients concurrently add, set and read counters through all
//! servers, while servers are killed and paused. Porcupine then checks that a single order of the
//! operations explains all replies.
//!
//! The clients do not use `quorate::client`. Each has a session and one request in flight. It sends
//! the request to a random server, and repeats it on the next one if there is no reply. If a client
//! gives up a write, its outcome is unknown: the write may take effect at any later time, or never.
//!
//! `QUORATE_SEED=N` repeats the clients' choices of a failed test, which prints its seed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use quorate_harness::http::{Http, Numbered};
use quorate_harness::linearizable::{Action, Step, is_linearizable};
use quorate_harness::{Cluster, seed};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

const WORKERS: u32 = 6;
const KEYS: usize = 3;
/// Number of operations between two faults.
const SWING: u64 = 80;
/// Time limit of an attempt after a reply. Then the client tries the next server.
const ATTEMPT: Duration = Duration::from_millis(300);
/// Number of writes that are abandoned after one attempt without a reply, so that the history
/// contains unknown outcomes. Each one doubles the checker's work.
const IMPATIENT: i64 = 12;
/// Other writes are retried for this long. After that, their outcome is unknown.
const GIVE_UP: Duration = Duration::from_secs(8);

/// The operations on each counter.
type Histories = [Vec<Step<i64>>; KEYS];

/// A client.
struct Worker {
    random: StdRng,
    http: Http,
    urls: Vec<String>,
    session: u64,
    sequence: u64,
    /// The levels for reads: `linearizable` or `lease`.
    levels: &'static [&'static str],
    /// Time limit of the next attempt.
    limit: Duration,
    /// Number of writes that the workers may still abandon.
    impatience: Arc<AtomicI64>,
    start: Instant,
}

impl Worker {
    async fn run(mut self, stop: Arc<AtomicBool>, count: Arc<AtomicU64>) -> Histories {
        let mut histories = Histories::default();
        while !stop.load(Ordering::Relaxed) {
            let (key, value) = (self.random.random_range(0..KEYS), self.random.random_range(1..1_000_000));
            let called = self.now();
            let (action, found) = match self.random.random_range(0..10) {
                0..4 => (Action::Read, self.get(key).await),
                4..8 => (Action::Update(i64::wrapping_add, value), self.add(key, value).await),
                _ => (Action::Write(value), self.set(key, value).await),
            };
            // A read without a reply does not constrain the order.
            if !matches!((action, found), (Action::Read, None)) {
                histories[key].push(Step { called, returned: found.map(|_| self.now()), found, action });
                count.fetch_add(1, Ordering::Relaxed);
            }
        }
        histories
    }

    fn now(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }

    async fn add(&mut self, key: usize, amount: i64) -> Option<i64> {
        let reply = self.write("counter/add", json!({"name": name(key), "amount": amount})).await?;
        assert_eq!(number(&reply, "value"), number(&reply, "previous") + amount);
        Some(number(&reply, "previous"))
    }

    async fn set(&mut self, key: usize, value: i64) -> Option<i64> {
        let reply = self.write("counter/set", json!({"name": name(key), "value": value})).await?;
        Some(number(&reply, "previous"))
    }

    /// Sends a write to one server after the other. Returns `None` if the outcome is unknown.
    async fn write(&mut self, command: &'static str, body: Value) -> Option<Value> {
        self.sequence += 1;
        // Every earlier write has its reply or was given up.
        let acked = self.sequence - 1;
        let request = Numbered { session: self.session, sequence: self.sequence, acked, command, body };
        let begun = Instant::now();
        let mut server = self.random.random_range(0..self.urls.len());
        loop {
            let sent = attempt(&mut self.limit, self.http.numbered(&self.urls[server], &request)).await;
            let unknown = match sent {
                Ok(Ok(reply)) if reply.status == 200 => return Some(reply.json()),
                Ok(Ok(reply)) => {
                    assert!(reply.is_passing(), "{request:?} got {reply:?}");
                    false
                }
                Ok(Err(error)) => error.sent,
                Err(_) => true,
            };
            let gives_up = unknown
                && self.random.random_bool(0.2)
                && self.impatience.fetch_sub(1, Ordering::Relaxed) > 0;
            if gives_up || begun.elapsed() > GIVE_UP {
                return None;
            }
            server = (server + 1) % self.urls.len();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn get(&mut self, key: usize) -> Option<i64> {
        let server = &self.urls[self.random.random_range(0..self.urls.len())];
        let level = self.levels[self.random.random_range(0..self.levels.len())];
        let url = format!("{server}/v1/counter/get?name={}&read={level}", name(key));
        match attempt(&mut self.limit, self.http.get(&url)).await {
            Ok(Ok(reply)) if reply.status == 200 => Some(number(&reply.json(), "value")),
            Ok(Ok(reply)) => {
                assert!(reply.is_passing(), "{url} got {reply:?}");
                None
            }
            Ok(Err(_)) | Err(_) => None,
        }
    }
}

/// Waits for `reply` for at most `limit`, which doubles with each timeout in a row. With a fixed limit, the
/// clients would get nothing done on a busy machine where every reply takes longer.
async fn attempt<T>(limit: &mut Duration, reply: impl Future<Output = T>) -> Result<T, Elapsed> {
    let outcome = timeout(*limit, reply).await;
    *limit = if outcome.is_ok() { ATTEMPT } else { (*limit * 2).min(GIVE_UP / 2) };
    outcome
}

fn name(key: usize) -> String {
    format!("key-{key}")
}

fn number(reply: &Value, field: &str) -> i64 {
    reply[field].as_i64().unwrap_or_else(|| panic!("no {field} in {reply}"))
}

/// The running clients.
struct Recording {
    stop: Arc<AtomicBool>,
    count: Arc<AtomicU64>,
    workers: Vec<JoinHandle<Histories>>,
}

impl Recording {
    async fn start(cluster: &Cluster, levels: &'static [&'static str]) -> Self {
        let (stop, count) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let impatience = Arc::new(AtomicI64::new(IMPATIENT));
        let (seed, start) = (seed(), Instant::now());
        let mut workers = Vec::new();
        for number in 0..WORKERS {
            let session = cluster.http.session(&cluster.url(&cluster.primary().await), 120_000).await;
            let (http, urls) = (Http::new(), cluster.urls());
            let worker = Worker {
                random: StdRng::seed_from_u64(seed.wrapping_add(u64::from(number))),
                http,
                urls,
                session,
                sequence: 0,
                levels,
                limit: ATTEMPT,
                impatience: Arc::clone(&impatience),
                start,
            };
            workers.push(tokio::spawn(worker.run(Arc::clone(&stop), Arc::clone(&count))));
        }
        Self { stop, count, workers }
    }

    /// Waits for [`SWING`] further operations.
    async fn progress(&self, cluster: &Cluster) {
        let goal = self.count.load(Ordering::Relaxed) + SWING;
        cluster
            .until("the clients have done more operations", async || {
                assert!(!self.workers.iter().any(JoinHandle::is_finished), "a client has failed, see above");
                let count = self.count.load(Ordering::Relaxed);
                if count >= goal { Ok(()) } else { Err(format!("{count} of {goal} operations")) }
            })
            .await;
    }

    async fn check(self) {
        self.stop.store(true, Ordering::Relaxed);
        let all = try_join_all(self.workers).await.expect("a client has failed, see above");
        for key in 0..KEYS {
            let history = Vec::from_iter(all.iter().flat_map(|histories| &histories[key]).copied());
            assert!(is_linearizable(&history), "no order explains {history:?}");
        }
    }
}

#[tokio::test]
async fn histories_are_linearizable_while_servers_are_killed() {
    let cluster = Cluster::for_failover().await;
    let recording = Recording::start(&cluster, &["linearizable", "lease"]).await;
    for _ in 0..2 {
        for is_primary in [true, false] {
            recording.progress(&cluster).await;
            let victim = if is_primary { cluster.primary().await } else { cluster.backup().await };
            cluster.kill9(&victim);
            recording.progress(&cluster).await;
            cluster.restart(&victim).await;
        }
        recording.progress(&cluster).await;
        cluster.kill9_all();
        cluster.names().iter().for_each(|name| cluster.start_server(name));
    }
    cluster.wait_all_ready().await;
    recording.progress(&cluster).await;
    recording.check().await;
    cluster.equal_hashes().await;
}

/// A paused primary does not know that it was replaced. Its clients must not notice that.
#[tokio::test]
async fn histories_are_linearizable_while_the_primary_is_paused() {
    // The pauses cause the elections. With a short election timeout, a busy machine would cause them all the time.
    let cluster = Cluster::start(3).await;
    let recording = Recording::start(&cluster, &["linearizable"]).await;
    for _ in 0..3 {
        recording.progress(&cluster).await;
        let primary = cluster.primary().await;
        cluster.pause(&primary);
        recording.progress(&cluster).await;
        cluster.resume(&primary);
    }
    cluster.wait_all_ready().await;
    recording.progress(&cluster).await;
    recording.check().await;
    cluster.equal_hashes().await;
}
