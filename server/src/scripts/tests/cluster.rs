//! Three servers on simulated disks and a network in memory. S1 leads.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_cluster::message::{MemberOp, MembersRequest};
use quorate_cluster::node::Node;
use quorate_cluster::transport::{Dial, Listen, Stream};
use quorate_ports::socket::Listener;
use quorate_services::counter::Counter;
use quorate_services::keys::Keys;
use quorate_services::keyspace::Store;
use quorate_services::redis::Redis;
use quorate_services::register::Register;
use quorate_storage::fs::Part;
use quorate_storage::medium::Medium;
use quorate_storage::simulated::SimDisk;
use quorate_storage::task::Blocking;
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::hooks::Hooked;
use crate::pipeline::{Pipeline, deadline};
use crate::scripts::Scripts;
use crate::tests::await_ready;
use crate::{Handle, Host, Server};

/// A sync of the log takes this long, and so does a commit.
pub(super) const SYNC: Duration = Duration::from_millis(2);

#[derive(Default)]
struct Network(Mutex<BTreeMap<String, mpsc::UnboundedSender<DuplexStream>>>);

struct Port(mpsc::UnboundedReceiver<DuplexStream>);

impl Network {
    fn listen(&self, address: &str) -> Listener {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.0.lock().unwrap().insert(address.to_owned(), sender);
        Listener::simulated(Port(receiver))
    }
}

impl Dial for Network {
    fn dial<'a>(&'a self, peer: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        let (near, far) = duplex(1 << 20);
        let sent =
            self.0.lock().unwrap()[peer].send(far).map_err(|_| io::ErrorKind::ConnectionRefused.into());
        Box::pin(async { sent.map(|()| Box::new(near) as Box<dyn Stream>) })
    }
}

impl Listen for Port {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async {
            let stream = self.0.recv().await.ok_or(io::ErrorKind::NotConnected)?;
            Ok((Box::new(stream) as Box<dyn Stream>, ([127, 0, 0, 1], 1).into()))
        })
    }
}

pub(super) struct Member {
    handle: Handle,
    pub(super) disk: SimDisk,
    pub(super) scripts: Scripts,
}

impl Member {
    pub(super) fn node(&self) -> &Node {
        self.handle.node()
    }
}

/// Starts the servers. `blocking` says whether scripts run on threads.
pub(super) async fn start(blocking: Blocking) -> [Member; 3] {
    let (network, mut members) = (Arc::new(Network::default()), Vec::<Member>::new());
    for number in 1..=3 {
        let (name, disk) = (format!("S{number}"), SimDisk::new(number));
        let (http, peer) = (format!("127.0.0.{number}:1"), format!("127.0.0.{number}:2"));
        let (listener, peer_listener) = (network.listen(&http), network.listen(&peer));
        let builder = Server::builder(&name, "/data").listen(http).peer_listen(peer).disk_reserve(0);
        let builder = builder.service(Counter).service(Register).service(Redis).service(Keys).service(Store);
        // The test starts the scripts itself, to get their handle.
        let builder =
            builder.redis_scripts(false).join(members.first().map(|first| first.handle.peer().to_owned()));
        let host =
            Host { dial: network.clone(), medium: Medium { blocking, ..disk.boot() }, ..Host::default() };
        let bound = builder.bind_simulated(host, listener, peer_listener).unwrap();
        if members.is_empty() {
            bound.init_cluster().await.unwrap();
        }
        let handle = bound.start().await.unwrap();
        await_ready(&handle).await;
        if let Some(first) = members.first() {
            let (promote, until) = (MembersRequest::new(MemberOp::Promote, name), deadline());
            while first.node().change_members(promote.clone(), until).await.is_err() {
                assert!(tokio::time::Instant::now() < until, "S{number} is not promoted");
                sleep(10 * SYNC).await;
            }
        }
        disk.set_sync_time(Part::Log, SYNC);
        let scripts = Scripts::start(Pipeline::new(handle.node().clone(), Hooked::default()), true);
        members.push(Member { handle, disk, scripts });
    }
    members.try_into().ok().expect("three servers")
}
