//! A bare cluster under separate detectors and managers, whose command lines a test can change.

use std::ops::Deref;
use std::time::{Duration, Instant};

use quorate_harness::http::{Http, Reply};
use quorate_harness::process::kill;
use quorate_harness::{Cluster, Load, Server, Setup, Signal, ensure, until};
use serde_json::{Value, json};

use super::until_json;

pub(crate) const THREE: [&str; 3] = ["S1", "S2", "S3"];
/// The machine of the GFD, if the cluster has a network. Managers run in the namespace of the test.
pub(crate) const GFD: u8 = 9;

/// A detector or a manager. It uses only the port `listen` of its [`Server`].
#[derive(Debug)]
pub(crate) struct Role {
    host: Server,
    pub(crate) words: Vec<String>,
}

impl Role {
    fn new(cluster: &Cluster, name: &str, machine: Option<u8>, command: &str) -> Self {
        let mut host = Server::new(name, cluster.dir());
        (host.sink, host.secured) = (cluster.setup.sink.clone(), cluster.setup.secured);
        host.env.clone_from(&cluster.setup.env);
        if let Some((net, machine)) = cluster.net.as_ref().zip(machine) {
            host.move_to(net.host(machine));
            host.wrapper = net.wrapper(machine);
        }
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

/// Servers S1, S2, … with their detectors LFD1, LFD2, … and a GFD. The managers are not started.
#[derive(Debug)]
pub(crate) struct Watched {
    pub(crate) gfd: Role,
    /// The first manager.
    pub(crate) rm: Role,
    /// The second manager.
    pub(crate) second_rm: Role,
    pub(crate) lfds: Vec<Role>,
    pub(crate) http: Http,
    /// Its servers are children of the LFDs, so it cannot start or kill them.
    pub(crate) cluster: Cluster,
}

impl Watched {
    /// Starts `n` servers. The LFDs get `flags`.
    pub(crate) async fn start(n: usize, flags: &[&str]) -> Self {
        Self::launch(Cluster::new(Setup { secured: false, ..Setup::bare(n) }).await, flags, &[]).await
    }

    /// Launches a new cluster, and waits until the GFD reports its servers as alive. The LFDs get
    /// `flags`, and every process gets `all`.
    pub(crate) async fn launch(mut cluster: Cluster, flags: &[&str], all: &[&str]) -> Self {
        let mut shared = words(all);
        cluster.server("S1").init();
        if cluster.setup.secured {
            cluster.use_keys_of("S1");
            shared.extend(words(&["--identity", &cluster.server("S1").data.display().to_string()]));
        }
        let mut gfd = Role::new(&cluster, "GFD", Some(GFD), "gfd");
        gfd.words.extend([words(&["--transcript"]), shared.clone()].concat());
        gfd.words.extend(cluster.net.as_ref().map(|_| "--insecure".to_owned()));
        gfd.start();
        let [rm, second_rm] = ["RM", "RM2"].map(|name| {
            let mut rm = Role::new(&cluster, name, None, "rm");
            rm.words.extend([words(&["--gfd", &gfd.listen.address()]), shared.clone()].concat());
            rm
        });
        let mut watched = Self { gfd, rm, second_rm, lfds: vec![], http: cluster.http.clone(), cluster };
        for name in watched.cluster.names() {
            watched.start_lfd(&name, &[flags, all, &["--", "server"], all].concat());
        }
        for n in 0..watched.lfds.len() {
            watched.until_state(n, "alive").await;
        }
        watched
    }

    /// `flags` are those of the LFD, then `-- server`, then those of the server. It joins through S1.
    fn start_lfd(&mut self, name: &str, flags: &[&str]) {
        let (cluster, server) = (&self.cluster, self.cluster.server(name));
        let lfd_of = |server: &str| format!("LFD{}", server.trim_start_matches('S'));
        let mut lfd = Role::new(cluster, &lfd_of(name), Some(cluster.machine(name)), "lfd");
        let own = words(&["--name", &lfd_of(&server.name), "--gfd", &self.gfd.listen.address()]);
        let join = words(&["--join", &self.server(0).peer.address()]);
        lfd.words.extend([own, words(flags), cluster.setup.flags.clone(), join, server.identity()].concat());
        lfd.start();
        self.lfds.push(lfd);
    }

    /// The server of the `n`th LFD.
    pub(crate) fn server(&self, n: usize) -> &Server {
        self.cluster.server(&self.cluster.names()[n])
    }

    /// Starts `n` servers and a manager, for tests of repair. The servers have the production timing, and
    /// the stabilization time is only one second.
    pub(crate) async fn start_managed(n: usize) -> Self {
        let setup = Setup { secured: false, ..Setup::bare(n) }.production_timing();
        let watched = Self::launch(Cluster::new(setup).await, &[], &[]).await;
        watched.set("stabilization", "1s").await;
        watched.rm.start();
        watched
    }

    /// Adds a witness W with its own LFD.
    pub(crate) async fn add_witness(&mut self) {
        self.cluster.add("W");
        if self.cluster.net.is_some() {
            self.cluster.use_namespaces();
        }
        self.start_lfd("W", &["--", "server", "--role", "witness"]);
        self.until_state(self.lfds.len() - 1, "alive").await;
    }

    /// Adds a second LFD1 and S1, like a machine with a copied configuration. Returns their index.
    pub(crate) fn add_copy(&mut self) -> usize {
        self.cluster.add("copy");
        self.cluster.server_mut("copy").name = "S1".to_owned();
        self.start_lfd("copy", &["--restart", "always", "--", "server"]);
        self.lfds.len() - 1
    }

    /// Changes a cluster setting through S1.
    pub(crate) async fn set(&self, name: &str, value: &str) {
        self.until_ready(0).await;
        let url = format!("{}/v1/cluster/settings", self.server(0).url());
        let set = self.http.post(&url, &json!({ name: value })).await.expect("an answer of S1");
        assert_eq!(set.status, 200, "{set:?}");
    }

    /// Returns the status of the cluster from the first server that knows a primary. It asks them in
    /// order, so that a server that lags cannot contradict the previous answer.
    pub(crate) async fn status(&self) -> Result<Value, String> {
        let mut last = String::new();
        for url in self.cluster.urls() {
            match self.http.json(&format!("{url}/v1/cluster")).await {
                Ok(status) if status["primary"].is_string() => return Ok(status),
                other => last = format!("{other:?}"),
            }
        }
        Err(last)
    }

    pub(crate) async fn until_status(&self, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        until(what, async || self.status().await.and_then(|it| ensure(wanted(&it), &it).map(|()| it))).await
    }

    /// Waits until exactly these servers are ready voters and the cluster is repaired. Returns its
    /// status.
    pub(crate) async fn until_voters(&self, names: &[&str]) -> Value {
        self.until_status(&format!("the voters are {names:?}"), |cluster| {
            let mut voters = strings(&cluster["membership"]["voters"]);
            voters.sort();
            let mut servers = cluster["servers"].as_array().into_iter().flatten();
            let are_ready = servers.all(|server| server["voter"] == false || server["ready"] == true);
            voters == names && are_ready && cluster["repaired"] == true
        })
        .await
    }

    /// Fails if the membership changes within `time`.
    pub(crate) async fn check_unchanged(&self, time: Duration) {
        let membership =
            async || self.until_status("there is a primary", |_| true).await["membership"].take();
        let (before, end) = (membership().await, Instant::now() + time);
        while Instant::now() < end {
            tokio::time::sleep(Duration::from_millis(100)).await;
            assert_eq!(membership().await, before);
        }
    }

    pub(crate) async fn until_manager(&self, wanted: impl Fn(&Value) -> bool) {
        until_json(&self.cluster, &format!("{}/v1/rm", self.rm.url()), wanted).await;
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

    /// Starts a client that adds to the counter `hits`.
    pub(crate) fn load(&self) -> Load {
        let client = self.cluster.client().servers(THREE.map(|name| self.cluster.url(name)));
        Load::start(1, &["hits"], &client.attempt_timeout(Duration::from_millis(300)))
    }

    /// Waits until `role` has printed each of these lines.
    pub(crate) async fn until_printed(&self, role: &Role, lines: &[&str]) {
        for &line in lines {
            let is_printed = async || ensure(role.log().lines().any(|it| it == line), role.tail());
            until(&format!("{} has printed {line:?}", role.name), is_printed).await;
        }
    }

    /// Returns the view of the GFD.
    pub(crate) async fn view(&self) -> Result<Value, String> {
        self.http.json(&format!("{}/v1/view", self.gfd.url())).await
    }

    /// Returns the `n`th server's entry in the view.
    pub(crate) async fn member(&self, n: usize) -> Result<Value, String> {
        let view = self.view().await?;
        let name = &self.server(n).name;
        let members = view["members"].as_array().ok_or("no members")?;
        let member = members.iter().find(|member| member["name"] == **name);
        member.cloned().ok_or_else(|| format!("{name} is not in {view}"))
    }

    /// Waits until the view reports `state` for the `n`th server. Returns its entry.
    pub(crate) async fn until_state(&self, n: usize, state: &str) -> Value {
        self.until_member(n, state, |member| member["state"] == state).await
    }

    /// Kills the `n`th server, and waits until it is alive with a later incarnation.
    pub(crate) async fn kill_and_await_relaunch(&self, n: usize) {
        let before = self.until_state(n, "alive").await;
        self.signal(n, Signal::KILL);
        self.until_relaunched(n, &before).await;
    }

    /// Waits until the `n`th server is alive with a later incarnation than in the entry `before`.
    pub(crate) async fn until_relaunched(&self, n: usize, before: &Value) {
        let is_new = |now: &Value| now["incarnation"].as_u64() > before["incarnation"].as_u64();
        self.until_member(n, "launched again", |now| now["state"] == "alive" && is_new(now)).await;
    }

    pub(crate) async fn until_member(&self, n: usize, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        let probe = async || self.member(n).await.and_then(|now| ensure(wanted(&now), &now).map(|()| now));
        until(&format!("S{} is {what}", n + 1), probe).await
    }

    /// Waits until the `n`th server has caught up and knows a primary.
    pub(crate) async fn until_ready(&self, n: usize) {
        self.cluster.wait_ready(&self.server(n).name).await;
    }

    /// Sends a `POST` to the LFD of the `n`th server.
    pub(crate) async fn post_lfd(&self, n: usize, what: &str, fields: Value) -> Reply {
        let url = format!("{}/v1/{what}", self.lfds[n].url());
        self.http.post(&url, &fields).await.expect("an answer of the detector")
    }

    /// Tells the LFD to launch the `n`th server, provided that incarnation `after` was its last
    /// one.
    pub(crate) async fn relaunch(&self, n: usize, after: &Value) -> Reply {
        self.post_lfd(n, "launch", json!({ "after": after })).await
    }

    /// The process ids of the `n`th server: one, or none while it is down.
    pub(crate) fn pids(&self, n: usize) -> Vec<u32> {
        self.server(n).server_pids()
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
