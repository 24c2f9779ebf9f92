//! What a node gets from its embedder: addresses, clocks, the network, the disk and timing.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use quorate_machine::Registry;
use quorate_storage::log::LogOptions;
use quorate_storage::medium::Medium;
use quorate_storage::raft_types::NodeInfo;
use quorate_tls::{ClusterSecret, JoinToken};

use crate::clock::Clock;
use crate::timing::Timing;
use crate::transport::tls::Handshakes;
use crate::transport::{Dial, Listen};

/// Default number of log entries that are kept after a flush, for followers that lag and for people
/// who read the log.
pub const LOG_KEEP: u64 = 10_000;

/// The options of [`Node::start`](super::Node::start).
pub struct NodeOptions {
    /// The data directory.
    pub dir: PathBuf,
    /// The server's name, and the addresses where clients and peers reach it.
    pub info: NodeInfo,
    /// Peer addresses (`host:port`) of servers of the cluster. With an empty directory, the node
    /// joins through one of them. Otherwise they are hints where the known members may be now.
    pub join: Vec<String>,
    /// With an empty directory, the token with which the node joins a secured cluster.
    pub token: Option<JoinToken>,
    /// The secret of the cluster, with which the node needs no token.
    pub secret: Option<ClusterSecret>,
    /// If the replica has lost entries that it had acknowledged, move it aside and join as a new
    /// replica. Without this, the node does not start.
    pub rejoin: bool,
    /// The node sets this while it waits for the cluster to accept that new replica.
    pub awaits_rejoin: Arc<AtomicBool>,
    /// The services that the cluster runs.
    pub registry: Registry,
    /// Accepts connections from peers.
    pub peer_listener: Box<dyn Listen>,
    /// Opens connections to peers.
    pub dial: Arc<dyn Dial>,
    /// Where TLS handshakes with peers run.
    pub handshakes: Handshakes,
    /// The wall clock.
    pub clock: Arc<dyn Clock>,
    /// Heartbeat interval and election timeout.
    pub timing: Timing,
    /// Minimum free disk space in bytes. Below it, this node accepts no writes as the primary.
    pub disk_reserve: u64,
    /// Where the log and the tables are stored: in files, unless this is a simulation.
    pub medium: Medium,
    /// File and cache sizes of the delta log.
    pub log: LogOptions,
    /// Number of log entries that are kept after a flush (default [`LOG_KEEP`]). A follower that
    /// lacks older entries gets a snapshot.
    pub log_keep: u64,
}

impl NodeOptions {
    /// Returns openraft's configuration for a cluster with the id `cluster`.
    pub(super) fn raft_config(&self, cluster: &str) -> Result<Arc<openraft::Config>, openraft::ConfigError> {
        let timing = &self.timing;
        let ms = |duration: Duration| duration.as_millis() as u64;
        let config = openraft::Config {
            cluster_name: cluster.to_owned(),
            heartbeat_interval: ms(timing.heartbeat),
            // `campaign` starts the elections, because its timeout adapts.
            enable_elect: false,
            election_timeout_min: ms(timing.election.0),
            // This is openraft's lease: a follower refuses votes for that long.
            election_timeout_max: ms(timing.promise()),
            // A restarted primary may be fenced or a witness, so it waits like any other server.
            enable_leader_restore: Some(false),
            // `periodic` triggers the flushes, because it knows which rows are dirty.
            snapshot_policy: openraft::SnapshotPolicy::Never,
            // `log_limit` triggers the purges, because it knows which entries the archive needs.
            max_in_snapshot_log_to_keep: u64::MAX,
            max_payload_entries: 512,
            replication_lag_threshold: 100_000,
            api_batch_linger_ms: Some(0),
            // The Raft core stops while this queue is full. It holds the commits of several seconds, which
            // arrive while a query blocks a follower.
            state_machine_channel_size: Some(1 << 16),
            ..Default::default()
        };
        config.validate().map(Arc::new)
    }
}
