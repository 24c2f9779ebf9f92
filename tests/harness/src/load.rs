//! Clients that add continuously, and a check that each add was applied exactly once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorate_client::{Client, ClientBuilder, CounterReply, Error, ReadLevel, Reply};
use tokio::task::JoinHandle;

use crate::{Cluster, POLL, ensure};

/// The clients continue at full speed for this many adds after [`Load::progress`], so that the next
/// fault hits requests in flight. Then they slow down, which leaves the cores to other tests.
const OVERRUN: u64 = 100;
const STEP: u64 = 100;
const CLIENT_FAILED: &str = "a client of the load has failed, see above";

/// An acknowledged add.
#[derive(Debug, Clone, Copy)]
pub struct Added {
    pub amount: i64,
    pub reply: CounterReply,
}

/// The outcomes of all adds to one counter, which began at 0. All amounts are positive.
#[derive(Debug, Default)]
pub struct Ledger {
    pub acknowledged: Vec<Added>,
    /// The amounts of the adds whose outcome is unknown.
    pub unknown: Vec<i64>,
}

impl Ledger {
    pub fn record(&mut self, amount: i64, outcome: &Result<Reply<CounterReply>, Error>) {
        match outcome {
            Ok(reply) => self.acknowledged.push(Added { amount, reply: reply.data }),
            Err(error) if error.is_unknown() => self.unknown.push(amount),
            Err(_) => {}
        }
    }

    /// Checks that the counter's value `end` contains each acknowledged add exactly once. In the
    /// order of their revisions, each reply must begin where the last one ended. Only adds with an
    /// unknown outcome may fill the gaps.
    pub fn check(&self, end: i64) -> Result<(), String> {
        let mut adds = Vec::from_iter(&self.acknowledged);
        adds.sort_by_key(|add| add.reply.revision);
        let (mut value, mut unknown) = (0, self.unknown.iter().sum::<i64>());
        for Added { amount, reply } in adds {
            let gap = reply.previous - value;
            if !(0..=unknown).contains(&gap) || reply.value != reply.previous + amount {
                return Err(format!("after the value {value}, an add of {amount} returned {reply:?}"));
            }
            (value, unknown) = (reply.value, unknown - gap);
        }
        if !(value..=value + unknown).contains(&end) {
            return Err(format!("the value is {end}, but must be {value} to {}", value + unknown));
        }
        Ok(())
    }
}

/// Acknowledged adds, by counter.
pub type Acknowledged = BTreeMap<String, Vec<Added>>;

/// Running clients. Each has one request in flight, and adds to all counters in turn.
#[derive(Debug)]
pub struct Load {
    pace: Arc<Pace>,
    clients: Vec<JoinHandle<Acknowledged>>,
    /// Half of the sessions stay open at the end, so that the hashes of the states cover sessions.
    to_close: Vec<Client>,
}

#[derive(Debug, Default)]
struct Pace {
    stop: AtomicBool,
    count: AtomicU64,
    goal: AtomicU64,
    longest_ms: AtomicU64,
    pause_ms: AtomicU64,
}

impl Load {
    /// Starts clients that have a session each.
    pub fn start(clients: usize, counters: &[&str], builder: &ClientBuilder) -> Self {
        let clients = Vec::from_iter((0..clients).map(|_| builder.clone().build().expect("a client")));
        let to_close = clients.iter().step_by(2).cloned().collect();
        Self::with(clients, counters, to_close)
    }

    /// Starts clients that share one session and its connections, like the tasks of one program.
    pub fn share(clients: usize, counters: &[&str], builder: &ClientBuilder) -> Self {
        Self::with(vec![builder.clone().build().expect("a client"); clients], counters, Vec::new())
    }

    fn with(clients: Vec<Client>, counters: &[&str], to_close: Vec<Client>) -> Self {
        let (pace, counters) = (Arc::default(), Vec::from_iter(counters.iter().map(ToString::to_string)));
        let start = |(n, client)| tokio::spawn(add(n, counters.clone(), client, Arc::clone(&pace)));
        Self { clients: clients.into_iter().enumerate().map(start).collect(), pace, to_close }
    }

    /// Makes each client wait after each add, for servers that are emulated.
    pub fn paced(self, pause: Duration) -> Self {
        self.pace.pause_ms.store(pause.as_millis() as u64, Ordering::Relaxed);
        self
    }

    /// Number of acknowledged adds so far.
    pub fn count(&self) -> u64 {
        self.pace.count.load(Ordering::Relaxed)
    }

    /// The longest time that an add has waited for its reply.
    pub fn longest_pause(&self) -> Duration {
        Duration::from_millis(self.pace.longest_ms.load(Ordering::Relaxed))
    }

    /// Waits for `more` further acknowledged adds.
    pub async fn progress(&self, cluster: &Cluster, more: u64) {
        let goal = self.count() + more;
        self.pace.goal.store(goal, Ordering::Relaxed);
        // Each step has its own time limit, so that a large goal does not measure the machine's speed.
        while self.count() < goal {
            let next = goal.min(self.count() + STEP);
            let probe = async || {
                assert!(!self.clients.iter().any(JoinHandle::is_finished), "{CLIENT_FAILED}");
                ensure(self.count() >= next, (self.count(), goal))
            };
            cluster.until(&format!("{more} more adds are acknowledged"), probe).await;
        }
    }

    /// Stops the clients, and panics unless each counter passes [`Ledger::check`]. Returns the
    /// acknowledged adds of each counter, ordered by revision.
    pub async fn verify(self, cluster: &Cluster) -> Acknowledged {
        self.verify_with(&cluster.client().build().expect("a client")).await
    }

    /// As [`Load::verify`], with a client that reads the final values.
    pub async fn verify_with(self, reader: &Client) -> Acknowledged {
        self.pace.stop.store(true, Ordering::Relaxed);
        let mut all = Acknowledged::new();
        for client in self.clients {
            for (name, added) in client.await.expect(CLIENT_FAILED) {
                all.entry(name).or_default().extend(added);
            }
        }
        for client in self.to_close {
            client.close().await.expect("the end of a session");
        }
        for (name, added) in &mut all {
            added.sort_by_key(|add| add.reply.revision);
            let end = reader.counter(name).get(ReadLevel::Linearizable).await.expect("the final value");
            let ledger = Ledger { acknowledged: added.clone(), unknown: Vec::new() };
            ledger.check(end.value).unwrap_or_else(|error| panic!("counter {name}: {error}"));
        }
        all
    }
}

/// Adds until `stop` is set. Panics if an add is not acknowledged within the client's timeout.
async fn add(client: usize, counters: Vec<String>, connection: Client, pace: Arc<Pace>) -> Acknowledged {
    let mut acknowledged = Acknowledged::new();
    // The amounts differ, so that a lost add and a repeated one cannot cancel each other out.
    for n in 1.. {
        if pace.stop.load(Ordering::Relaxed) {
            break;
        }
        let name = &counters[(client + n) % counters.len()];
        let amount = (n * 100 + client) as i64;
        let begun = Instant::now();
        let reply = connection.counter(name).add(amount).await;
        pace.longest_ms.fetch_max(begun.elapsed().as_millis() as u64, Ordering::Relaxed);
        let reply = reply.unwrap_or_else(|e| panic!("client {client}, add {n}: {e}"));
        acknowledged.entry(name.clone()).or_default().push(Added { amount, reply: reply.data });
        if pace.count.fetch_add(1, Ordering::Relaxed) > pace.goal.load(Ordering::Relaxed) + OVERRUN {
            tokio::time::sleep(POLL * 4).await;
        }
        if let pause @ 1.. = pace.pause_ms.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
    }
    acknowledged
}
