//! Tests of the parts of a node, on a cluster of one server in this process.

mod bootstrap;
mod follower;
mod membership;
mod proposer;
mod reader;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_machine::Registry;
use quorate_machine::delta::{Command, SYSTEM_SERVICE};
use quorate_machine::{FIRST_NODE_ID, SystemCommand};
use quorate_service::codec;
use quorate_storage::FORMAT_VERSION;
use quorate_storage::identity::Identity;
use quorate_storage::log::LogOptions;
use quorate_storage::node_disk::{self, Founding};
use quorate_storage::raft_types::NodeInfo;
use quorate_storage::simulated::SimDisk;
use tokio::net::TcpListener;
use tokio::time::Instant;

use super::{LOG_KEEP, Node, NodeOptions, Timing};
use crate::clock::SystemClock;
use crate::founding::secure_on;
use crate::transport::TcpDial;
use crate::transport::tls::Handshakes;

/// Starts S1, the only server of a cluster, and waits until it is ready.
async fn start() -> Node {
    start_with(Setup::default()).await
}

#[derive(Default)]
struct Setup {
    /// This many bytes must stay free on the disk.
    disk_reserve: u64,
    secured: bool,
}

async fn start_with(Setup { disk_reserve, secured }: Setup) -> Node {
    let peer_listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let info = info("S1", &peer_listener.local_addr().unwrap().to_string());
    let identity = Identity {
        cluster_id: format!("{:032x}", 7),
        node_id: FIRST_NODE_ID,
        name: info.name.clone(),
        format_version: FORMAT_VERSION,
        seeds: Vec::new(),
        services: Vec::new(),
    };
    let path = PathBuf::from("/data");
    let medium = SimDisk::new(1).boot();
    let commands = if secured {
        secure_on(&medium.fs, &path, &identity, &info, &SystemClock).unwrap()
    } else {
        Vec::new()
    };
    let founding = Founding { commands, ..info.clone().into() };
    node_disk::create_on(&medium, &path, &identity, Some(founding)).await.unwrap();
    let options = NodeOptions {
        dir: path,
        info,
        join: Vec::new(),
        token: None,
        secret: None,
        rejoin: false,
        awaits_rejoin: Arc::default(),
        registry: Registry::new(),
        peer_listener: Box::new(peer_listener),
        dial: Arc::new(TcpDial),
        handshakes: Handshakes::default(),
        clock: Arc::new(SystemClock),
        timing: Timing::default(),
        disk_reserve,
        medium,
        log: LogOptions { chunk_bytes: 1 << 20, cache_bytes: 1 << 20 },
        log_keep: LOG_KEEP,
    };
    let node = Node::start(options).await.unwrap();
    let deadline = within(30_000);
    while let Err(error) = node.check_ready() {
        assert!(Instant::now() < deadline, "the server is not ready: {error}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    node
}

fn info(name: &str, peer: &str) -> NodeInfo {
    NodeInfo { name: name.to_owned(), url: format!("http://{name}"), peer: peer.to_owned(), witness: false }
}

/// A command that every server supports.
fn tick() -> Command {
    Command::sessionless(SYSTEM_SERVICE, codec::encode(&SystemCommand::Tick))
}

fn within(ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(ms)
}
