//! A cluster of real processes on free ports, with its data on a disk.

mod bare;
mod commands;
mod control;
mod dev;
mod faults;
mod memory;
mod nodes;
mod requests;
mod setup;
mod state;

use std::collections::BTreeMap;
use std::path::Path;

use quorate_client::{Client, ClientBuilder};
use tempfile::TempDir;

pub use self::setup::{Setup, Shape};
use crate::family::Family;
use crate::http::{Http, Keys};
use crate::net::Net;
use crate::relay::{self, Relay};
use crate::{PATIENCE, Port, Server, temp_dir};

/// The servers S1, S2, … Dropping it ends all its processes, and deletes its directory. During a
/// panic, the directory stays.
#[derive(Debug)]
pub struct Cluster {
    pub setup: Setup,
    pub http: Http,
    /// `None` if the cluster is not secured.
    pub keys: Option<Keys>,
    /// The commands that have run against the cluster, and the daemons of `quorate dev`.
    family: Family,
    servers: BTreeMap<String, Server>,
    /// Only with [`Shape::Dev`]. Its port is the base port.
    witness: Option<Server>,
    proxies: BTreeMap<String, Relay>,
    /// The servers' network namespaces, if they have some.
    pub net: Option<Net>,
    // Dropped last, because the servers write into it.
    dir: TempDir,
}

impl Cluster {
    /// Launches `n` bare servers.
    pub async fn start(n: usize) -> Self {
        Self::with(Setup::bare(n)).await
    }

    /// Launches three bare servers with [`Setup::production_timing`].
    pub async fn for_failover() -> Self {
        Self::with(Setup::bare(3).production_timing()).await
    }

    pub async fn with(setup: Setup) -> Self {
        let mut cluster = Self::new(setup).await;
        cluster.launch().await;
        cluster
    }

    /// Chooses ports and directories. The caller can change each server before [`Cluster::launch`].
    pub async fn new(setup: Setup) -> Self {
        let mut cluster = Self {
            setup,
            http: Http::new(),
            keys: None,
            family: Family::default(),
            servers: BTreeMap::new(),
            witness: None,
            proxies: BTreeMap::new(),
            net: None,
            dir: temp_dir("cluster-"),
        };
        (1..=cluster.setup.servers).for_each(|n| cluster.add(&format!("S{n}")));
        if cluster.setup.shape == Shape::Dev {
            cluster.place_as_dev();
        }
        if cluster.setup.proxied {
            for server in cluster.servers.values_mut() {
                let proxy = Relay::start(&server.listen, relay::Mode::Lossy).await;
                server.advertise = Some(proxy.url());
                cluster.proxies.insert(server.name.clone(), proxy);
            }
        }
        cluster
    }

    /// Creates the cluster, and waits until all servers are ready voters.
    pub async fn launch(&mut self) {
        match self.setup.shape {
            Shape::Bare => self.launch_bare().await,
            Shape::Nodes => self.launch_nodes().await,
            // `quorate dev up` waits by itself.
            Shape::Dev => return self.launch_dev().await,
        }
        for name in self.names() {
            self.settle(&name).await;
        }
    }

    /// Adds a server without starting it.
    pub fn add(&mut self, name: &str) {
        let (mut server, setup) = (Server::new(name, self.dir()), self.setup.clone());
        (server.sink, server.secured, server.env) = (setup.sink, setup.secured, setup.env);
        server.program = setup.program.unwrap_or_else(crate::program);
        server.redis = setup.redis.then(Port::reserve);
        if setup.shape == Shape::Nodes {
            server.control.resize_with(3, Port::reserve);
        }
        if let Some(place) = setup.places.get(name) {
            server.data = place.join(name);
        }
        self.servers.insert(name.to_owned(), server);
    }

    /// The directory with the data and the logs.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Keeps the directory when the cluster is dropped.
    pub fn keep(&mut self) {
        self.dir.disable_cleanup(true);
    }

    /// The names of the servers, without the witness of `quorate dev`.
    pub fn names(&self) -> Vec<String> {
        self.servers.keys().cloned().collect()
    }

    /// The servers whose processes run, including paused ones.
    pub fn running(&self) -> Vec<String> {
        let runs = |server: &&Server| match self.setup.shape {
            Shape::Dev => server.server_pid().is_some(),
            Shape::Bare | Shape::Nodes => server.runs(),
        };
        self.servers.values().filter(runs).map(|server| server.name.clone()).collect()
    }

    pub fn server(&self, name: &str) -> &Server {
        let found = self.servers.get(name).or(self.witness.as_ref().filter(|witness| witness.name == name));
        found.unwrap_or_else(|| panic!("there is no server {name}"))
    }

    /// For changing a stopped server before its next start.
    pub fn server_mut(&mut self, name: &str) -> &mut Server {
        self.servers.get_mut(name).unwrap_or_else(|| panic!("there is no server {name}"))
    }

    /// The URL that the server itself listens on, not that of its proxy.
    pub fn url(&self, name: &str) -> String {
        self.server(name).url()
    }

    pub fn urls(&self) -> Vec<String> {
        self.servers.values().map(Server::url).collect()
    }

    pub fn proxy(&self, name: &str) -> &Relay {
        self.proxies.get(name).expect("a cluster with `proxied`")
    }

    /// A client of all servers, through their proxies if they have some. Its timeout is long, so
    /// that a slow failover does not lead to an unknown outcome.
    pub fn client(&self) -> ClientBuilder {
        let urls = match self.proxies.is_empty() {
            true => self.urls(),
            false => self.proxies.values().map(Relay::url).collect(),
        };
        let client = Client::builder().servers(urls).timeout(PATIENCE);
        match &self.keys {
            Some(keys) => client.ca_pem(&keys.ca).token(&keys.token),
            None => client,
        }
    }

    /// Lets later clients and commands use the keys in a server's directory.
    pub fn use_keys_of(&mut self, name: &str) {
        self.use_keys(Keys::read(&self.server(name).data));
    }

    /// Lets later clients and commands use `keys`, and writes them to the cluster's directory.
    pub fn use_keys(&mut self, keys: Keys) {
        std::fs::write(self.dir().join("ca.pem"), &keys.ca).expect("a file");
        std::fs::write(self.dir().join("admin.token"), &keys.token).expect("a file");
        (self.http, self.keys) = (Http::with_keys(&keys), Some(keys));
    }
}

impl Drop for Cluster {
    #[allow(clippy::print_stderr, reason = "the test runner shows it with the failure")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.keep();
            eprintln!("The cluster's data and logs stay in {}", self.dir().display());
        }
    }
}
