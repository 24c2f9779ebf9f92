//! The test harness: clusters that run in one process. Each cluster is watched ([`watch`]) and ends
//! with [`Cluster::finish`], which checks those invariants of docs/book/src/reliability.md that are
//! visible from outside.

pub(crate) mod client;
pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod net;
mod panics;
pub(crate) mod peers;
pub(crate) mod sessions;
pub(crate) mod tally;
pub(crate) mod watch;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_cluster::founding::secure_on;
use quorate_cluster::message::{MemberOp, MembersReply, MembersRequest, NodeStatus};
use quorate_cluster::node::{Bootstrap, LOG_KEEP, Node, NodeOptions, StartError, Timing, parse_cluster_id};
use quorate_cluster::transport::Dial;
use quorate_cluster::transport::frame::Route;
use quorate_cluster::transport::lane::Lane;
use quorate_cluster::transport::tls::{Handshakes, TlsDial};
use quorate_machine::access::AccessCommand;
use quorate_machine::delta::{ACCESS_SERVICE, Command, DeltaResult};
use quorate_machine::versions::VERSION_3;
use quorate_machine::{FIRST_NODE_ID, Registry, SystemCommand};
use quorate_service::codec;
use quorate_storage::FORMAT_VERSION;
use quorate_storage::identity::Identity;
use quorate_storage::log::LogOptions;
use quorate_storage::node_disk::{self, DiskError, Founding};
use quorate_storage::raft_types::NodeInfo;
use quorate_tls::{ClusterSecret, JoinToken, Secret};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing_subscriber::EnvFilter;

use self::clock::ManualClock;
use self::disk::Disk;
use self::net::Net;
use self::tally::Tally;
use self::watch::Watch;

/// The maximum time that a test waits for a condition.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// The options of a test cluster.
#[derive(Clone, Copy)]
pub(crate) struct Options {
    pub(crate) servers: usize,
    pub(crate) timing: Timing,
    pub(crate) log_keep: u64,
    pub(crate) log_file_bytes: usize,
    pub(crate) disk_reserve: u64,
    /// Whether the servers use TLS, and need tokens to join.
    pub(crate) secured: bool,
    /// Whether the servers use real files. The test must then run on real time.
    pub(crate) real_disks: bool,
}

impl Default for Options {
    /// Three servers. The timeouts leave a test a second for a fault that must cause no election.
    fn default() -> Self {
        let ms = Duration::from_millis;
        let timing = Timing { heartbeat: ms(100), election: (ms(1000), ms(1500)) };
        // To run all tests with TLS: QUORATE_TEST_TLS=1 cargo test …
        let secured = std::env::var_os("QUORATE_TEST_TLS").is_some();
        Self {
            servers: 3,
            timing,
            log_keep: LOG_KEEP,
            log_file_bytes: 1 << 20,
            disk_reserve: 0,
            secured,
            real_disks: false,
        }
    }
}

impl Options {
    /// Never uses TLS. For tests whose requests or servers would not get past its handshake.
    pub(crate) fn plain() -> Self {
        Self { secured: false, ..Self::default() }
    }

    /// Uses short timeouts.
    pub(crate) fn quick() -> Self {
        let ms = Duration::from_millis;
        let timing = Timing { heartbeat: ms(50), election: (ms(300), ms(600)) };
        Self { timing, ..Self::default() }
    }
}

/// The running nodes, by name.
#[derive(Clone, Default)]
pub(crate) struct Nodes(Arc<Mutex<BTreeMap<String, Node>>>);

impl Nodes {
    pub(crate) fn all(&self) -> Vec<Node> {
        self.0.lock().unwrap().values().cloned().collect()
    }

    pub(crate) fn get(&self, name: &str) -> Option<Node> {
        self.0.lock().unwrap().get(name).cloned()
    }
}

struct Server {
    disk: Disk,
    address: String,
    clock: Arc<ManualClock>,
    join: Vec<String>,
    token: Option<JoinToken>,
    secret: Option<ClusterSecret>,
}

/// A cluster of servers S1, S2, …; a server whose name begins with W is a witness.
pub(crate) struct Cluster {
    pub(crate) net: Net,
    pub(crate) nodes: Nodes,
    pub(crate) watch: Watch,
    servers: BTreeMap<String, Server>,
    options: Options,
    true_time: ManualClock,
}

impl Cluster {
    /// Starts a cluster of one server, S1.
    pub(crate) async fn single(options: Options) -> Self {
        let net = Net::default();
        Self::single_at(&net, net.new_address(), options).await
    }

    /// Starts a cluster of one server on an existing network.
    pub(crate) async fn single_at(net: &Net, address: String, options: Options) -> Self {
        let cluster = Self::alone("S1", net, address, options).await;
        cluster.primary().await;
        cluster
    }

    /// Starts a cluster that consists of one witness. That is a misconfiguration.
    pub(crate) async fn of_a_witness(options: Options) -> Self {
        let net = Net::default();
        Self::alone("W", &net, net.new_address(), options).await
    }

    fn without_servers(net: &Net, options: Options) -> Self {
        // To see the nodes' logs: RUST_LOG=info cargo test … -- --nocapture
        let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("off"));
        let _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
        let seed = std::env::var("QUORATE_TEST_SEED").map_or(1, |seed| seed.parse().expect("a numeric seed"));
        quorate_storage::runtime::seed_thread(seed);
        let nodes = Nodes::default();
        let watch = Watch::start(nodes.clone());
        let (net, true_time) = (net.clone(), ManualClock::new());
        Self { net, nodes, watch, servers: BTreeMap::new(), options, true_time }
    }

    async fn alone(name: &str, net: &Net, address: String, options: Options) -> Self {
        let mut cluster = Self::without_servers(net, options);
        cluster.add_server(name, address);
        let identity = Identity {
            cluster_id: format!("{:032x}", rand::random::<u128>()),
            node_id: FIRST_NODE_ID,
            name: name.to_owned(),
            format_version: FORMAT_VERSION,
            seeds: Vec::new(),
            services: Vec::new(),
        };
        let (first, dir, medium) = (cluster.info(name), cluster.dir(name), cluster.disk(name).boot());
        let commands = if options.secured {
            secure_on(&medium.fs, &dir, &identity, &first, cluster.clock(name)).unwrap()
        } else {
            Vec::new()
        };
        let founding = Founding { commands, ..first.into() };
        node_disk::create_on(&medium, &dir, &identity, Some(founding)).await.unwrap();
        cluster.start(name).await;
        cluster
    }

    /// Starts a cluster and waits until all servers are ready voters.
    pub(crate) async fn start_with(options: Options) -> Self {
        let mut cluster = Self::single(options).await;
        for number in 2..=options.servers {
            cluster.join_as_voter(&format!("S{number}")).await;
        }
        eventually("all servers are voters and ready", async || {
            let nodes = cluster.nodes.all();
            nodes.iter().all(|node| node.ready() && node.is_voter()) && cluster.converged().is_some()
        })
        .await;
        cluster
    }

    pub(crate) async fn start_three() -> Self {
        Self::start_with(Options::default()).await
    }

    /// Starts three servers, and returns their [`Self::roles`] too.
    pub(crate) async fn three_by_role() -> (Self, [String; 3]) {
        let cluster = Self::start_three().await;
        let roles = cluster.roles().await;
        (cluster, roles)
    }

    /// Takes the cluster to the newest version. It starts with version 1.
    pub(crate) async fn finalize(&self) {
        let node = self.node("S1");
        let finalize = SystemCommand::Finalize(node.state().registry().versions().clone());
        node.run_system(&finalize, Instant::now() + PATIENCE).await.unwrap();
        let knows =
            |node: &Node| node.state().read(|machine| machine.versions().cluster).unwrap() >= VERSION_3;
        eventually("all know the version", async || self.nodes.all().iter().all(knows)).await;
    }

    pub(crate) async fn put_texts(&self, count: usize, bytes: usize) {
        let primary = self.primary_node().await;
        for n in 0..count {
            primary.propose(tally::put(&format!("text{n}"), bytes), within(10_000)).await.unwrap();
        }
    }

    fn add_server(&mut self, name: &str, address: String) {
        let disk = if self.options.real_disks { Disk::real() } else { Disk::simulated() };
        let join = self.servers.keys().map(|name| self.address(name)).collect();
        let clock = Arc::new(self.true_time.fork());
        self.servers
            .insert(name.to_owned(), Server { disk, address, clock, join, token: None, secret: None });
    }

    /// Creates a token with which one server can join; `None` if the cluster is not secured.
    pub(crate) async fn token(&self) -> Option<JoinToken> {
        let node = self.nodes.all().into_iter().next()?;
        let token = JoinToken { authority: node.keyring()?.fingerprint(), secret: Secret::new().unwrap() };
        // If a test has moved the clocks, an election makes the logged time jump to them.
        let year = 365 * 24 * 3_600_000;
        let command = AccessCommand::CreateServerToken { hash: token.secret.hash(), uses: 1, ttl_ms: year };
        let command = Command::sessionless(ACCESS_SERVICE, codec::encode(&command));
        let outcome = node.propose(command, Instant::now() + PATIENCE).await.unwrap();
        assert!(matches!(outcome.result, DeltaResult::Reply(_)), "{outcome:?}");
        Some(token)
    }

    /// Connects in the name of any node. In a secured cluster, this presents a valid certificate with that
    /// node id and the name of the server `like`.
    pub(crate) fn dial_as(&self, like: &str, node_id: u64) -> Arc<dyn Dial> {
        let dial = self.net.dial_from("the test");
        let Some(keyring) = self.disk(like).keyring_as(node_id) else { return dial };
        Arc::new(TlsDial::new(dial, keyring, Handshakes::default()))
    }

    /// Opens a lane to the server `name` in the name of node `from`.
    pub(crate) fn lane(&self, name: &str, from: u64) -> Lane {
        let node = self.node(name);
        let route = Route { cluster: parse_cluster_id(node.cluster_id()).unwrap(), from, to: node.node_id() };
        Lane::new(self.dial_as(name, from), self.address(name), route)
    }

    /// Lets a server join with the secret, and without a token.
    pub(crate) fn give_secret(&mut self, name: &str, secret: ClusterSecret) {
        let server = self.servers.get_mut(name).unwrap();
        (server.token, server.secret) = (None, Some(secret));
    }

    /// Sets the token with which a server joins.
    pub(crate) fn give_token(&mut self, name: &str, token: Option<JoinToken>) {
        self.servers.get_mut(name).unwrap().token = token;
    }

    /// Starts a new server and waits until it is a ready learner.
    pub(crate) async fn join(&mut self, name: &str) {
        self.place_new(name).await;
        self.start_ready(name).await;
        if self.options.secured {
            // The primary logs one more command. It must not arrive in the middle of the test.
            let node = self.node(name);
            eventually("the new member is recorded", async || {
                node.state().read(|reader| reader.has_joined(node.node_id())).unwrap().unwrap()
            })
            .await;
        }
    }

    pub(crate) async fn join_as_voter(&mut self, name: &str) {
        self.join(name).await;
        self.change(MemberOp::Promote, name).await;
    }

    /// Adds a new server, which the test starts later.
    pub(crate) async fn place_new(&mut self, name: &str) {
        let token = self.token().await;
        self.add_server(name, self.net.new_address());
        self.give_token(name, token);
    }

    /// Starts a new server whose join addresses include one that now belongs to another cluster.
    pub(crate) async fn join_misled(&mut self, name: &str, stranger: &str) {
        self.place_new(name).await;
        self.servers.get_mut(name).unwrap().join.push(stranger.to_owned());
        self.start_ready(name).await;
    }

    /// Starts a new server that joins through one name. Its own address is the name's first one.
    pub(crate) async fn join_by_shared_name(&mut self, name: &str) {
        let others = self.servers.keys().map(|other| self.address(other)).collect::<Vec<_>>();
        self.place_new(name).await;
        self.net.share_name("cluster:9000", [self.address(name)].into_iter().chain(others).collect());
        self.servers.get_mut(name).unwrap().join = vec!["cluster:9000".to_owned()];
        tokio::time::timeout(PATIENCE, self.start(name)).await.expect("the server does not join");
    }

    /// Runs an empty server at `address`, which waits for its peers until the task is aborted.
    pub(crate) fn wait_empty_at(&mut self, address: String) -> JoinHandle<Result<(), StartError>> {
        self.add_server("empty", address);
        let bootstrap = Bootstrap::new(self.node_options("empty"), None).unwrap();
        self.servers.remove("empty");
        tokio::spawn(bootstrap.run())
    }

    /// Sets the timing of servers that are started from now on.
    pub(crate) fn set_timing(&mut self, timing: Timing) {
        self.options.timing = timing;
    }

    /// Restarts one server with another timing than the others, and waits until it is ready.
    pub(crate) async fn restart_with(&mut self, name: &str, timing: Timing) {
        let usual = std::mem::replace(&mut self.options.timing, timing);
        self.restart(name).await;
        self.options.timing = usual;
    }

    /// Gives a stopped server another address.
    pub(crate) fn move_server(&mut self, name: &str) {
        self.move_to(name, self.net.new_address());
    }

    pub(crate) fn move_to(&mut self, name: &str, address: String) {
        self.servers.get_mut(name).unwrap().address = address;
    }

    /// Kills a server and deletes its directory.
    pub(crate) async fn wipe(&mut self, name: &str) {
        self.kill(name).await;
        self.disk(name).sim().wipe();
        let join = self.servers.keys().filter(|other| *other != name).map(|other| self.address(other));
        self.servers.get_mut(name).unwrap().join = join.collect();
        let token = self.token().await;
        self.give_token(name, token);
    }

    /// Starts a server with its current directory.
    pub(crate) async fn start(&self, name: &str) {
        self.try_start(name).await.unwrap_or_else(|e| panic!("{name} does not start: {e}"));
    }

    pub(crate) async fn start_each(&self, names: impl IntoIterator<Item: AsRef<str>>) {
        for name in names {
            self.start(name.as_ref()).await;
        }
    }

    pub(crate) async fn await_ready(&self, name: &str) {
        eventually(&format!("{name} is ready"), async || self.node(name).ready()).await;
    }

    pub(crate) async fn start_ready(&self, name: &str) {
        self.start(name).await;
        self.await_ready(name).await;
    }

    pub(crate) async fn restart(&self, name: &str) {
        self.kill(name).await;
        self.start_ready(name).await;
    }

    /// Starts a fenced server as a new replica and waits until it is ready.
    pub(crate) async fn rejoin(&self, name: &str) {
        self.try_start_as(name, true).await.unwrap_or_else(|e| panic!("{name} does not rejoin: {e}"));
        self.await_ready(name).await;
    }

    pub(crate) async fn try_start(&self, name: &str) -> Result<(), StartError> {
        self.try_start_as(name, false).await
    }

    /// Like [`Self::try_start`], optionally with `--rejoin`.
    pub(crate) async fn try_start_as(&self, name: &str, rejoin: bool) -> Result<(), StartError> {
        let options = || NodeOptions { rejoin, ..self.node_options(name) };
        let deadline = Instant::now() + PATIENCE;
        loop {
            // In a task of its own, because unoptimised futures of this size overflow the stack of
            // a deeply nested test.
            match tokio::spawn(Node::start(options())).await.unwrap() {
                Ok(node) => {
                    self.nodes.0.lock().unwrap().insert(name.to_owned(), node);
                    return Ok(());
                }
                // Tasks of the abandoned node may keep real files open for a moment.
                Err(StartError::Disk(DiskError::InUse(_))) if Instant::now() < deadline => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                Err(e) => return Err(e),
            }
        }
    }

    fn node_options(&self, name: &str) -> NodeOptions {
        let server = &self.servers[name];
        NodeOptions {
            dir: server.disk.dir(),
            info: self.info(name),
            join: server.join.clone(),
            token: server.token.clone(),
            secret: server.secret.clone(),
            rejoin: false,
            awaits_rejoin: Arc::default(),
            registry: Registry::new().with(Tally),
            peer_listener: Box::new(self.net.listen(name, &server.address)),
            dial: self.net.dial_from(name),
            handshakes: Handshakes::default(),
            clock: Arc::clone(&server.clock) as _,
            timing: self.options.timing,
            disk_reserve: self.options.disk_reserve,
            medium: server.disk.boot(),
            log: LogOptions { chunk_bytes: self.options.log_file_bytes, cache_bytes: 16 << 20 },
            log_keep: self.options.log_keep,
        }
    }

    /// Kills a server without a flush.
    pub(crate) async fn kill(&self, name: &str) {
        let node = self.nodes.0.lock().unwrap().remove(name);
        self.disk(name).kill();
        if let Some(node) = node {
            node.abandon().await;
        }
    }

    pub(crate) async fn kill_each(&self, names: impl IntoIterator<Item: AsRef<str>>) {
        for name in names {
            self.kill(name.as_ref()).await;
        }
    }

    /// Changes a number in the tables of a stopped server, so that only a comparison with other
    /// servers reveals it. Excludes its state hashes from the watch.
    pub(crate) fn damage(&self, name: &str, key: &str, value: u64) {
        self.watch.exempt(name);
        self.disk(name).set_row(key.as_bytes(), value);
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.servers.keys().cloned().collect()
    }

    pub(crate) fn dir(&self, name: &str) -> PathBuf {
        self.disk(name).dir()
    }

    pub(crate) fn disk(&self, name: &str) -> &Disk {
        &self.servers[name].disk
    }

    pub(crate) fn clock(&self, name: &str) -> &ManualClock {
        &self.servers[name].clock
    }

    pub(crate) fn address(&self, name: &str) -> String {
        self.servers[name].address.clone()
    }

    pub(crate) fn info(&self, name: &str) -> NodeInfo {
        let peer = self.address(name);
        NodeInfo {
            name: name.to_owned(),
            url: format!("http://{name}"),
            peer,
            witness: name.starts_with('W'),
        }
    }

    pub(crate) fn node(&self, name: &str) -> Node {
        self.nodes.get(name).unwrap_or_else(|| panic!("{name} is down"))
    }

    pub(crate) fn status(&self, name: &str) -> NodeStatus {
        self.node(name).status().unwrap()
    }

    /// Waits for the ready primary of the highest term that any running server knows, and returns
    /// its name.
    pub(crate) async fn primary(&self) -> String {
        self.primary_among(&self.names()).await
    }

    pub(crate) async fn primary_node(&self) -> Node {
        self.node(&self.primary().await)
    }

    /// Like [`Self::primary`], according to `names` only.
    pub(crate) async fn primary_among<S: AsRef<str>>(&self, names: &[S]) -> String {
        let mut found = None;
        eventually("there is a primary", async || {
            let running = names.iter().filter_map(|name| self.nodes.get(name.as_ref()));
            let statuses: Vec<NodeStatus> = running.filter_map(|node| node.status().ok()).collect();
            let term = statuses.iter().map(|status| status.term).max();
            let mut primaries = statuses.iter().filter(|s| s.ready && s.leader == Some(s.node_id));
            found = primaries.find(|s| Some(s.term) == term).map(|s| s.info.name.clone());
            found.is_some()
        })
        .await;
        found.unwrap()
    }

    /// Returns the names of the primary and of its two followers.
    pub(crate) async fn roles(&self) -> [String; 3] {
        let primary = self.primary().await;
        let [first, second] = self.others(&primary).try_into().expect("three running servers");
        [primary, first, second]
    }

    /// Returns all running servers except `name`.
    pub(crate) fn others(&self, name: &str) -> Vec<String> {
        let nodes = self.nodes.0.lock().unwrap();
        nodes.keys().filter(|other| *other != name).cloned().collect()
    }

    /// Carries out a membership operation through the first running server, with retries.
    pub(crate) async fn change(&self, op: MemberOp, name: &str) -> MembersReply {
        let request = MembersRequest::new(op, name.to_owned());
        let deadline = Instant::now() + PATIENCE;
        loop {
            let any = self.nodes.all().remove(0);
            match any.change_members(request.clone(), deadline).await {
                Ok(reply) => return reply,
                Err(e) if Instant::now() < deadline && e.retry_after_ms.is_some() => {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                Err(e) => panic!("{op:?} {name}: {e}"),
            }
        }
    }

    /// Returns the statuses of the running servers if all of them have applied the same log.
    fn converged(&self) -> Option<Vec<NodeStatus>> {
        let statuses: Vec<_> = self.nodes.all().iter().map(|node| node.status().unwrap()).collect();
        let same = |status: &NodeStatus| {
            status.revision == statuses[0].revision
                && status.last_log == statuses[0].last_log
                && status.applied == status.last_log
        };
        let all_same = statuses.iter().all(same);
        all_same.then_some(statuses)
    }

    /// Heals the network and waits until all running servers have applied the same log.
    pub(crate) async fn converge(&self) {
        self.net.heal();
        self.primary().await;
        // Keep the statuses that matched, because the primary may log another command at any time.
        let mut statuses = None;
        eventually("all running servers have the same log, applied", async || {
            statuses = self.converged();
            statuses.is_some()
        })
        .await;
        let statuses = statuses.unwrap();
        let hashes: Vec<_> = statuses.iter().map(|s| (s.revision, s.state_hash)).collect();
        assert!(hashes.iter().all(|hash| *hash == hashes[0]), "invariant 5, equal hashes: {statuses:#?}");
    }

    /// Like [`Self::converge`], and checks that each server has counted `adds` for `key`.
    pub(crate) async fn converge_on(&self, key: &str, adds: u64) {
        self.converge().await;
        for node in self.nodes.all() {
            assert_eq!(tally::held(&node, key), adds, "invariants 1 and 2: {key} on {}", node.name());
        }
    }

    /// Ends the test: waits until all servers have converged, and checks that no invariant was
    /// violated.
    pub(crate) async fn finish(self) {
        self.converge().await;
        self.watch.stop().await;
        for node in self.nodes.all() {
            node.abandon().await;
        }
    }
}

/// Polls until `test` returns true. Fails after [`PATIENCE`].
pub(crate) async fn eventually(what: &str, mut test: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !test().await {
        assert!(Instant::now() < deadline, "not within {PATIENCE:?}: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Polls `test` for `time`, and fails if it returns false.
pub(crate) async fn throughout(what: &str, time: Duration, mut test: impl FnMut() -> bool) {
    let end = Instant::now() + time;
    while Instant::now() < end {
        assert!(test(), "{what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Returns a deadline `ms` milliseconds from now.
pub(crate) fn within(ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(ms)
}
