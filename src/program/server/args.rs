//! The configuration of a server, as its process gets it from the command line.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_ports::origin::Allowed;
use quorate_ports::transcript::Transcript;
use quorate_storage::identity;
use reqwest::Url;

/// The parsed arguments of `quorate server`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerArgs {
    /// The server's name, such as `S1`. It stays the same when the server joins again with an empty
    /// disk.
    pub name: String,
    /// The data directory.
    pub data: PathBuf,
    /// The address for clients.
    pub listen: SocketAddr,
    /// The address for the other servers.
    pub peer_listen: SocketAddr,
    /// The server's role in the cluster.
    pub role: Role,
    /// Peer addresses (`HOST:PORT`) of members of the cluster.
    pub join: Vec<String>,
    /// With an empty data directory, the file with the token with which the server joins a secured
    /// cluster.
    pub token_file: Option<PathBuf>,
    /// Whether the server may listen for other machines although its cluster is not secured.
    pub insecure: bool,
    /// The files with the operator's certificate for the HTTP port, and with its private key.
    pub http_certificate: Option<(PathBuf, PathBuf)>,
    /// Whether `/metrics` needs no token.
    pub metrics_open: bool,
    /// Whether a fenced server moves its old replica aside and joins as a new one.
    pub rejoin: bool,
    /// The URL at which clients reach the server; `http://` and `listen` if absent.
    pub advertise: Option<String>,
    /// The `HOST:PORT` at which the other servers reach this one; `peer_listen` if absent.
    pub peer_advertise: Option<String>,
    /// The server rejects writes while the disk has fewer free bytes than this.
    pub disk_reserve: u64,
    /// Number of log entries to keep after a flush.
    pub log_keep: u64,
    /// The shortest election timeout. The longest is twice as long. `None`: the default.
    pub election_timeout: Option<Duration>,
    /// The interval of the primary's heartbeats. `None`: the default.
    pub heartbeat: Option<Duration>,
    /// The log level, or directives such as `quorate=debug,info`.
    pub log_level: String,
    /// The URL of the global fault detector. The cluster's status shows its view.
    pub gfd: Option<Url>,
    /// The number of this launch, which a local fault detector assigns; 0 without one.
    pub incarnation: u64,
    /// Prints the server's activity on stdout.
    pub transcript: Transcript,
    /// The address for commands as lines of text.
    pub text_listen: Option<SocketAddr>,
    /// The file with the token for which all clients of that port act.
    pub text_token_file: Option<PathBuf>,
    /// The address for Redis clients.
    pub redis_listen: Option<SocketAddr>,
    /// The origins and host names that requests may have, besides the server's own.
    pub allowed: Allowed,
}

impl ServerArgs {
    /// Returns whether the server has keys, or a token to get some.
    pub(crate) fn is_secured(&self) -> bool {
        is_secured(&self.data).unwrap_or(self.token_file.is_some())
    }

    /// Returns the first address at which other machines can connect, with its flag.
    pub(crate) fn exposed(&self, sentinel: Option<SocketAddr>) -> Option<(&'static str, SocketAddr)> {
        let addresses = [
            ("--listen", Some(self.listen)),
            ("--peer-listen", Some(self.peer_listen)),
            ("--redis-listen", self.redis_listen),
            ("--sentinel-listen", sentinel),
        ];
        let mut addresses = addresses.into_iter().filter_map(|(flag, address)| Some((flag, address?)));
        addresses.find(|(_, address)| !address.ip().is_loopback())
    }
}

/// Returns whether the server with the directory `data` belongs to a secured cluster. Returns `None`
/// if the server has not joined a cluster yet.
pub(crate) fn is_secured(data: &Path) -> Option<bool> {
    let has = |file| data.join(file).exists();
    if has(quorate_tls::FILE) { Some(true) } else { has(identity::FILE).then_some(false) }
}

/// The role of a server in its cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Role {
    /// Serves clients.
    #[default]
    Data,
    /// Replicates all data, but serves no clients. Votes only when few data servers do.
    Witness,
}

/// The parsed arguments of `quorate cluster init`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitArgs {
    /// The name of the first server.
    pub name: String,
    /// The server's data directory, which must be empty or absent.
    pub data: PathBuf,
    /// The address for clients.
    pub listen: SocketAddr,
    /// The address for the other servers.
    pub peer_listen: SocketAddr,
    /// The URL at which clients reach the server; `http://` and `listen` if absent.
    pub advertise: Option<String>,
    /// The `HOST:PORT` at which the other servers reach this one; `peer_listen` if absent.
    pub peer_advertise: Option<String>,
    /// Whether the new cluster is secured.
    pub secured: bool,
}
