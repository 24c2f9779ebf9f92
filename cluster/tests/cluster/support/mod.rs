//! The test harness: clusters that run in one process. Each cluster is watched ([`watch`]) and ends
//! with [`Cluster::finish`], which checks those invariants of docs/book/src/reliability.md that are
//! visible from outside.

pub(crate) mod client;
pub(crate) mod clock;
pub(crate) mod net;
pub(crate) mod tally;
pub(crate) mod watch;

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_cluster::error::NodeError;
use quorate_cluster::founding::secure;
use quorate_cluster::message::{MemberOp, MembersReply, MembersRequest, NodeStatus};
use quorate_cluster::node::{LOG_KEEP, Node, NodeOptions, StartError, Timing};
use quorate_cluster::transport::tls::{Handshakes, TlsDial};
use quorate_cluster::transport::{Dial, TcpDial};
use quorate_machine::FIRST_NODE_ID;
use quorate_machine::Registry;
use quorate_machine::access::AccessCommand;
use quorate_machine::delta::{ACCESS_SERVICE, Command, DeltaResult};
use quorate_service::codec;
use quorate_service::tables::row_hash;
use quorate_storage::FORMAT_VERSION;
use quorate_storage::identity::Identity;
use quorate_storage::log::LogOptions;
use quorate_storage::medium::Medium;
use quorate_storage::node_disk::{self, DiskError, Founding};
use quorate_storage::raft_types::NodeInfo;
use quorate_storage::store::{SledStore, Store as _};
use quorate_tls::{JoinToken, Keyring, Secret};
use tempfile::TempDir;
use tokio::time::Instant;
use tracing_subscriber::EnvFilter;

use self::clock::ManualClock;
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
    /// Whether the servers use TLS, and need tokens to join.
    pub(crate) secured: bool,
}

impl Default for Options {
    /// Three servers. The timeouts are long enough to avoid elections on a busy machine.
    fn default() -> Self {
        let ms = Duration::from_millis;
        let timing = Timing { heartbeat: ms(100), election: (ms(1000), ms(1500)) };
        // To run all tests with TLS: QUORATE_TEST_TLS=1 cargo test …
        let secured = std::env::var_os("QUORATE_TEST_TLS").is_some();
        Self { servers: 3, timing, log_keep: LOG_KEEP, secured }
    }
}

impl Options {
    /// Never uses TLS. For tests of requests that would not get past its handshake.
    pub(crate) fn plain() -> Self {
        Self { secured: false, ..Self::default() }
    }

    /// Uses short timeouts. The test must tolerate elections that a busy machine causes.
    pub(crate) fn quick() -> Self {
        let ms = Duration::from_millis;
        let timing = Timing { heartbeat: ms(50), election: (ms(300), ms(600)) };
        Self { timing, ..Self::default() }
    }

    /// Uses timeouts that even a stalled machine does not reach. Use them if an election would
    /// disturb the test. With these timeouts, the primary counts a killed server as alive for 45 s.
    pub(crate) fn patient() -> Self {
        let election = (Duration::from_secs(10), Duration::from_secs(15));
        let options = Self::default();
        Self { timing: Timing { election, ..options.timing }, ..options }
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
    dir: PathBuf,
    /// Kept open while the server is down, so that no other process takes its port.
    listener: TcpListener,
    clock: Arc<ManualClock>,
    join: Vec<String>,
    token: Option<JoinToken>,
}

/// A cluster of servers S1, S2, …; a server whose name begins with W is a witness.
pub(crate) struct Cluster {
    pub(crate) net: Net,
    pub(crate) nodes: Nodes,
    servers: BTreeMap<String, Server>,
    options: Options,
    watch: Watch,
    dir: TempDir,
}

impl Cluster {
    /// Starts a cluster of one server, S1.
    pub(crate) async fn single(options: Options) -> Self {
        Self::single_on(free_listener(), options).await
    }

    /// Starts a cluster of one server on an existing listener.
    pub(crate) async fn single_on(listener: TcpListener, options: Options) -> Self {
        let cluster = Self::alone("S1", listener, options).await;
        cluster.primary().await;
        cluster
    }

    /// Starts a cluster that consists of one witness. That is a misconfiguration.
    pub(crate) async fn of_a_witness(options: Options) -> Self {
        Self::alone("W", free_listener(), options).await
    }

    async fn alone(name: &str, listener: TcpListener, options: Options) -> Self {
        // To see the nodes' logs: RUST_LOG=info cargo test … -- --nocapture
        let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("off"));
        let _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let nodes = Nodes::default();
        let watch = Watch::start(nodes.clone());
        let mut cluster = Self { net: Net::new(), nodes, servers: BTreeMap::new(), options, watch, dir };
        cluster.add_server(name, listener);
        let identity = Identity {
            cluster_id: format!("{:032x}", rand::random::<u128>()),
            node_id: FIRST_NODE_ID,
            name: name.to_owned(),
            format_version: FORMAT_VERSION,
            seeds: Vec::new(),
            services: Vec::new(),
        };
        let (first, dir) = (cluster.info(name), &cluster.servers[name].dir);
        let commands = match options.secured {
            true => secure(dir, &identity, &first, cluster.clock(name)).unwrap(),
            false => Vec::new(),
        };
        let founding = Founding { info: first, commands };
        node_disk::create(dir, &identity, Some(founding)).await.unwrap();
        cluster.start(name).await;
        cluster
    }

    /// Starts a cluster and waits until all servers are ready voters.
    pub(crate) async fn start_with(options: Options) -> Self {
        let mut cluster = Self::single(options).await;
        for number in 2..=options.servers {
            let name = format!("S{number}");
            cluster.join(&name).await;
            cluster.change(MemberOp::Promote, &name).await;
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

    fn add_server(&mut self, name: &str, listener: TcpListener) {
        let dir = self.dir.path().join(name);
        let join = self.servers.keys().map(|name| self.address(name)).collect();
        let clock = Arc::new(ManualClock::default());
        self.servers.insert(name.to_owned(), Server { dir, listener, clock, join, token: None });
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
        let Some(keyring) = Keyring::open(&self.dir(like)).unwrap() else { return Arc::new(TcpDial) };
        let dir = tempfile::tempdir_in(self.dir.path()).unwrap();
        keyring.under(node_id).unwrap().store(dir.path()).unwrap();
        let keyring = Keyring::open(dir.path()).unwrap().unwrap();
        Arc::new(TlsDial::new(Arc::new(TcpDial), keyring, Handshakes::default()))
    }

    /// Sets the token with which a server joins.
    pub(crate) fn give_token(&mut self, name: &str, token: Option<JoinToken>) {
        self.servers.get_mut(name).unwrap().token = token;
    }

    /// Starts a new server and waits until it is a ready learner.
    pub(crate) async fn join(&mut self, name: &str) {
        self.place_new(name).await;
        self.start(name).await;
        eventually("the new server is ready", async || self.node(name).ready()).await;
        if self.options.secured {
            // The primary logs one more command. It must not arrive in the middle of the test.
            let node = self.node(name);
            eventually("the new member is recorded", async || {
                node.state().read(|reader| reader.has_joined(node.node_id())).unwrap().unwrap()
            })
            .await;
        }
    }

    /// Adds a new server, which the test starts later.
    pub(crate) async fn place_new(&mut self, name: &str) {
        let token = self.token().await;
        self.add_server(name, free_listener());
        self.give_token(name, token);
    }

    /// Starts a new server whose join addresses include one that now belongs to another cluster.
    pub(crate) async fn join_misled(&mut self, name: &str, stranger: &str) {
        self.net.place("stranger", stranger);
        self.place_new(name).await;
        self.servers.get_mut(name).unwrap().join.push(stranger.to_owned());
        self.start(name).await;
        eventually("the new server is ready", async || self.node(name).ready()).await;
    }

    /// Starts a new server that joins through one name. Its own address is the name's first one.
    pub(crate) async fn join_by_shared_name(&mut self, name: &str) {
        let others = self.servers.keys().map(|other| self.address(other)).collect::<Vec<_>>();
        self.place_new(name).await;
        self.net.share_name("cluster:9000", [self.address(name)].into_iter().chain(others).collect());
        self.servers.get_mut(name).unwrap().join = vec!["cluster:9000".to_owned()];
        tokio::time::timeout(PATIENCE, self.start(name)).await.expect("the server does not join");
    }

    /// Sets the timing of servers that are started from now on.
    pub(crate) fn set_timing(&mut self, timing: Timing) {
        self.options.timing = timing;
    }

    /// Restarts one server with another timing than the others, and waits until it is ready.
    pub(crate) async fn restart_with(&mut self, name: &str, timing: Timing) {
        let usual = std::mem::replace(&mut self.options.timing, timing);
        self.kill(name).await;
        self.start(name).await;
        self.options.timing = usual;
        eventually("it is ready", async || self.node(name).ready()).await;
    }

    /// Gives a stopped server another address.
    pub(crate) fn move_server(&mut self, name: &str) {
        self.servers.get_mut(name).unwrap().listener = free_listener();
    }

    /// Blocks until a killed server has unlocked its directory. Until then, its tasks may still
    /// write files. The test must not hold a [`Node`] of that server.
    pub(crate) fn wait_until_closed(&self, name: &str) {
        let dir = std::fs::File::open(self.dir(name)).unwrap();
        let deadline = Instant::now() + PATIENCE;
        while dir.try_lock().is_err() {
            assert!(Instant::now() < deadline, "{name} still uses its directory");
            std::thread::sleep(Duration::from_millis(5));
        }
        dir.unlock().unwrap();
    }

    /// Deletes the directory of a stopped server.
    pub(crate) async fn wipe(&mut self, name: &str) {
        self.wait_until_closed(name);
        std::fs::remove_dir_all(&self.servers[name].dir).unwrap();
        let join = self.servers.keys().filter(|other| *other != name).map(|other| self.address(other));
        self.servers.get_mut(name).unwrap().join = join.collect();
        let token = self.token().await;
        self.give_token(name, token);
    }

    /// Copies the directory of a stopped server.
    pub(crate) fn copy_dir(&self, name: &str) -> TempDir {
        self.wait_until_closed(name);
        let copy = tempfile::tempdir_in(self.dir.path()).unwrap();
        copy_tree(&self.dir(name), &copy.path().join("dir"));
        copy
    }

    /// Replaces the directory of a stopped server with a copy.
    pub(crate) fn restore_dir(&self, name: &str, copy: &TempDir) {
        self.wait_until_closed(name);
        std::fs::remove_dir_all(self.dir(name)).unwrap();
        copy_tree(&copy.path().join("dir"), &self.dir(name));
    }

    /// Starts a server with its current directory.
    pub(crate) async fn start(&self, name: &str) {
        self.try_start(name).await.unwrap_or_else(|e| panic!("{name} does not start: {e}"));
    }

    /// Starts a fenced server as a new replica and waits until it is ready.
    pub(crate) async fn rejoin(&self, name: &str) {
        self.try_start_as(name, true).await.unwrap_or_else(|e| panic!("{name} does not rejoin: {e}"));
        eventually("it is ready", async || self.node(name).ready()).await;
    }

    pub(crate) async fn try_start(&self, name: &str) -> Result<(), StartError> {
        self.try_start_as(name, false).await
    }

    /// Like [`Self::try_start`], optionally with `--rejoin`.
    pub(crate) async fn try_start_as(&self, name: &str, rejoin: bool) -> Result<(), StartError> {
        let options = || NodeOptions { rejoin, ..self.node_options(name) };
        self.net.place(name, &self.address(name));
        let deadline = Instant::now() + PATIENCE;
        loop {
            // In a task of its own, because unoptimised futures of this size overflow the stack of
            // a deeply nested test.
            match tokio::spawn(Node::start(options())).await.unwrap() {
                Ok(node) => {
                    self.nodes.0.lock().unwrap().insert(name.to_owned(), node);
                    return Ok(());
                }
                // Tasks of the abandoned node may keep the files open for a moment.
                Err(StartError::Disk(DiskError::InUse(_))) if Instant::now() < deadline => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                Err(e) => return Err(e),
            }
        }
    }

    fn node_options(&self, name: &str) -> NodeOptions {
        let (server, listener) = (&self.servers[name], self.listener(name));
        NodeOptions {
            dir: server.dir.clone(),
            info: self.info(name),
            join: server.join.clone(),
            token: server.token.clone(),
            rejoin: false,
            registry: Registry::new().with(Tally),
            peer_listener: tokio::net::TcpListener::from_std(listener).unwrap(),
            dial: self.net.dial_from(name),
            handshakes: Handshakes::default(),
            clock: Arc::clone(&server.clock) as _,
            timing: self.options.timing,
            disk_reserve: 0,
            medium: Medium::default(),
            log: LogOptions { chunk_bytes: 1 << 20, cache_bytes: 16 << 20 },
            log_keep: self.options.log_keep,
        }
    }

    /// Kills a server without a flush.
    pub(crate) async fn kill(&self, name: &str) {
        let node = self.nodes.0.lock().unwrap().remove(name);
        self.net.place(name, "nowhere");
        if let Some(node) = node {
            node.abandon().await;
        }
    }

    /// Replaces the directory of a stopped server with a copy, and excludes its state hashes from
    /// the watch.
    pub(crate) fn restore(&self, name: &str, copy: &Path) {
        self.watch.exempt(name);
        let dir = self.dir(name);
        // Tasks of the abandoned node may still write for a moment. Rename the directory, so that
        // they do not write into the copy.
        std::fs::rename(&dir, dir.with_extension("lost")).unwrap();
        std::fs::rename(copy, &dir).unwrap();
    }

    /// Changes a number in the tables of a stopped server, so that only a comparison with other
    /// servers reveals it. Excludes its state hashes from the watch.
    pub(crate) fn damage(&self, name: &str, key: &str, value: u64) {
        self.watch.exempt(name);
        self.wait_until_closed(name);
        let state = self.dir(name).join("state");
        damage(&state, key.as_bytes(), value);
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.servers.keys().cloned().collect()
    }

    pub(crate) fn dir(&self, name: &str) -> PathBuf {
        self.servers[name].dir.clone()
    }

    pub(crate) fn clock(&self, name: &str) -> &ManualClock {
        &self.servers[name].clock
    }

    pub(crate) fn address(&self, name: &str) -> String {
        self.servers[name].listener.local_addr().unwrap().to_string()
    }

    /// Returns a server's listener, so that another server can use it.
    pub(crate) fn listener(&self, name: &str) -> TcpListener {
        self.servers[name].listener.try_clone().unwrap()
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

    /// Returns all running servers except `name`.
    pub(crate) fn others(&self, name: &str) -> Vec<String> {
        let nodes = self.nodes.0.lock().unwrap();
        nodes.keys().filter(|other| *other != name).cloned().collect()
    }

    /// Carries out a membership operation through the first running server, with retries.
    pub(crate) async fn change(&self, op: MemberOp, name: &str) -> MembersReply {
        let request = MembersRequest::new(op, name.to_owned());
        let deadline = Instant::now() + PATIENCE;
        // On a busy machine, a member may answer too late to count as alive.
        let is_transient = |e: &NodeError| {
            e.retry_after_ms.is_some()
                || ["future voters answer", "alive and caught up"].iter().any(|text| e.detail.contains(text))
        };
        loop {
            let any = self.nodes.all().remove(0);
            match any.change_members(request.clone(), deadline).await {
                Ok(reply) => return reply,
                Err(e) if Instant::now() < deadline && is_transient(&e) => {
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

fn copy_tree(from: &Path, to: &Path) {
    let copied = std::process::Command::new("cp").arg("-a").args([from, to]).status().unwrap();
    assert!(copied.success());
}

fn damage(state: &Path, key: &[u8], value: u64) {
    let store = SledStore::open(state).unwrap();
    let mut meta = store.meta().unwrap().unwrap();
    let mut rows = store.range(Bound::Unbounded, Bound::Unbounded).map(Result::unwrap);
    let of_key = |row: &[u8]| row.windows(key.len()).any(|part| part == key);
    let (row, old) = rows.find(|(row, _)| of_key(row)).expect("the row is flushed");
    drop(rows);
    let new = codec::encode(&value);
    meta.hash = meta.hash.wrapping_sub(row_hash(&row, &old)).wrapping_add(row_hash(&row, &new));
    store.flush(&mut [(row, Some(&new[..]))].into_iter(), &meta).unwrap();
    Box::new(store).close();
}

fn free_listener() -> TcpListener {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    listener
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
