//! The parameters of a cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::sink::Sink;

const ELECTION_TIMEOUT: &str = "QUORATE_ELECTION_TIMEOUT";

/// The command that runs a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// `quorate server`. Nothing restarts or promotes the servers.
    Bare,
    /// `quorate dev up`, which adds a witness, the detectors and a manager.
    Dev,
    /// `quorate node`, as in production.
    Nodes,
}

/// By default, the servers have a long election timeout, so that a busy machine causes no elections.
/// The start and transfers of leadership take no longer, but a failover takes up to eight seconds.
#[derive(Debug, Clone)]
pub struct Setup {
    pub shape: Shape,
    /// Number of servers. All become voters.
    pub servers: usize,
    /// Additional flags for the shape's command.
    pub flags: Vec<String>,
    /// Environment variables of the servers.
    pub env: Vec<(String, String)>,
    /// Whether a proxy stands in front of each server. A bare server then advertises the proxy's URL.
    pub proxied: bool,
    /// Whether each server has a Redis port.
    pub redis: bool,
    /// Whether the cluster is secured. Its clients and commands then act as its administrator.
    pub secured: bool,
    /// Whether nodes find each other by a secret and a list of peers, and not by join tokens.
    pub has_secret: bool,
    /// Servers with their data in another directory: the parent directory, by server name.
    pub places: BTreeMap<String, PathBuf>,
    /// The program to run instead of [`program`](crate::program).
    pub program: Option<PathBuf>,
    /// Where the servers write stdout and stderr.
    pub sink: Sink,
}

impl Default for Setup {
    fn default() -> Self {
        Self::bare(3)
    }
}

impl Setup {
    pub fn bare(servers: usize) -> Self {
        Self {
            shape: Shape::Bare,
            servers,
            flags: Vec::new(),
            env: vec![(ELECTION_TIMEOUT.to_owned(), "2s".to_owned())],
            proxied: false,
            redis: false,
            // scripts/test.sh repeats some tests with this variable.
            secured: std::env::var_os("QUORATE_TEST_TLS").is_some(),
            has_secret: false,
            places: BTreeMap::new(),
            program: None,
            sink: Sink::Log,
        }
    }

    pub fn dev(servers: usize) -> Self {
        Self { shape: Shape::Dev, ..Self::bare(servers) }
    }

    pub fn nodes(servers: usize) -> Self {
        Self { shape: Shape::Nodes, secured: true, ..Self::bare(servers) }
    }

    pub fn flags(mut self, flags: &[&str]) -> Self {
        self.flags.extend(flags.iter().map(ToString::to_string));
        self
    }

    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Gives the servers the product's own election timeout, for measurements and tests of failover.
    /// The caller must then tolerate an election at any time.
    pub fn production_timing(mut self) -> Self {
        self.env.retain(|(name, _)| name != ELECTION_TIMEOUT);
        self
    }

    /// Whether a manager repairs the cluster.
    pub(super) fn is_managed(&self) -> bool {
        self.shape != Shape::Bare && !self.flags.iter().any(|flag| flag == "--bare")
    }
}
