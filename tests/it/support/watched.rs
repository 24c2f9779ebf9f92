//! A cluster with detectors: one GFD, and for each server an LFD that launches it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Instant;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::http::{Http, Keys, Reply};
use super::netns::Net;
use super::process::{Port, Server, kill};
use super::sink::Sink;
use super::{PATIENCE, POLL};

/// The process of a detector or a manager.
#[derive(Debug)]
pub(crate) struct Role {
    name: String,
    port: Port,
    pub(crate) words: Vec<String>,
    /// Whether the process belongs to a secured cluster.
    secured: bool,
    /// The network namespace of the process and of everything that it launches.
    namespace: Option<String>,
    /// Where the process writes stdout and stderr.
    pub(crate) sink: Sink,
    log: PathBuf,
    child: Option<Child>,
}

impl Role {
    fn new(name: &str, dir: &Path) -> Self {
        let log = dir.join(format!("{name}.log"));
        let (port, words) = (Port::reserve(), Vec::new());
        let (name, sink) = (name.to_owned(), Sink::Log);
        Self { name, port, words, secured: false, namespace: None, sink, log, child: None }
    }

    /// Moves the process to the namespace of a machine.
    fn move_to(&mut self, net: &Net, machine: u8) {
        self.namespace = Some(net.name(machine).to_owned());
        self.port.host = net.host(machine);
    }

    pub(crate) fn url(&self) -> String {
        format!("{}://{}", if self.secured { "https" } else { "http" }, self.port.address())
    }

    pub(crate) fn start(&mut self) {
        assert!(self.child.is_none(), "{} is already running", self.name);
        let program = env!("CARGO_BIN_EXE_quorate");
        let mut command = match &self.namespace {
            None => Command::new(program),
            Some(namespace) => {
                let mut command = Command::new("ip");
                command.args(["netns", "exec", namespace, program]);
                command
            }
        };
        for (key, _) in std::env::vars_os().filter(|(key, _)| key.to_string_lossy().starts_with("QUORATE_")) {
            command.env_remove(key);
        }
        command.args(&self.words).stdin(Stdio::null());
        let (stdout, stderr) = self.sink.open(&self.log);
        command.stdout(stdout).stderr(stderr);
        self.child = Some(command.spawn().expect("quorate can be run"));
    }

    /// Sends SIGKILL and waits for the end of the process.
    pub(crate) fn kill9(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("the process can be killed");
            child.wait().expect("an exit status");
        }
    }

    /// Sends SIGTERM and waits for the end of the process.
    pub(crate) fn terminate(&mut self) -> ExitStatus {
        let child = self.child.as_mut().expect("it runs");
        signal("TERM", child.id());
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Some(status) = child.try_wait().expect("the state of the process") {
                self.child = None;
                return status;
            }
            assert!(
                Instant::now() < deadline,
                "{} does not end within {PATIENCE:?} after SIGTERM",
                self.name
            );
            std::thread::sleep(POLL);
        }
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

fn signal(name: &str, pid: u32) {
    assert!(kill(name, pid), "kill -{name} {pid}");
}

/// Servers S1, S2, … with their detectors LFD1, LFD2, … and a GFD. The managers are not started.
#[derive(Debug)]
pub(crate) struct Watched {
    pub(crate) gfd: Role,
    /// The first manager.
    pub(crate) rm: Role,
    /// The second manager.
    pub(crate) second_rm: Role,
    pub(crate) lfds: Vec<Role>,
    pub(crate) servers: Vec<Server>,
    pub(crate) http: Http,
    dir: TempDir,
}

impl Watched {
    /// Starts `n` servers, and waits until the GFD reports all of them as alive. The LFDs get
    /// `flags`.
    pub(crate) async fn start(n: usize, flags: &[&str]) -> Self {
        Self::start_in(n, flags, None, Sink::Log, [&[], &[]], false).await
    }

    /// Starts `n` servers. All processes print transcripts to `sink`.
    pub(crate) async fn start_printing(n: usize, sink: Sink) -> Self {
        Self::start_in(n, &["--transcript"], None, sink, [&[], &[]], false).await
    }

    /// Starts one server. All processes get the flags `all`, and the server also gets the flags
    /// `server`.
    pub(crate) async fn start_with(all: &[&str], server: &[&str]) -> Self {
        Self::start_in(1, &[], None, Sink::Log, [all, server], false).await
    }

    /// Starts the servers on machines 1 to `n` of `net`, and the GFD on machine `gfd`. A manager
    /// would run in the namespace of the test.
    pub(crate) async fn start_on(net: &Net, n: usize, gfd: u8) -> Self {
        Self::start_in(n, &[], Some((net, gfd)), Sink::Log, [&[], &[]], false).await
    }

    /// Starts one server of a secured cluster with its detectors and a manager. Requests of the test
    /// come from the administrator.
    pub(crate) async fn start_secured() -> Self {
        let mut watched = Self::start_in(1, &[], None, Sink::Log, [&[], &[]], true).await;
        watched.rm.start();
        watched
    }

    async fn start_in(
        n: usize,
        flags: &[&str],
        net: Option<(&Net, u8)>,
        sink: Sink,
        [all, server_flags]: [&[&str]; 2],
        secured: bool,
    ) -> Self {
        let dir = tempfile::Builder::new().prefix("watched-").tempdir_in(env!("CARGO_TARGET_TMPDIR"));
        let dir = dir.expect("a directory below target/tmp");
        let path = dir.path();
        let mut gfd = Role::new("GFD", path);
        if let Some((net, machine)) = net {
            gfd.move_to(net, machine);
        }
        gfd.words = words(&["gfd", "--listen", &gfd.port.address(), "--transcript"]);
        gfd.words.extend(words(all));
        if net.is_some() {
            gfd.words.push("--insecure".into());
        }
        let manager = |name| {
            let mut rm = Role::new(name, path);
            rm.words = words(&["rm", "--listen", &rm.port.address(), "--gfd", &gfd.port.address()]);
            rm.words.extend(words(all));
            rm
        };
        let (rm, second_rm) = (manager("RM"), manager("RM2"));
        let mut servers: Vec<Server> = (1..=n).map(|n| Server::new(&format!("S{n}"), path)).collect();
        let mut lfds: Vec<Role> = (1..=n).map(|n| Role::new(&format!("LFD{n}"), path)).collect();
        if let Some((net, _)) = net {
            for ((machine, lfd), server) in (1..).zip(&mut lfds).zip(&mut servers) {
                lfd.move_to(net, machine);
                server.move_to(net.host(machine));
            }
        }
        for (lfd, server) in lfds.iter_mut().zip(&servers) {
            let (listen, gfd) = (lfd.port.address(), gfd.port.address());
            lfd.words = words(&["lfd", "--name", &lfd.name, "--listen", &listen, "--gfd", &gfd]);
            lfd.words.extend(words(flags));
            lfd.words.extend(words(all));
            lfd.words.extend(words(&["--", "server", "--join", &servers[0].peer.address()]));
            lfd.words.extend(server.identity());
            lfd.words.extend(words(all));
            lfd.words.extend(words(server_flags));
        }
        servers.iter_mut().for_each(|server| server.secured = secured);
        servers[0].init();
        let data = servers[0].data.clone();
        let http = if secured { Http::with_keys(&Keys::read(&data)) } else { Http::new() };
        let mut watched = Self { gfd, rm, second_rm, lfds, servers, http, dir };
        let roles = watched.lfds.iter_mut().chain([&mut watched.gfd, &mut watched.rm]);
        roles.for_each(|role| (role.sink, role.secured) = (sink.clone(), secured));
        if secured {
            for role in [&mut watched.gfd, &mut watched.rm] {
                role.words.extend(words(&["--identity", &data.display().to_string()]));
            }
        }
        watched.gfd.start();
        watched.lfds.iter_mut().for_each(Role::start);
        for n in 0..watched.servers.len() {
            watched.until_state(n, "alive").await;
        }
        watched
    }

    /// Starts `n` servers and a manager with `flags`. The stabilization time is only one second.
    pub(crate) async fn start_managed(n: usize, flags: &[&str]) -> Self {
        let mut watched = Self::start(n, &[]).await;
        watched.set("stabilization", "1s").await;
        watched.rm.words.extend(words(flags));
        watched.rm.start();
        watched
    }

    /// Adds a witness W with its own LFD.
    pub(crate) async fn add_witness(&mut self) {
        self.add_witness_in(None).await;
    }

    /// Adds a witness W with its own LFD on a machine of `net`.
    pub(crate) async fn add_witness_on(&mut self, net: &Net, machine: u8) {
        self.add_witness_in(Some((net, machine))).await;
    }

    async fn add_witness_in(&mut self, place: Option<(&Net, u8)>) {
        let path = self.dir.path();
        let (mut server, mut lfd) = (Server::new("W", path), Role::new("LFDW", path));
        if let Some((net, machine)) = place {
            lfd.move_to(net, machine);
            server.move_to(net.host(machine));
        }
        let (listen, gfd) = (lfd.port.address(), self.gfd.port.address());
        lfd.words = words(&["lfd", "--name", &lfd.name, "--listen", &listen, "--gfd", &gfd, "--", "server"]);
        lfd.words.extend(words(&["--role", "witness", "--join", &self.servers[0].peer.address()]));
        lfd.words.extend(server.identity());
        lfd.start();
        self.servers.push(server);
        self.lfds.push(lfd);
        self.until_state(self.servers.len() - 1, "alive").await;
    }

    /// Adds a second LFD and a second server with the names of the `n`th ones, like a machine with
    /// a copied configuration. Returns their index.
    pub(crate) fn add_copy(&mut self, n: usize) -> usize {
        let path = self.dir.path().join("copy");
        fs::create_dir_all(&path).expect("a directory");
        let (server, mut lfd) =
            (Server::new(&self.servers[n].name, &path), Role::new(&self.lfds[n].name, &path));
        let (listen, gfd) = (lfd.port.address(), self.gfd.port.address());
        lfd.words =
            words(&["lfd", "--name", &lfd.name, "--listen", &listen, "--gfd", &gfd, "--restart", "always"]);
        // Join through the first server of that name, because a server cannot join through itself.
        lfd.words.extend(words(&["--", "server", "--join", &self.servers[n].peer.address()]));
        lfd.words.extend(server.identity());
        lfd.start();
        self.servers.push(server);
        self.lfds.push(lfd);
        self.servers.len() - 1
    }

    /// Changes a cluster setting through S1.
    pub(crate) async fn set(&self, name: &str, value: &str) {
        self.until_ready(0).await;
        let url = format!("{}/v1/cluster/settings", self.servers[0].url());
        let set = self.http.post(&url, &json!({ name: value })).await.expect("an answer of S1");
        assert_eq!(set.status, 200, "{set:?}");
    }

    /// Returns the status of the cluster from the first server that knows a primary.
    pub(crate) async fn cluster(&self) -> Result<Value, String> {
        let mut last = "no server answers".to_owned();
        for server in &self.servers {
            match self.http.json(&format!("{}/v1/cluster", server.url())).await {
                Ok(cluster) if cluster["primary"].is_string() => return Ok(cluster),
                Ok(cluster) => last = cluster.to_string(),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Waits until exactly these servers are ready voters and the cluster is repaired. Returns its
    /// status.
    pub(crate) async fn until_voters(&self, names: &[&str]) -> Value {
        self.until(&format!("the voters are {names:?}"), async || {
            let cluster = self.cluster().await?;
            let mut voters = strings(&cluster["membership"]["voters"]);
            voters.sort();
            let mut servers = cluster["servers"].as_array().into_iter().flatten();
            let are_ready = servers.all(|server| server["voter"] == false || server["ready"] == true);
            if voters == names && are_ready && cluster["repaired"] == true {
                Ok(cluster)
            } else {
                Err(cluster.to_string())
            }
        })
        .await
    }

    /// Returns the status of the manager.
    pub(crate) async fn manager(&self) -> Result<Value, String> {
        self.http.json(&format!("{}/v1/rm", self.rm.url())).await
    }

    /// Returns the status of the `n`th LFD.
    pub(crate) async fn lfd(&self, n: usize) -> Result<Value, String> {
        self.http.json(&format!("{}/v1/lfd", self.lfds[n].url())).await
    }

    /// Kills the `n`th server and keeps its LFD from launching it again.
    pub(crate) async fn kill_and_hold(&self, n: usize) {
        assert_eq!(self.post_lfd(n, "hold", json!({})).await.status, 200);
        self.signal(n, "KILL");
        self.until_state(n, "dead").await;
    }

    /// Lets the LFD launch the `n`th server again after [`Watched::kill_and_hold`].
    pub(crate) async fn release(&self, n: usize) {
        assert_eq!(self.post_lfd(n, "launch", json!({})).await.status, 200);
    }

    /// Polls until `probe` succeeds. Fails the test after [`PATIENCE`], with the last error of the
    /// probe.
    pub(crate) async fn until<T>(&self, what: &str, mut probe: impl AsyncFnMut() -> Result<T, String>) -> T {
        let deadline = Instant::now() + PATIENCE;
        loop {
            match probe().await {
                Ok(value) => return value,
                Err(error) => {
                    assert!(
                        Instant::now() < deadline,
                        "timed out after {PATIENCE:?} waiting until {what}. Last error: {error}"
                    );
                }
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Waits until `role` has printed each of these lines.
    pub(crate) async fn until_printed(&self, role: &Role, lines: &[&str]) {
        for &line in lines {
            self.until(&format!("{} has printed {line:?}", role.name), async || {
                let log = role.log();
                let is_printed = log.lines().any(|written| written == line);
                if is_printed { Ok(()) } else { Err(log) }
            })
            .await;
        }
    }

    /// Returns the view of the GFD.
    pub(crate) async fn view(&self) -> Result<Value, String> {
        self.http.json(&format!("{}/v1/view", self.gfd.url())).await
    }

    /// Returns the `n`th server's entry in the view.
    pub(crate) async fn member(&self, n: usize) -> Result<Value, String> {
        let view = self.view().await?;
        let name = &self.servers[n].name;
        let members = view["members"].as_array().ok_or("no members")?;
        let member = members.iter().find(|member| member["name"] == **name);
        member.cloned().ok_or_else(|| format!("{name} is not in {view}"))
    }

    /// Waits until the view reports `state` for the `n`th server. Returns its entry.
    pub(crate) async fn until_state(&self, n: usize, state: &str) -> Value {
        self.until(&format!("S{} is {state}", n + 1), async || {
            let member = self.member(n).await?;
            if member["state"] == state { Ok(member) } else { Err(member.to_string()) }
        })
        .await
    }

    /// Waits until the `n`th server has caught up and knows a primary.
    pub(crate) async fn until_ready(&self, n: usize) {
        let url = format!("{}/readyz", self.servers[n].url());
        self.until(&format!("S{} is ready", n + 1), async || self.http.ok(&url).await).await;
    }

    /// Sends a `POST` to the LFD of the `n`th server.
    pub(crate) async fn post_lfd(&self, n: usize, what: &str, fields: Value) -> Reply {
        let url = format!("{}/v1/{what}", self.lfds[n].url());
        self.http.post(&url, &fields).await.expect("an answer of the detector")
    }

    /// Tells the LFD to launch the `n`th server, provided that incarnation `after` was its last
    /// one.
    pub(crate) async fn launch(&self, n: usize, after: &Value) -> Reply {
        self.post_lfd(n, "launch", json!({ "after": after })).await
    }

    /// The process ids of the `n`th server: one, or none while it is down.
    pub(crate) fn pids(&self, n: usize) -> Vec<u32> {
        pids_with(&self.servers[n].data.display().to_string())
    }

    /// Sends a signal to the `n`th server's process.
    pub(crate) fn signal(&self, n: usize, name: &str) {
        let pids = self.pids(n);
        assert_eq!(pids.len(), 1, "S{} must have one process", n + 1);
        signal(name, pids[0]);
    }

    fn tails(&self) -> String {
        let roles = self.lfds.iter().chain([&self.gfd, &self.rm, &self.second_rm]);
        roles
            .map(|role| {
                let log = role.log();
                let lines: Vec<&str> = log.lines().collect();
                format!("--- {}:\n{}\n", role.name, lines[lines.len().saturating_sub(25)..].join("\n"))
            })
            .collect()
    }
}

impl Drop for Watched {
    #[allow(clippy::print_stderr, reason = "the test runner shows it with the failure")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.tails());
        }
        self.rm.kill9();
        self.second_rm.kill9();
        self.gfd.kill9();
        self.lfds.iter_mut().for_each(Role::kill9);
        // The servers survive their LFDs. Only processes of this test have its directory in their
        // command line.
        for pid in pids_with(&self.dir.path().display().to_string()) {
            kill("KILL", pid);
        }
    }
}

pub(crate) fn strings(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(|text| text.as_str().map(str::to_owned)).collect()
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|&word| word.to_owned()).collect()
}

/// Returns the running servers whose command line contains `text`. LFDs, whose command lines also
/// contain it, are excluded.
fn pids_with(text: &str) -> Vec<u32> {
    let processes = fs::read_dir("/proc").expect("/proc").flatten();
    let pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let is_server = |pid: u32| {
        // The file is missing if the process has ended, and empty for a zombie.
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let line = String::from_utf8_lossy(&line).replace('\0', " ");
        line.contains(text) && line.split(' ').nth(1) == Some("server")
    };
    // sled runs `sync`. Between fork and exec, that process has the server's command line.
    pids.filter(|pid| is_server(*pid) && parent_of(*pid).is_some_and(|parent| !is_server(parent))).collect()
}

fn parent_of(pid: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
}
