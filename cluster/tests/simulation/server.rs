//! A server of the simulation: a real node on a simulated network, clock and disk.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_cluster::clock::Clock;
use quorate_cluster::node::{LOG_KEEP, Node, NodeOptions, Timing};
use quorate_cluster::transport::tls::Handshakes;
use quorate_cluster::transport::{Dial, Listen, Stream};
use quorate_machine::{FIRST_NODE_ID, Registry};
use quorate_service::Millis;
use quorate_storage::FORMAT_VERSION;
use quorate_storage::identity::Identity;
use quorate_storage::log::LogOptions;
use quorate_storage::node_disk;
use quorate_storage::raft_types::NodeInfo;
use quorate_storage::simulated::{Part, SimDisk};
use turmoil::net::{TcpListener, TcpStream};

use crate::run::{SERVERS, Seen};
use crate::tally::Tally;

pub(crate) const CLUSTER: [u8; 16] = [7; 16];
pub(crate) const PORT: u16 = 9000;
/// The duration of a sync, as on a fast disk.
const SYNC: Duration = Duration::from_millis(1);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval at which a server checks who leads.
const LOOK: Duration = Duration::from_millis(5);

/// Returns the peer address of a server.
pub(crate) fn address(name: &str) -> String {
    format!("{name}:{PORT}")
}

#[derive(Clone)]
pub(crate) struct Server {
    name: &'static str,
    dir: PathBuf,
    /// Survives crashes of the server.
    disk: SimDisk,
    seen: Seen,
}

impl Server {
    pub(crate) fn new(name: &'static str, dir: PathBuf, seen: Seen) -> Self {
        let disk = SimDisk::new(1);
        disk.set_sync_time(Part::Log, SYNC);
        Self { name, dir, disk, seen }
    }

    /// Runs the server until it crashes. Adds a line to the trace when the leader changes and when
    /// entries are applied.
    pub(crate) async fn run(self) -> turmoil::Result {
        let node = Box::pin(self.start()).await?;
        let mut applied = node.state().applied();
        let (mut index, mut reign) = (None, (0, None));
        loop {
            let (status, standing) = (node.status()?, node.state().standing()?);
            if reign != (status.term, status.leader) {
                reign = (status.term, status.leader);
                let leader = status.leader.map_or("nobody".to_owned(), |id| format!("node {id}"));
                self.note(&format!("{leader} leads in term {}", status.term));
                if status.leader == Some(status.node_id) {
                    self.seen.leads(self.name);
                }
            }
            if index != standing.applied {
                index = standing.applied;
                let id = index.map(|id| id.to_string()).unwrap_or_default();
                self.note(&format!("applied {id}: revision {}, hash {:x}", standing.revision, standing.hash));
            }
            tokio::select! {
                biased;
                failure = node.failed() => return Err(failure.to_string().into()),
                _ = applied.changed() => {}
                () = tokio::time::sleep(LOOK) => {}
            }
        }
    }

    fn note(&self, text: &str) {
        self.seen.note(&format!("{}: {text}", self.name));
    }

    async fn start(&self) -> turmoil::Result<Node> {
        let name = self.name.to_owned();
        let info = NodeInfo { url: format!("http://{name}"), peer: address(&name), name, witness: false };
        self.disk.power_cut();
        let medium = self.disk.boot();
        let founds = self.name == SERVERS[0];
        if founds && !node_disk::inhabited_on(&*medium.fs, &self.dir)? {
            let identity = Identity {
                cluster_id: quorate_cluster::transport::server::hex(&CLUSTER),
                node_id: FIRST_NODE_ID,
                name: info.name.clone(),
                format_version: FORMAT_VERSION,
                seeds: Vec::new(),
                services: Vec::new(),
            };
            node_disk::create_on(&medium, &self.dir, &identity, Some(info.clone().into())).await?;
        }
        let options = NodeOptions {
            dir: self.dir.clone(),
            info,
            join: SERVERS.map(address).to_vec(),
            token: None,
            rejoin: false,
            registry: Registry::new().with(Tally),
            peer_listener: Listener(TcpListener::bind(("0.0.0.0", PORT)).await?),
            dial: Arc::new(Network),
            handshakes: Handshakes::default(),
            clock: Arc::new(WallClock),
            timing: Timing::default(),
            disk_reserve: 0,
            medium,
            log: LogOptions::default(),
            log_keep: LOG_KEEP,
        };
        Ok(Node::start(options).await?)
    }
}

/// The simulated network.
pub(crate) struct Network;

impl Dial for Network {
    fn dial<'a>(&'a self, peer: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(peer));
            Ok(Box::new(connected.await??) as Box<dyn Stream>)
        })
    }
}

struct Listener(TcpListener);

impl Listen for Listener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async move {
            let (stream, from) = self.0.accept().await?;
            Ok((Box::new(stream) as Box<dyn Stream>, from))
        })
    }
}

struct WallClock;

impl Clock for WallClock {
    fn wall(&self) -> Millis {
        turmoil::since_epoch().expect("within the simulation").as_millis() as Millis
    }
}
