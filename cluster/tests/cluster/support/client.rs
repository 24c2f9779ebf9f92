//! Clients that check the invariants while they use the cluster.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_cluster::error::Attempt;
use quorate_cluster::node::{Node, ReadLevel};
use quorate_machine::delta::{Command, DeltaResult, Outcome, SESSION_SERVICE};
use quorate_machine::{SessionCommand, SessionReply};
use quorate_service::codec;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::tally::{self, held, value};
use super::{Cluster, Nodes, PATIENCE};

/// Time limit for one attempt through one server.
const ATTEMPT: Duration = Duration::from_millis(700);
/// The pause between two adds or reads of a [`Load`]. Simulated time passes only in pauses, so shorter
/// ones cost more CPU.
const PAUSE: Duration = Duration::from_millis(15);

/// A client that increments its own number. It sends one add after the other and retries each until
/// it is acknowledged. So the n-th reply must be n: no add is lost or applied twice (invariants 1
/// and 2).
pub(crate) struct Client {
    nodes: Nodes,
    key: String,
    session: u64,
    acked: u64,
    turn: usize,
    history: Arc<History>,
}

/// The progress of a client, for the reader that checks its number.
#[derive(Default)]
pub(crate) struct History {
    /// The number of adds that were sent.
    started: AtomicU64,
    /// The number of adds that were acknowledged.
    acked: AtomicU64,
    /// When each add was acknowledged.
    at: Mutex<Vec<Instant>>,
}

impl History {
    /// Returns how many adds had been acknowledged by `time`.
    fn acked_by(&self, time: Instant) -> u64 {
        self.at.lock().unwrap().partition_point(|at| *at <= time) as u64
    }
}

impl Client {
    pub(crate) async fn open(nodes: &Nodes, key: &str) -> Self {
        let open = SessionCommand::Open { name: Some(key.to_owned()), ttl_ms: Some(3_600_000) };
        let mut client = Self {
            nodes: nodes.clone(),
            key: key.to_owned(),
            session: 0,
            acked: 0,
            turn: key.len(),
            history: Arc::default(),
        };
        let outcome = client.until_done(Command::sessionless(SESSION_SERVICE, codec::encode(&open))).await;
        let DeltaResult::Reply(reply) = outcome.result else { panic!("no session: {outcome:?}") };
        let reply: SessionReply = codec::decode(&reply).unwrap();
        client.session = reply.session;
        client
    }

    pub(crate) fn acked(&self) -> u64 {
        self.acked
    }

    /// Creates the command for the next add.
    pub(crate) fn next_add(&self) -> Command {
        let (session, sequence, acked) = (self.session, self.acked + 1, self.acked);
        Command { session, sequence, acked, ..tally::add(&self.key) }
    }

    /// Adds one through any server. After every fifth add, it repeats the command and expects the
    /// same outcome.
    pub(crate) async fn add(&mut self) {
        let command = self.next_add();
        self.history.started.store(command.sequence, Ordering::SeqCst);
        let outcome = self.until_done(command.clone()).await;
        assert_eq!(value(&outcome), command.sequence, "invariants 1 and 2: {} got {outcome:?}", self.key);
        if command.sequence.is_multiple_of(5) {
            let again = self.until_done(command.clone()).await;
            assert_eq!(again, outcome, "invariant 2: a retry gets the first reply");
        }
        self.acked = command.sequence;
        self.history.at.lock().unwrap().push(Instant::now());
        self.history.acked.store(self.acked, Ordering::SeqCst);
    }

    pub(crate) async fn add_times(&mut self, times: usize) {
        for _ in 0..times {
            self.add().await;
        }
    }

    /// Retries with the same session and sequence through one server after the other.
    async fn until_done(&mut self, command: Command) -> Outcome {
        let deadline = Instant::now() + PATIENCE;
        let mut last = String::new();
        loop {
            assert!(Instant::now() < deadline, "no server took {command:?}: {last}");
            self.turn += 1;
            let nodes = self.nodes.all();
            let Some(node) = nodes.get(self.turn % nodes.len().max(1)) else {
                tokio::time::sleep(Duration::from_millis(20)).await;
                continue;
            };
            match node.propose(command.clone(), Instant::now() + ATTEMPT).await {
                Ok(outcome) => return outcome,
                Err(e) => last = format!("{e:?}"),
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

/// Clients that run until the test stops them. Each has a reader that checks its number.
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Client>>,
    readers: Vec<JoinHandle<Reads>>,
}

/// The results of the clients.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub(crate) adds: u64,
    pub(crate) reads: Reads,
}

/// The number of answered reads.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Reads {
    pub(crate) fresh: u64,
    pub(crate) stale: u64,
}

impl Load {
    pub(crate) async fn start(nodes: &Nodes, clients: usize) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let (mut tasks, mut readers) = (Vec::new(), Vec::new());
        for number in 0..clients {
            let mut client = Client::open(nodes, &format!("client{number}")).await;
            let (key, history) = (client.key.clone(), Arc::clone(&client.history));
            readers.push(tokio::spawn(read(nodes.clone(), key, history, Arc::clone(&stop))));
            let stop = Arc::clone(&stop);
            tasks.push(tokio::spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    client.add().await;
                    tokio::time::sleep(PAUSE).await;
                }
                client
            }));
        }
        Self { stop, clients: tasks, readers }
    }

    /// Stops the clients after their current add, and checks that each node has every acknowledged add
    /// exactly once.
    pub(crate) async fn finish(self, cluster: &Cluster) -> Summary {
        self.stop.store(true, Ordering::Relaxed);
        let (mut summary, mut totals) = (Summary::default(), Vec::new());
        for client in self.clients {
            let client = client.await.unwrap();
            summary.adds += client.acked;
            totals.push((client.key, client.acked));
        }
        for reader in self.readers {
            let reads = reader.await.unwrap();
            summary.reads.fresh += reads.fresh;
            summary.reads.stale += reads.stale;
        }
        for (key, total) in totals {
            cluster.converge_on(&key, total).await;
        }
        summary
    }
}

/// Reads one client's number through all servers in turn, at all levels (invariant 3).
async fn read(nodes: Nodes, key: String, history: Arc<History>, stop: Arc<AtomicBool>) -> Reads {
    let mut reads = Reads::default();
    let mut turn = 0;
    let mut newest = 0;
    while !stop.load(Ordering::Relaxed) {
        tokio::time::sleep(PAUSE).await;
        turn += 1;
        let running = nodes.all();
        let Some(node) = running.get(turn % running.len().max(1)) else { continue };
        let level = match turn / 3 % 4 {
            0 | 1 => ReadLevel::Linearizable,
            2 => ReadLevel::Lease,
            _ => ReadLevel::Stale { max_age: None },
        };
        let acked = history.acked.load(Ordering::SeqCst);
        let asked = Instant::now();
        let Ok(point) = node.read_point(level, Instant::now() + ATTEMPT).await else { continue };
        let seen = held(node, &key);
        let started = history.started.load(Ordering::SeqCst);
        let at = format!("{key} through {} at {level:?}", node.name());
        assert!(seen <= started, "{at}: {seen} seen, {started} asked for");
        match (level, point.age) {
            (ReadLevel::Stale { .. }, None) => {}
            (ReadLevel::Stale { .. }, Some(age)) => {
                let then = asked.checked_sub(age).map_or(0, |then| history.acked_by(then));
                assert!(seen >= then, "invariant 3: {at}: {seen} seen, {then} were acknowledged {age:?} ago");
                reads.stale += 1;
            }
            _ => {
                assert!(seen >= acked, "invariant 3: {at}: {seen} seen, {acked} were acknowledged");
                assert!(seen >= newest, "invariant 3: {at}: {seen} seen, after {newest}");
                newest = seen;
                reads.fresh += 1;
            }
        }
    }
    reads
}

/// Adds without sessions and retries, each to its own number. They check that errors report the
/// outcome correctly (invariant 6).
#[derive(Default)]
pub(crate) struct Attempts {
    /// The key of each add, and its outcome: `None` if it was acknowledged.
    made: Vec<(String, Option<Attempt>)>,
}

impl Attempts {
    /// Makes one attempt through `node`. Returns `None` if it was acknowledged, and otherwise the
    /// outcome from the error.
    pub(crate) async fn add(&mut self, node: &Node, deadline: Instant) -> Option<Attempt> {
        let key = format!("attempt{}", self.made.len());
        let result = node.propose(tally::add(&key), deadline).await;
        let outcome = result.err().map(|e| e.attempt);
        self.made.push((key, outcome));
        outcome
    }

    /// Compares the outcomes that clients got with each node's data. Call this after all nodes have
    /// converged.
    pub(crate) fn check(&self, nodes: &Nodes) {
        for node in nodes.all() {
            for (key, outcome) in &self.made {
                let found = held(&node, key);
                let right = match outcome {
                    None => found == 1,
                    Some(Attempt::NotApplied) => found == 0,
                    Some(Attempt::Unknown) => found <= 1,
                };
                assert!(
                    right,
                    "invariants 1 and 6: the outcome of {key} was {outcome:?}, but {} has {found}",
                    node.name()
                );
            }
        }
    }
}
