//! Shared by the tests: a cluster of `quorate` processes on free ports, with data on a disk.
//!
//! All waiting is polling with a deadline. If a test fails, it prints the end of each server's log.
//! When a [`Cluster`] is dropped, its processes end.

pub(crate) mod adder;
pub(crate) mod bench;
pub(crate) mod cli;
pub(crate) mod dns;
pub(crate) mod front;
pub(crate) mod http;
pub(crate) mod load;
pub(crate) mod mount;
pub(crate) mod netns;
pub(crate) mod process;
pub(crate) mod proxy;
pub(crate) mod running;
pub(crate) mod screen;
pub(crate) mod sink;
pub(crate) mod watched;
pub(crate) mod wire;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use quorate::client::{Client, ClientBuilder, MembershipChange};
use serde_json::{Value, json};
use tempfile::TempDir;

use self::http::{Http, Keys, Numbered, Reply};
use self::process::{Port, Server};
use self::proxy::Proxy;
use self::sink::Sink;

/// Time limit for everything that a cluster does by itself. A healthy cluster needs less than two
/// seconds, but other tests may keep the machine busy.
pub(crate) const PATIENCE: Duration = Duration::from_secs(40);
pub(crate) const POLL: Duration = Duration::from_millis(25);
/// The timeout of a client whose first requests must succeed and whose last one must time out. It
/// outlasts several stalls of a busy disk, and is short enough to wait for.
pub(crate) const BRIEF_TIMEOUT: &str = "5s";

/// Polls until `probe` succeeds. Fails the test after [`PATIENCE`], with the last error of the
/// probe.
pub(crate) async fn until<T>(what: &str, mut probe: impl AsyncFnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let error = match probe().await {
            Ok(value) => return value,
            Err(error) => error,
        };
        assert!(
            Instant::now() < deadline,
            "timed out after {PATIENCE:?} waiting until {what}. Last error: {error}"
        );
        tokio::time::sleep(POLL).await;
    }
}

/// Returns the file with the end of the log in the server's directory `data`, and the position of
/// the end in it. The rest of the file is unused.
pub(crate) fn end_of_log(data: &Path) -> (PathBuf, u64) {
    let files = std::fs::read_dir(data.join("log")).expect("the log's files");
    let files = files.map(|file| file.expect("a file").path());
    let logs = files.filter(|path| path.extension().is_some_and(|extension| extension == "wal"));
    let ends = logs.filter_map(|path| {
        let last = std::fs::read(&path).expect("a file").iter().rposition(|byte| *byte != 0)?;
        Some((path, last as u64 + 1))
    });
    ends.max().expect("a file that is in use")
}

/// Returns the seed for a test's random choices: `QUORATE_SEED`, or a random one. Prints it, so that
/// a failed test can be run again with the same choices. The timing of the processes still differs.
#[allow(clippy::print_stdout, reason = "the test runner shows it with the failure")]
pub(crate) fn seed() -> u64 {
    let seed =
        std::env::var("QUORATE_SEED").map_or_else(|_| rand::random(), |seed| seed.parse().expect("a number"));
    println!("QUORATE_SEED={seed}");
    seed
}

/// The parameters of a test cluster.
#[derive(Debug, Clone)]
pub(crate) struct Setup {
    /// Number of servers. All become voters.
    pub(crate) servers: usize,
    /// Additional flags for `quorate server`.
    pub(crate) flags: Vec<String>,
    /// Whether a [`Proxy`] stands in front of each server. The server then advertises the proxy's
    /// URL.
    pub(crate) proxied: bool,
    /// Whether each server has a Redis port, which it keeps when it restarts.
    pub(crate) redis: bool,
    /// Whether the cluster is secured. [`Cluster::http`], [`Cluster::client`] and [`Cluster::keys`]
    /// then act as its administrator.
    pub(crate) secured: bool,
    /// Servers with their data in another directory: the parent directory, by server name.
    pub(crate) places: BTreeMap<String, PathBuf>,
    /// The program to run instead of `quorate`.
    pub(crate) program: Option<PathBuf>,
    /// Where the servers write stdout and stderr.
    pub(crate) sink: Sink,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            servers: 3,
            flags: Vec::new(),
            proxied: false,
            redis: false,
            // scripts/test.sh repeats some tests with this variable.
            secured: std::env::var_os("QUORATE_TEST_TLS").is_some(),
            places: BTreeMap::new(),
            program: None,
            sink: Sink::Log,
        }
    }
}

impl Setup {
    /// Sets a long election timeout, so that a busy machine causes no elections. The start and
    /// transfers of leadership take no longer, but a failover takes six to eight seconds.
    pub(crate) fn steady(mut self) -> Self {
        self.flags.extend(["--election-timeout", "2s"].map(str::to_owned));
        self
    }
}

/// A running cluster of servers S1, S2, …
#[derive(Debug)]
pub(crate) struct Cluster {
    servers: BTreeMap<String, Server>,
    proxies: BTreeMap<String, Proxy>,
    flags: Vec<String>,
    pub(crate) http: Http,
    /// `None` if the cluster is not secured.
    pub(crate) keys: Option<Keys>,
    // Dropped last, because the servers write into it.
    dir: TempDir,
}

impl Cluster {
    /// Starts `n` servers, and waits until all are voters and ready.
    pub(crate) async fn start(n: usize) -> Self {
        Self::with(Setup { servers: n, ..Setup::default() }).await
    }

    /// Starts three servers that keep their primary on a busy machine; see [`Setup::steady`].
    pub(crate) async fn steady() -> Self {
        Self::with(Setup::default().steady()).await
    }

    pub(crate) async fn with(setup: Setup) -> Self {
        let dir = tempfile::Builder::new().prefix("cluster-").tempdir_in(env!("CARGO_TARGET_TMPDIR"));
        let dir = dir.expect("a directory below target/tmp");
        let (mut servers, mut proxies) = (BTreeMap::new(), BTreeMap::new());
        for name in (1..=setup.servers).map(|n| format!("S{n}")) {
            let mut server = Server::new(&name, dir.path());
            (server.sink, server.secured) = (setup.sink.clone(), setup.secured);
            server.redis = setup.redis.then(Port::reserve);
            if let Some(program) = &setup.program {
                server.program.clone_from(program);
            }
            if let Some(place) = setup.places.get(&name) {
                server.data = place.join(&name);
            }
            if setup.proxied {
                let proxy = Proxy::start(server.listen.address()).await;
                server.advertise = Some(proxy.url());
                proxies.insert(name.clone(), proxy);
            }
            servers.insert(name, server);
        }
        let mut cluster = Self { servers, proxies, flags: setup.flags, http: Http::new(), keys: None, dir };
        let names = cluster.names();
        cluster.server(&names[0]).init();
        if setup.secured {
            let keys = Keys::read(&cluster.server(&names[0]).data);
            (cluster.http, cluster.keys) = (Http::with_keys(&keys), Some(keys));
        }
        cluster.start_server(&names[0]);
        // Wait for the first server. Otherwise a new one might ask another that is joining too, and
        // wait some seconds for its reply.
        cluster.wait_ready(&names[0]).await;
        if setup.secured {
            cluster.make_join_token().await;
        }
        for name in &names[1..] {
            cluster.start_server(name);
        }
        for name in &names {
            cluster.settle(name).await;
        }
        cluster
    }

    // ---- Names and addresses ----

    pub(crate) fn names(&self) -> Vec<String> {
        self.servers.keys().cloned().collect()
    }

    /// The servers whose processes run, including paused ones.
    pub(crate) fn running(&self) -> Vec<String> {
        self.servers.values().filter(|server| server.runs()).map(|server| server.name.clone()).collect()
    }

    pub(crate) fn server(&self, name: &str) -> &Server {
        self.servers.get(name).unwrap_or_else(|| panic!("there is no server {name}"))
    }

    /// For changing a stopped server before its next start.
    pub(crate) fn server_mut(&mut self, name: &str) -> &mut Server {
        self.servers.get_mut(name).unwrap_or_else(|| panic!("there is no server {name}"))
    }

    /// Adds a server without starting it.
    pub(crate) fn add(&mut self, name: &str) {
        self.servers.insert(name.to_owned(), Server::new(name, self.dir.path()));
    }

    /// The URL that the server itself listens on, not that of its proxy.
    pub(crate) fn url(&self, name: &str) -> String {
        self.server(name).url()
    }

    pub(crate) fn urls(&self) -> Vec<String> {
        self.servers.values().map(Server::url).collect()
    }

    pub(crate) fn proxy(&self, name: &str) -> &Proxy {
        self.proxies.get(name).expect("a cluster with `proxied`")
    }

    /// A client of all servers, through their proxies if they have some. Its timeout is long, so
    /// that a slow failover does not lead to an unknown outcome.
    pub(crate) fn client(&self) -> ClientBuilder {
        let urls = match self.proxies.is_empty() {
            true => self.urls(),
            false => self.proxies.values().map(Proxy::url).collect(),
        };
        let client = Client::builder().servers(urls).timeout(PATIENCE);
        match &self.keys {
            Some(keys) => client.ca_pem(&keys.ca).token(&keys.token),
            None => client,
        }
    }

    /// Creates the token with which servers join this secured cluster.
    async fn make_join_token(&mut self) {
        let path = |file: &str| self.dir.path().join(file).display().to_string();
        let (ca, admin, join) = (path("ca.pem"), path("admin.token"), path("join.token"));
        let keys = self.keys.as_ref().expect("a secured cluster");
        std::fs::write(&ca, &keys.ca).expect("a file");
        std::fs::write(&admin, &keys.token).expect("a file");
        let servers = self.running().iter().map(|name| self.url(name)).collect::<Vec<_>>().join(",");
        let words = ["token", "create", "--server", "--uses", "99", "--servers", &servers];
        let token = cli::quorate(words.into_iter().chain(["--ca", &ca, "--token-file", &admin])).await;
        std::fs::write(&join, token.expect(0).stdout).expect("a file");
        self.flags.extend(["--token-file".to_owned(), join]);
    }

    // ---- Stopping and starting ----

    /// Sends SIGKILL and waits for the end of the process.
    pub(crate) fn kill9(&self, name: &str) {
        self.server(name).kill9();
    }

    /// Sends SIGKILL to all servers as simultaneously as possible.
    pub(crate) fn kill9_all(&self) {
        std::thread::scope(|scope| {
            for server in self.servers.values() {
                scope.spawn(|| server.kill9());
            }
        });
    }

    /// Starts the process with its old name, ports and directory. Does not wait until it is ready.
    pub(crate) fn start_server(&self, name: &str) {
        let others = self.servers.values().filter(|server| server.name != name);
        let join: Vec<String> = others.map(|server| server.peer.address()).collect();
        self.server(name).start(&join.join(","), &self.flags);
    }

    /// Starts the process and waits until the server is ready.
    pub(crate) async fn restart(&self, name: &str) {
        self.start_server(name);
        self.wait_ready(name).await;
    }

    /// Starts all processes and waits until the servers are ready.
    pub(crate) async fn restart_all(&self) {
        for name in self.names() {
            self.start_server(&name);
        }
        self.wait_all_ready().await;
    }

    /// Sends SIGSTOP.
    pub(crate) fn pause(&self, name: &str) {
        self.server(name).signal("STOP");
    }

    /// Sends SIGCONT.
    pub(crate) fn resume(&self, name: &str) {
        self.server(name).signal("CONT");
    }

    /// Sends SIGTERM and waits for the end of the process.
    pub(crate) async fn terminate(&self, name: &str) -> ExitStatus {
        self.server(name).signal("TERM");
        self.ended(name).await
    }

    /// Waits until a process exits after SIGTERM.
    pub(crate) async fn ended(&self, name: &str) -> ExitStatus {
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Some(status) = self.server(name).ended() {
                return status;
            }
            assert!(Instant::now() < deadline, "{name} does not end within {PATIENCE:?} after SIGTERM");
            tokio::time::sleep(POLL).await;
        }
    }

    /// Kills the server and deletes its directory. The next start joins the cluster as a learner
    /// with a new node id; [`Cluster::settle`] makes it a voter again.
    pub(crate) fn wipe(&self, name: &str) {
        let server = self.server(name);
        server.kill9();
        std::fs::remove_dir_all(&server.data).expect("the server's directory");
    }

    // ---- Waiting ----

    /// As [`until`], but fails at once if a server has exited by itself.
    pub(crate) async fn until<T>(&self, what: &str, mut probe: impl AsyncFnMut() -> Result<T, String>) -> T {
        until(what, async || {
            probe().await.inspect_err(|_| {
                for server in self.servers.values() {
                    if let Some(status) = server.ended() {
                        panic!("while waiting until {what}: {} exited by itself with {status}", server.name);
                    }
                }
            })
        })
        .await
    }

    /// Waits until a line of the server's log contains `text`, and returns the last such line. A
    /// separate thread writes the log, so a line may appear after the effect that it reports.
    pub(crate) async fn until_logged(&self, name: &str, text: &str) -> String {
        self.until(&format!("{name} has logged {text:?}"), async || {
            let log = self.server(name).log();
            let line = log.lines().rfind(|line| line.contains(text));
            line.map(str::to_owned).ok_or_else(|| self.server(name).tail())
        })
        .await
    }

    pub(crate) async fn wait_ready(&self, name: &str) {
        let url = format!("{}/readyz", self.url(name));
        self.until(&format!("{name} is ready"), async || self.http.ok(&url).await).await;
    }

    pub(crate) async fn wait_all_ready(&self) {
        for name in self.running() {
            self.wait_ready(&name).await;
        }
    }

    /// Waits until the server is a ready voter. Promotes it if it is a learner.
    pub(crate) async fn settle(&self, name: &str) {
        let client = self.client().servers(self.running().iter().map(|name| self.url(name)));
        let client = client.build().expect("a client");
        self.until(&format!("{name} is a ready voter"), async || {
            let status = self.status(name).await?;
            match status["role"].as_str() {
                Some("primary" | "backup") => {}
                _ => {
                    let change = client.change_membership(MembershipChange::Promote, name, None).await;
                    return Err(format!("promoting it: {:?}", change.map(|reply| reply.body)));
                }
            }
            self.http.ok(&format!("{}/readyz", self.url(name))).await.map(drop)
        })
        .await;
    }

    /// Makes all servers flush within half a second after a write, because they flush at each
    /// checkpoint. By default, that takes up to 20 seconds.
    pub(crate) async fn flush_often(&self) {
        self.until("the setting is changed", async || {
            let url = format!("{}/v1/cluster/settings", self.url(&self.primary().await));
            match self.http.post(&url, &json!({"checkpoint-interval": "500ms"})).await? {
                reply if reply.status == 200 => Ok(()),
                reply => Err(format!("{reply:?}")),
            }
        })
        .await;
    }

    /// Waits until the log of `name` begins after `revision`, so that a server that is further
    /// behind needs a snapshot. The log is purged after a flush; see [`Cluster::flush_often`].
    pub(crate) async fn until_purged(&self, name: &str, revision: u64) {
        let url = format!("{}/v1/log?limit=1", self.url(name));
        self.until(&format!("the log of {name} begins after revision {revision}"), async || {
            match self.http.json(&url).await?["oldest"].as_u64() {
                Some(oldest) if oldest > revision => Ok(()),
                oldest => Err(format!("its oldest revision is {oldest:?}")),
            }
        })
        .await;
    }

    // ---- Requests that outlast an election ----

    /// Adds 1 to the default counter through `via` until an add succeeds.
    pub(crate) async fn until_writable(&self, via: &str) {
        let url = format!("{}/v1/counter/add", self.url(via));
        self.until("writes work", async || {
            let reply = self.http.post(&url, &json!({"amount": 1})).await?;
            if reply.status == 200 { Ok(()) } else { Err(format!("{reply:?}")) }
        })
        .await;
    }

    /// Opens a session through `via`.
    pub(crate) async fn session(&self, via: &str, ttl_ms: u64) -> u64 {
        let (url, body) = (format!("{}/v1/sessions", self.url(via)), json!({"ttl_ms": ttl_ms}));
        let open = async || self.http.post(&url, &body).await?.if_final();
        let reply = self.until(&format!("{via} opens a session"), open).await;
        assert_eq!(reply.status, 201, "{reply:?}");
        reply.json()["session"].as_u64().expect("a session's number")
    }

    /// Sends a request to `via` until the reply is final.
    pub(crate) async fn send(&self, via: &str, request: &Numbered) -> Reply {
        let url = self.url(via);
        let send = async || self.http.numbered(&url, request).await?.if_final();
        self.until(&format!("{via} answers {request:?}"), send).await
    }

    // ---- State of the cluster ----

    /// Number of snapshots that the server has begun to install, from its log.
    pub(crate) fn snapshots(&self, name: &str) -> usize {
        self.server(name).log().matches("installing snapshot").count()
    }

    /// Waits until the server has begun to install more than `before` snapshots.
    pub(crate) async fn until_snapshot(&self, name: &str, before: usize) {
        self.until(&format!("{name} gets a snapshot"), async || {
            if self.snapshots(name) > before { Ok(()) } else { Err(self.server(name).tail()) }
        })
        .await;
    }

    /// `GET /v1/status` of one server.
    pub(crate) async fn status(&self, name: &str) -> Result<Value, String> {
        self.http.json(&format!("{}/v1/status", self.url(name))).await
    }

    /// The name of the primary. A server that was deposed may still consider itself the primary, so
    /// the one with the highest term counts.
    pub(crate) async fn primary(&self) -> String {
        self.until("there is a primary", async || {
            let mut newest: Option<(u64, String)> = None;
            for name in self.running() {
                let Ok(status) = self.status(&name).await else { continue };
                let term = status["term"].as_u64().unwrap_or(0);
                let is_newer = newest.as_ref().is_none_or(|(other, _)| *other < term);
                if status["role"] == "primary" && status["ready"] == true && is_newer {
                    newest = Some((term, name));
                }
            }
            newest.map(|(_, name)| name).ok_or_else(|| "no server reports the role primary".to_owned())
        })
        .await
    }

    /// A running server that is not the primary.
    pub(crate) async fn backup(&self) -> String {
        let primary = self.primary().await;
        self.running().into_iter().find(|name| *name != primary).expect("a second server that runs")
    }

    /// Waits until all servers have the same revision, and returns it. Fails if two servers ever
    /// have different states at the same revision. Nothing may write in the meantime.
    pub(crate) async fn equal_hashes(&self) -> u64 {
        let names = self.names();
        let mut seen: BTreeMap<u64, (String, String)> = BTreeMap::new();
        self.until("all servers have the same revision", async || {
            let mut revisions = BTreeMap::new();
            for name in &names {
                let status = self.status(name).await?;
                let revision = status["revision"].as_u64().ok_or_else(|| format!("{name}: {status}"))?;
                let hash = status["state_hash"].as_str().ok_or_else(|| format!("{name}: {status}"))?;
                let (first, other) = seen.entry(revision).or_insert_with(|| (name.clone(), hash.to_owned()));
                assert_eq!(hash, other, "{name} and {first} have different states at revision {revision}");
                revisions.insert(name.clone(), revision);
            }
            let first = revisions.values().next().copied().unwrap_or(0);
            match revisions.values().all(|revision| *revision == first) {
                true => Ok(first),
                false => Err(format!("{revisions:?}")),
            }
        })
        .await
    }
}

impl Drop for Cluster {
    #[allow(clippy::print_stderr, reason = "the test runner shows it with the failure")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            for server in self.servers.values() {
                eprintln!("{}", server.tail());
            }
        }
    }
}
