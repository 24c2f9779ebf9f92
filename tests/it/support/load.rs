//! Clients that add continuously, and a check that each add was applied exactly once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate::client::{Client, ClientBuilder, CounterReply, ReadLevel};
use tokio::task::JoinHandle;

use super::{Cluster, POLL};

/// The clients continue at full speed for this many adds after [`Load::progress`], so that the next
/// fault hits requests in flight. Then they slow down, which leaves the cores to other tests.
const OVERRUN: u64 = 100;

/// An acknowledged add.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Added {
    amount: i64,
    pub(crate) reply: CounterReply,
}

/// Acknowledged adds, by counter.
pub(crate) type Acknowledged = BTreeMap<String, Vec<Added>>;

/// Running clients. Each has one request in flight, and adds to all counters in turn.
#[derive(Debug)]
pub(crate) struct Load {
    pace: Arc<Pace>,
    clients: Vec<JoinHandle<Acknowledged>>,
}

#[derive(Debug, Default)]
struct Pace {
    stop: AtomicBool,
    count: AtomicU64,
    goal: AtomicU64,
}

struct Connection {
    client: Client,
    /// Whether to close the session at the end. Half of the sessions stay open, so that the hashes
    /// of the states also cover sessions.
    close: bool,
}

impl Load {
    /// Starts clients that have a session each.
    pub(crate) fn start(clients: usize, counters: &[&str], builder: &ClientBuilder) -> Self {
        let connect = || builder.clone().build().expect("a client");
        Self::with(clients, counters, |n| Connection { client: connect(), close: n.is_multiple_of(2) })
    }

    /// Starts clients that share one session and its connections, like the tasks of one program.
    pub(crate) fn share(clients: usize, counters: &[&str], builder: &ClientBuilder) -> Self {
        let client = builder.clone().build().expect("a client");
        Self::with(clients, counters, |_| Connection { client: client.clone(), close: false })
    }

    fn with(clients: usize, counters: &[&str], connect: impl Fn(usize) -> Connection) -> Self {
        let pace = Arc::default();
        let clients = (0..clients)
            .map(|n| {
                let counters = counters.iter().map(ToString::to_string).collect();
                tokio::spawn(add(n, counters, connect(n), Arc::clone(&pace)))
            })
            .collect();
        Self { pace, clients }
    }

    /// Number of acknowledged adds so far.
    pub(crate) fn count(&self) -> u64 {
        self.pace.count.load(Ordering::Relaxed)
    }

    /// Waits for `more` further acknowledged adds.
    pub(crate) async fn progress(&self, cluster: &Cluster, more: u64) {
        let goal = self.count() + more;
        self.pace.goal.store(goal, Ordering::Relaxed);
        cluster
            .until(&format!("{more} more adds are acknowledged"), async || {
                match self.clients.iter().find(|client| client.is_finished()) {
                    // A client only ends early if it has failed. Its panic is on stderr.
                    Some(_) => panic!("a client of the load has failed, see above"),
                    None if self.count() >= goal => Ok(()),
                    None => Err(format!("{} of {goal}", self.count())),
                }
            })
            .await;
    }

    /// Stops the clients, and checks that the counters contain each acknowledged add exactly once
    /// and nothing else: the `previous` of each reply must be the `value` of the reply before it,
    /// from 0 to the final value. Returns the acknowledged adds of each counter, ordered by
    /// revision.
    pub(crate) async fn verify(self, cluster: &Cluster) -> Acknowledged {
        self.pace.stop.store(true, Ordering::Relaxed);
        let mut all = Acknowledged::new();
        for client in self.clients {
            for (name, added) in client.await.expect("a client of the load has failed, see above") {
                all.entry(name).or_default().extend(added);
            }
        }
        let reader = cluster.client().build().expect("a client");
        for (name, added) in &mut all {
            added.sort_by_key(|add| add.reply.revision);
            let mut value = 0;
            for Added { amount, reply } in &*added {
                assert_eq!(
                    (reply.previous, reply.value),
                    (value, value + amount),
                    "counter {name}, revision {}: after {value}, {amount} was added",
                    reply.revision
                );
                value = reply.value;
            }
            let end =
                reader.counter(name.as_str()).get(ReadLevel::Linearizable).await.expect("the end value");
            assert_eq!(end.value, value, "the end value of counter {name} against its {} adds", added.len());
        }
        all
    }
}

/// Adds until `stop` is set. Fails the test if an add is not acknowledged within the client's
/// timeout.
async fn add(client: usize, counters: Vec<String>, connection: Connection, pace: Arc<Pace>) -> Acknowledged {
    let mut acknowledged = Acknowledged::new();
    // The amounts differ, so that a lost add and a repeated one cannot cancel each other out.
    for n in 1.. {
        if pace.stop.load(Ordering::Relaxed) {
            break;
        }
        let name = &counters[(client + n) % counters.len()];
        let amount = (n * 100 + client) as i64;
        let reply = connection.client.counter(name).add(amount).await;
        let reply = reply.unwrap_or_else(|e| panic!("client {client}, add {n}: {e}"));
        acknowledged.entry(name.clone()).or_default().push(Added { amount, reply: reply.data });
        if pace.count.fetch_add(1, Ordering::Relaxed) > pace.goal.load(Ordering::Relaxed) + OVERRUN {
            tokio::time::sleep(POLL * 4).await;
        }
    }
    if connection.close {
        let closed = connection.client.close().await;
        closed.unwrap_or_else(|e| panic!("client {client} cannot close its session: {e}"));
    }
    acknowledged
}
