//! Clusters in which a user's service blocks. Each server has its own runtime, as in its own process.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use quorate_cluster::node::Node;
use quorate_service::tables::{Tables, View};
use quorate_service::{Context, QueryContext, Refusal, Service};
use serde::{Deserialize, Serialize};
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::*;
use crate::Timing;

/// Generous, so that a busy machine causes no election.
const TIMING: Timing = Timing {
    heartbeat: Duration::from_millis(100),
    election: (Duration::from_millis(500), Duration::from_secs(1)),
};
/// Longer than a follower waits for a silent primary.
const LONG: Duration = Duration::from_millis(2_500);
const POLL: Duration = Duration::from_millis(10);

/// A service whose commands and queries block while the test wants that.
#[derive(Clone, Default)]
struct Gate {
    is_closed: Arc<AtomicBool>,
    calls: Arc<AtomicUsize>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum GateCommand {
    Pass { ms: u64 },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum GateQuery {
    Read {},
}

impl Gate {
    fn pass(&self, limit: Duration) -> Result<u64, Refusal> {
        let begun = tokio::time::Instant::now();
        self.calls.fetch_add(1, SeqCst);
        while self.is_closed.load(SeqCst) && begun.elapsed() < limit {
            std::thread::sleep(POLL);
        }
        Ok(0)
    }
}

impl Service for Gate {
    const NAME: &'static str = "gate";
    // So that a command blocks all members.
    const DRY_RUN: bool = false;
    type Command = GateCommand;
    type Reply = u64;
    type Query = GateQuery;
    type Answer = u64;

    fn apply(
        &self,
        _: &mut Tables<'_>,
        _: &mut Context<'_>,
        GateCommand::Pass { ms }: GateCommand,
    ) -> Result<u64, Refusal> {
        self.pass(Duration::from_millis(ms))
    }

    fn query(&self, _: &View<'_>, _: &QueryContext, _: GateQuery) -> Result<u64, Refusal> {
        self.pass(Duration::MAX)
    }
}

struct Member {
    node: Node,
    url: String,
    peer: String,
    gate: Gate,
    _running: oneshot::Sender<()>,
}

impl Member {
    /// With 0 `workers`, the runtime has one thread, as that of `quorate server`.
    async fn start(name: &'static str, workers: usize, join: Option<String>) -> Self {
        let (started, member) = oneshot::channel();
        let serving = async move || {
            let (dir, gate, is_first) = (tempfile::tempdir().unwrap(), Gate::default(), join.is_none());
            let bound =
                builder(name, &dir).service(gate.clone()).timing(TIMING).join(join).bind().await.unwrap();
            if is_first {
                bound.init_cluster().await.unwrap();
            }
            let server = bound.start().await.unwrap();
            await_ready(&server).await;
            let (node, (_running, stopped)) = (server.node().clone(), oneshot::channel());
            let (url, peer) = (server.url().to_owned(), server.peer().to_owned());
            let _ = started.send(Self { node, url, peer, gate, _running });
            let _ = stopped.await;
        };
        std::thread::spawn(move || {
            let mut runtime =
                if workers == 0 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
            runtime.worker_threads(workers.max(1)).enable_all().build().unwrap().block_on(serving());
        });
        member.await.unwrap()
    }

    /// Sends a request on a new connection. The task returns the status.
    fn send(&self, path: &str, body: Option<Value>) -> JoinHandle<u16> {
        let (http, url) = (Secured::http_client(), format!("{}{path}", self.url));
        let request = body.map_or_else(|| http.get(&url), |body| http.post(&url).body(body.to_string()));
        tokio::spawn(async {
            request.timeout(PATIENCE).send().await.map_or(0, |reply| reply.status().as_u16())
        })
    }

    fn command(&self) -> JoinHandle<u16> {
        self.send("/v1/gate/pass", Some(json!({ "ms": 600_000 })))
    }

    fn query(&self) -> JoinHandle<u16> {
        self.send("/v1/gate/read", None)
    }

    async fn add(&self) -> u16 {
        self.send("/v1/counter/add", Some(json!({ "name": "n", "amount": 1 }))).await.unwrap()
    }

    async fn probe(&self, http: &reqwest::Client) {
        let reply = http.get(format!("{}/healthz", self.url)).timeout(PATIENCE).send().await.unwrap();
        assert_eq!(reply.text().await.unwrap(), "ok\n");
    }

    fn close(&self, is_closed: bool) {
        self.gate.is_closed.store(is_closed, SeqCst);
    }

    async fn called(&self, times: usize) {
        until("the service is called", async || self.gate.calls.load(SeqCst) >= times).await;
    }

    fn term(&self) -> u64 {
        self.node.status().unwrap().term
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.close(false);
    }
}

/// Starts three voters. The first one leads.
async fn cluster(workers: usize) -> [Member; 3] {
    let first = Member::start("S1", workers, None).await;
    let join = async |name| {
        let member = Member::start(name, workers, Some(first.peer.clone())).await;
        let promoted = first.send("/v1/cluster/members", Some(json!({ "op": "promote", "name": name })));
        assert_eq!(promoted.await.unwrap(), 200);
        member
    };
    let (second, third) = (join("S2").await, join("S3").await);
    [first, second, third]
}

/// Blocks the `blocked` members with `request`, and checks that the cluster does not notice.
async fn check_unnoticed(all: &[Member], blocked: &[Member], request: impl FnOnce() -> JoinHandle<u16>) {
    let (term, detector) = (all[0].term(), Secured::http_client());
    for member in blocked {
        member.probe(&detector).await;
        member.gate.calls.store(0, SeqCst);
        member.close(true);
    }
    let reply = request();
    join_all(blocked.iter().map(|member| member.called(1))).await;
    // These wait for the state's lock.
    let statuses: Vec<_> = all.iter().map(|member| member.send("/v1/cluster", None)).collect();
    sleep(LONG).await;
    assert!(all[0].node.is_primary());
    for member in blocked {
        member.probe(&detector).await;
        member.probe(&Secured::http_client()).await;
        member.close(false);
    }
    assert_eq!(reply.await.unwrap(), 200);
    for (member, status) in all.iter().zip(statuses) {
        assert_eq!((status.await.unwrap(), member.add().await, member.term()), (200, 200, term));
    }
}

async fn check_long_requests(workers: usize) {
    let all = cluster(workers).await;
    check_unnoticed(&all, &all, || all[1].command()).await;
    check_unnoticed(&all, &all[..1], || all[0].query()).await;
}

#[tokio::test]
async fn a_long_command_or_query_delays_no_heartbeat_and_no_probe() {
    check_long_requests(0).await;
}

#[tokio::test]
async fn a_long_command_or_query_delays_no_heartbeat_and_no_probe_with_several_workers() {
    check_long_requests(4).await;
}

#[tokio::test]
async fn a_forwarded_command_keeps_its_connection_while_the_primary_is_busy() {
    let [primary, follower, _third] = &cluster(0).await;
    primary.close(true);
    let reply = follower.command();
    primary.called(1).await;
    sleep(LONG).await;
    // The follower asks the primary on the same connection, and gives up.
    follower.send("/v1/cluster", None).await.unwrap();
    primary.close(false);
    assert_eq!(reply.await.unwrap(), 200);
}

#[tokio::test]
async fn blocked_followers_acknowledge_entries_and_vote() {
    let [primary, followers @ ..] = cluster(0).await;
    for follower in &followers {
        follower.close(true);
        follower.query();
        follower.called(1).await;
    }
    assert_eq!(primary.add().await, 200);
    drop(primary);
    until("a follower leads", async || followers.iter().any(|follower| follower.node.is_primary())).await;
}

#[tokio::test]
async fn a_primary_is_not_stuck_while_it_works_through_a_long_entry() {
    let all = cluster(0).await;
    let (primary, term) = (&all[0], all[0].term());
    primary.close(true);
    primary.send("/v1/batch", Some(vec![json!({ "gate": { "pass": { "ms": 500 } } }); 16].into()));
    primary.called(16).await;
    assert!(!primary.node.is_stuck());
    assert_eq!((primary.add().await, all[1].term()), (200, term));
}

async fn check_stuck_primary(workers: usize) {
    let [primary, others @ ..] = &cluster(workers).await;
    primary.close(true);
    primary.command();
    let successor = || others.iter().find(|other| other.node.is_primary());
    until("another server leads", async || successor().is_some()).await;
    assert!(primary.node.is_stuck());
    assert_eq!(successor().unwrap().add().await, 200);
    let mut probe = primary.send("/healthz", None);
    assert!(timeout(10 * POLL, &mut probe).await.is_err(), "a detector would never restart it");
    primary.close(false);
    assert_eq!((probe.await.unwrap(), primary.add().await), (200, 200));
}

#[tokio::test]
async fn a_stuck_primary_hands_over() {
    check_stuck_primary(0).await;
}

#[tokio::test]
async fn a_stuck_primary_hands_over_with_several_workers() {
    check_stuck_primary(32).await;
}
