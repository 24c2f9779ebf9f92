//! Detectors and managers as separate processes, each with a command line that a test can change.

use std::fs;
use std::ops::Deref;
use std::path::Path;
use std::time::Duration;

use quorate::client::{Client, ClientBuilder};
use quorate_harness::http::{Http, Keys, Reply};
use quorate_harness::net::Net;
use quorate_harness::process::kill;
use quorate_harness::sink::Sink;
use quorate_harness::{Load, PATIENCE, Server, Signal, ensure, temp_dir, until};
use serde_json::{Value, json};
use tempfile::TempDir;

/// A detector or a manager. It uses only the port `listen` of its [`Server`].
#[derive(Debug)]
pub(crate) struct Role {
    host: Server,
    pub(crate) words: Vec<String>,
}

impl Role {
    fn new(name: &str, dir: &Path, place: Option<(&Net, u8)>, command: &str) -> Self {
        let host = placed(name, dir, place);
        Self { words: words(&[command, "--listen", &host.listen.address()]), host }
    }

    pub(crate) fn start(&self) {
        self.host.start(self.command(&Vec::from_iter(self.words.iter().map(String::as_str))));
    }
}

impl Deref for Role {
    type Target = Server;

    fn deref(&self) -> &Server {
        &self.host
    }
}

/// A server on loopback, or on a machine of a network.
fn placed(name: &str, dir: &Path, place: Option<(&Net, u8)>) -> Server {
    let mut server = Server::new(name, dir);
    if let Some((net, machine)) = place {
        server.move_to(net.host(machine));
        server.wrapper = net.wrapper(machine);
    }
    server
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
        let watched = Self::start_in(1, &[], None, Sink::Log, [&[], &[]], true).await;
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
        let dir = temp_dir("watched-");
        let path = &dir.path().to_owned();
        let mut gfd = Role::new("GFD", path, net, "gfd");
        gfd.words.extend(words(&[&["--transcript"], all].concat()));
        gfd.words.extend(net.map(|_| "--insecure".to_owned()));
        let [rm, second_rm] = ["RM", "RM2"].map(|name| {
            let mut rm = Role::new(name, path, None, "rm");
            rm.words.extend(words(&[&["--gfd", &gfd.listen.address()], all].concat()));
            rm
        });
        let mut watched = Self { gfd, rm, second_rm, lfds: vec![], servers: vec![], http: Http::new(), dir };
        let flags = [flags, all, &["--", "server"], all, server_flags].concat();
        for machine in (1..).take(n) {
            watched.add(&format!("S{machine}"), path, net.map(|(net, _)| (net, machine)), &flags, 0);
        }
        watched.servers.iter_mut().for_each(|server| server.secured = secured);
        watched.servers[0].init();
        let roles = watched.lfds.iter_mut().chain([&mut watched.gfd, &mut watched.rm]);
        roles.for_each(|role| (role.host.sink, role.host.secured) = (sink.clone(), secured));
        if secured {
            let data = &watched.servers[0].data;
            watched.http = Http::with_keys(&Keys::read(data));
            for role in [&mut watched.gfd, &mut watched.rm] {
                role.words.extend(words(&["--identity", &data.display().to_string()]));
            }
        }
        watched.gfd.start();
        watched.lfds.iter().for_each(Role::start);
        for n in 0..watched.servers.len() {
            watched.until_state(n, "alive").await;
        }
        watched
    }

    /// Adds a server that joins through the server with the index `via`, and returns its LFD. `flags`
    /// are those of the LFD, then `-- server`, then those of the server.
    fn add(
        &mut self,
        name: &str,
        dir: &Path,
        place: Option<(&Net, u8)>,
        flags: &[&str],
        via: usize,
    ) -> &Role {
        let server = placed(name, dir, place);
        let join = self.servers.get(via).unwrap_or(&server).peer.address();
        let mut lfd = Role::new(&format!("LFD{}", name.trim_start_matches('S')), dir, place, "lfd");
        let own = words(&["--name", &lfd.name, "--gfd", &self.gfd.listen.address()]);
        lfd.words.extend([own, words(flags), words(&["--join", &join]), server.identity()].concat());
        self.servers.push(server);
        self.lfds.push(lfd);
        &self.lfds[self.lfds.len() - 1]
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
        let path = self.dir.path().to_owned();
        self.add("W", &path, place, &["--", "server", "--role", "witness"], 0).start();
        self.until_state(self.servers.len() - 1, "alive").await;
    }

    /// Adds a second LFD and a second server with the names of the `n`th ones, like a machine with
    /// a copied configuration. Returns their index.
    pub(crate) fn add_copy(&mut self, n: usize) -> usize {
        let path = self.dir.path().join("copy");
        fs::create_dir_all(&path).expect("a directory");
        let name = self.servers[n].name.clone();
        // Join through the first server of that name, because a server cannot join through itself.
        self.add(&name, &path, None, &["--restart", "always", "--", "server"], n).start();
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
        until(&format!("the voters are {names:?}"), async || {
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
        self.signal(n, Signal::KILL);
        self.until_state(n, "dead").await;
    }

    /// Lets the LFD launch the `n`th server again after [`Watched::kill_and_hold`].
    pub(crate) async fn release(&self, n: usize) {
        assert_eq!(self.post_lfd(n, "launch", json!({})).await.status, 200);
    }

    fn builder(&self) -> ClientBuilder {
        let urls = self.servers.iter().filter(|server| server.name != "W").map(Server::url);
        Client::builder().servers(urls).timeout(PATIENCE).attempt_timeout(Duration::from_millis(300))
    }

    pub(crate) fn client(&self) -> Client {
        self.builder().build().expect("a client")
    }

    /// Starts a client that adds to the counter `hits`.
    pub(crate) fn load(&self) -> Load {
        Load::start(1, &["hits"], &self.builder())
    }

    /// Waits until `role` has printed each of these lines.
    pub(crate) async fn until_printed(&self, role: &Role, lines: &[&str]) {
        for &line in lines {
            until(&format!("{} has printed {line:?}", role.name), async || {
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
        self.until_member(n, state, |member| member["state"] == state).await
    }

    /// Waits until the `n`th server is alive with another incarnation than in the entry `before`.
    pub(crate) async fn until_relaunched(&self, n: usize, before: &Value) {
        let is_new = |now: &Value| now["state"] == "alive" && now["incarnation"] != before["incarnation"];
        self.until_member(n, "launched again", is_new).await;
    }

    pub(crate) async fn until_member(&self, n: usize, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        let probe = async || self.member(n).await.and_then(|now| ensure(wanted(&now), &now).map(|()| now));
        until(&format!("S{} is {what}", n + 1), probe).await
    }

    /// Waits until the `n`th server has caught up and knows a primary.
    pub(crate) async fn until_ready(&self, n: usize) {
        let url = format!("{}/readyz", self.servers[n].url());
        until(&format!("S{} is ready", n + 1), async || self.http.ok(&url).await).await;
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
        self.servers[n].server_pids()
    }

    /// Sends a signal to the `n`th server's process.
    pub(crate) fn signal(&self, n: usize, signal: Signal) {
        let pids = self.pids(n);
        assert_eq!(pids.len(), 1, "S{} must have one process", n + 1);
        assert!(kill(signal, pids[0]));
    }
}

pub(crate) fn strings(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(|text| text.as_str().map(str::to_owned)).collect()
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|&word| word.to_owned()).collect()
}
