//! Three servers on simulated disks and a network in memory, for tests on simulated time. S1 leads.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_cluster::clock::Clock;
use quorate_cluster::message::{MemberOp, MembersRequest};
use quorate_cluster::transport::{Dial, Listen, Stream};
use quorate_ports::socket::Listener;
use quorate_service::Millis;
use quorate_storage::fs::Part;
use quorate_storage::medium::Medium;
use quorate_storage::ram::Memory;
use quorate_storage::simulated::SimDisk;
use quorate_storage::task::Blocking;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::await_ready;
use crate::pipeline::deadline;
use crate::{Builder, Handle, Host, Server};

/// A sync of the log takes this long, and so does a commit.
pub(crate) const SYNC: Duration = Duration::from_millis(2);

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

/// A wall clock that follows the simulated time.
struct Wall {
    start: Instant,
    /// Shared by all servers.
    all_ahead: Arc<AtomicU64>,
    own_ahead: AtomicU64,
}

impl Clock for Wall {
    fn wall(&self) -> Millis {
        let ahead = self.all_ahead.load(Ordering::Relaxed) + self.own_ahead.load(Ordering::Relaxed);
        1_800_000_000_000 + self.start.elapsed().as_millis() as Millis + ahead
    }
}

pub(crate) struct Simulated {
    pub(crate) handle: Handle,
    pub(crate) disk: SimDisk,
    network: Arc<Network>,
    clock: Arc<Wall>,
}

impl Simulated {
    /// Sets how far the wall clocks of all servers are ahead.
    pub(crate) fn set_clocks_ahead(&self, ahead: Millis) {
        self.clock.all_ahead.store(ahead, Ordering::Relaxed);
    }

    /// Sets how far this server's wall clock is ahead of the others.
    pub(crate) fn set_own_clock_ahead(&self, ahead: Millis) {
        self.clock.own_ahead.store(ahead, Ordering::Relaxed);
    }

    /// Sends a command that must succeed to a path below `/v1/`. Returns its reply.
    pub(crate) async fn post(&self, path: &str, body: &Value) -> Value {
        let (status, text) = self.ask(&format!("POST /v1/{path}"), &body.to_string()).await;
        assert_eq!(status, 200, "{text}");
        serde_json::from_str(&text).unwrap()
    }

    /// Begins a request whose body never arrives.
    pub(crate) async fn stall(&self) -> Box<dyn Stream> {
        let address = self.handle.url().trim_start_matches("http://");
        let mut stream = self.network.dial(address).await.unwrap();
        let head = format!("POST /v1/counter/add HTTP/1.1\r\nHost: {address}\r\nContent-Length: 9\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        sleep(SYNC).await;
        stream
    }

    /// Sends an HTTP request such as `GET /metrics`, without reading the response.
    pub(crate) async fn send(&self, request: &str, body: &str) -> Box<dyn Stream> {
        self.send_with(request, "", body).await
    }

    /// Each line of `headers` ends with CRLF.
    async fn send_with(&self, request: &str, headers: &str, body: &str) -> Box<dyn Stream> {
        let address = self.handle.url().trim_start_matches("http://");
        let mut stream = self.network.dial(address).await.unwrap();
        let head = format!("{headers}Host: {address}\r\nConnection: close\r\nContent-Length: {}", body.len());
        stream.write_all(format!("{request} HTTP/1.1\r\n{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
        stream
    }

    /// Like [`Self::send`], and returns the status and the body of the response.
    pub(crate) async fn ask(&self, request: &str, body: &str) -> (u16, String) {
        self.ask_with(request, "", body).await
    }

    /// Like [`Self::ask`], with more headers.
    pub(crate) async fn ask_with(&self, request: &str, headers: &str, body: &str) -> (u16, String) {
        let mut stream = self.send_with(request, headers, body).await;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        (response[9..12].parse().unwrap(), response.split_once("\r\n\r\n").unwrap().1.to_owned())
    }
}

/// Starts the servers. `blocking` says whether blocking work runs on threads.
pub(crate) async fn start(blocking: Blocking, configure: impl Fn(Builder) -> Builder) -> [Simulated; 3] {
    start_within(Default::default(), blocking, configure).await
}

/// Like [`start`], with the memory of each server.
pub(crate) async fn start_within(
    memory: [Memory; 3],
    blocking: Blocking,
    configure: impl Fn(Builder) -> Builder,
) -> [Simulated; 3] {
    let (network, mut members) = (Arc::new(Network::default()), Vec::<Simulated>::new());
    let start = Instant::now();
    let all_ahead = Arc::default();
    for (number, memory) in (1..).zip(memory) {
        let clock = Arc::new(Wall { start, all_ahead: Arc::clone(&all_ahead), own_ahead: AtomicU64::new(0) });
        let (name, disk) = (format!("S{number}"), SimDisk::new(number));
        let (http, peer) = (format!("127.0.0.{number}:1"), format!("127.0.0.{number}:2"));
        let (listener, peer_listener) = (network.listen(&http), network.listen(&peer));
        let builder = Server::builder(&name, "/data").listen(http).peer_listen(peer).disk_reserve(0);
        let builder = configure(builder).join(members.first().map(|first| first.handle.peer().to_owned()));
        let medium = Medium { blocking, memory, ..disk.boot() };
        let host = Host { dial: network.clone(), clock: clock.clone(), medium, ..Host::default() };
        let bound = builder.bind_simulated(host, listener, peer_listener).unwrap();
        if members.is_empty() {
            bound.init_cluster().await.unwrap();
        }
        let handle = bound.start().await.unwrap();
        await_ready(&handle).await;
        if let Some(first) = members.first() {
            let (promote, until) = (MembersRequest::new(MemberOp::Promote, name), deadline());
            while first.handle.node().change_members(promote.clone(), until).await.is_err() {
                assert!(Instant::now() < until, "S{number} is not promoted");
                sleep(10 * SYNC).await;
            }
        }
        disk.set_sync_time(Part::Log, SYNC);
        members.push(Simulated { handle, disk, network: Arc::clone(&network), clock });
    }
    members.try_into().ok().expect("three servers")
}
