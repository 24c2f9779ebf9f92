//! A network in memory that the test controls. Its links can be cut, slowed and broken, separately in
//! each direction. Changes also affect existing connections.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use quorate_cluster::transport::{Dial, Listen, Stream, connect_patiently};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream, duplex, split};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

/// The least time that data takes. Without it, simulated time would stand still while servers talk.
const LATENCY: Duration = Duration::from_millis(1);
const CHUNK: usize = 16 << 10;

/// The link from one server to another, in one direction.
#[derive(Debug, Clone, Copy, Default)]
struct Link {
    /// Data is held back and arrives after the link is healed, as with TCP.
    cut: bool,
    /// The connection whose data passes although the link is cut.
    spared: Option<u64>,
    /// Connections are refused.
    refused: bool,
    delay: Duration,
    /// Bytes per second and connection.
    rate: Option<u64>,
    /// A write of more bytes is lost, and so holds back the rest of its connection.
    mtu: Option<usize>,
    /// Counts how often existing connections were broken.
    breaks: u64,
}

type Links = HashMap<(String, String), Link>;

/// The network. Clones refer to the same one.
#[derive(Clone, Default)]
pub(crate) struct Net {
    links: Arc<watch::Sender<Links>>,
    tables: Arc<Mutex<Tables>>,
}

#[derive(Default)]
struct Tables {
    /// The last number that an address or a connection got.
    number: u64,
    /// The name and the backlog of the last server that listened at each address.
    listeners: BTreeMap<String, (String, mpsc::UnboundedSender<DuplexStream>)>,
    /// The addresses of host names.
    hosts: BTreeMap<String, Vec<String>>,
    /// The directions of connections whose data waits at a cut.
    held: BTreeSet<Flow>,
}

/// One direction of a connection.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Flow {
    /// The names of the sender and the receiver.
    link: (String, String),
    connection: u64,
    /// Whether the receiver has opened the connection.
    has_replies: bool,
}

impl Net {
    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap()
    }

    fn next_number(&self) -> u64 {
        let mut tables = self.tables();
        tables.number += 1;
        tables.number
    }

    /// Returns an address that nobody had before. It sorts after all earlier ones.
    pub(crate) fn new_address(&self) -> String {
        format!("host{:06}:9000", self.next_number())
    }

    /// Gives a `host:port` several addresses. As with TCP, a connection goes to the first one.
    pub(crate) fn share_name(&self, host: &str, addresses: Vec<String>) {
        self.tables().hosts.insert(host.to_owned(), addresses);
    }

    fn addresses(&self, peer: &str) -> Vec<String> {
        self.tables().hosts.get(peer).cloned().unwrap_or_else(|| vec![peer.to_owned()])
    }

    /// Lets `name` accept the connections to `address`, until the listener is dropped.
    pub(crate) fn listen(&self, name: &str, address: &str) -> Listener {
        let (backlog, listener) = mpsc::unbounded_channel();
        self.tables().listeners.insert(address.to_owned(), (name.to_owned(), backlog));
        Listener(listener)
    }

    /// Returns a dialer for `name`, whose connections go through this network.
    pub(crate) fn dial_from(&self, name: &str) -> Arc<dyn Dial> {
        let (net, from) = (self.clone(), name.to_owned());
        Arc::new(NetDial { net, from })
    }

    /// Stops the delivery of data from `from` to `to`.
    pub(crate) fn cut(&self, from: &str, to: &str) {
        self.change(from, to, |link| link.cut = true);
    }

    /// Cuts all links between `name` and the other servers.
    pub(crate) fn isolate(&self, name: &str) {
        for other in self.others(name) {
            self.cut(name, &other);
            self.cut(&other, name);
        }
    }

    /// Restores both directions between two servers to full speed.
    pub(crate) fn heal_between(&self, a: &str, b: &str) {
        for (from, to) in [(a, b), (b, a)] {
            self.change(from, to, |link| *link = Link { breaks: link.breaks, ..Link::default() });
        }
    }

    /// Restores all links to full speed.
    pub(crate) fn heal(&self) {
        self.links.send_modify(|links| {
            for link in links.values_mut() {
                *link = Link { breaks: link.breaks, ..Link::default() };
            }
        });
    }

    /// Breaks the connections between two servers. They may connect again.
    pub(crate) fn reset(&self, a: &str, b: &str) {
        for (from, to) in [(a, b), (b, a)] {
            self.change(from, to, |link| link.breaks += 1);
        }
    }

    /// Breaks the connections between two servers, and refuses new ones.
    pub(crate) fn refuse(&self, a: &str, b: &str) {
        for (from, to) in [(a, b), (b, a)] {
            self.change(from, to, |link| link.refused = true);
        }
        self.reset(a, b);
    }

    /// Breaks the connections between two servers. Afterwards only `to` can connect to `from`.
    pub(crate) fn refuse_dials(&self, from: &str, to: &str) {
        self.change(from, to, |link| link.refused = true);
        self.reset(from, to);
    }

    /// Limits each connection from `from` to `to` to this many bytes per second.
    pub(crate) fn limit(&self, from: &str, to: &str, bytes_per_second: u64) {
        self.change(from, to, |link| link.rate = Some(bytes_per_second));
    }

    /// Loses the packets from `from` to `to` that have more than `bytes`.
    pub(crate) fn limit_packets(&self, from: &str, to: &str, bytes: usize) {
        self.change(from, to, |link| link.mtu = Some(bytes));
    }

    /// Delays all data from `from` to `to`.
    pub(crate) fn delay(&self, from: &str, to: &str, delay: Duration) {
        self.change(from, to, |link| link.delay = delay);
    }

    /// Returns the connections whose replies to `name` wait at a cut.
    pub(crate) fn held_replies(&self, name: &str) -> Vec<Flow> {
        self.tables().held.iter().filter(|flow| flow.has_replies && flow.link.1 == name).cloned().collect()
    }

    /// Lets the data of `flow` pass its cut link, instead of the flow that was spared before.
    pub(crate) fn spare(&self, flow: &Flow) {
        self.change(&flow.link.0, &flow.link.1, |link| link.spared = Some(flow.connection));
    }

    fn others(&self, name: &str) -> Vec<String> {
        self.tables()
            .listeners
            .values()
            .map(|(other, _)| other.clone())
            .filter(|other| other != name)
            .collect()
    }

    fn change(&self, from: &str, to: &str, change: impl FnOnce(&mut Link)) {
        let key = (from.to_owned(), to.to_owned());
        self.links.send_modify(|links| change(links.entry(key).or_default()));
    }
}

/// The connections to one address.
pub(crate) struct Listener(mpsc::UnboundedReceiver<DuplexStream>);

impl Listen for Listener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async move {
            let stream = self.0.recv().await.ok_or(io::ErrorKind::AddrInUse)?;
            Ok((Box::new(stream) as Box<dyn Stream>, (Ipv4Addr::LOCALHOST, 0).into()))
        })
    }
}

struct NetDial {
    net: Net,
    from: String,
}

impl Dial for NetDial {
    fn resolve<'a>(&'a self, peer: &'a str) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async move { self.net.addresses(peer) })
    }

    fn dial<'a>(&'a self, peer: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let peer = &self.net.addresses(peer)[0];
            let listener = self.net.tables().listeners.get(peer).cloned();
            let (to, backlog) = listener.ok_or(io::ErrorKind::ConnectionRefused)?;
            let connection = self.net.next_number();
            let view = |from: &str, to: &str, has_replies| View {
                net: self.net.clone(),
                flow: Flow { link: (from.to_owned(), to.to_owned()), connection, has_replies },
            };
            let (there, back) = (view(&self.from, &to, false), view(&to, &self.from, true));
            if there.now().refused || backlog.is_closed() {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let open = async || {
                for direction in [&there, &back] {
                    direction.until(|link| !link.cut).await;
                    if !direction.now().delay.is_zero() {
                        sleep(direction.now().delay).await;
                    }
                }
                Ok(())
            };
            connect_patiently(open).await?;
            let ((client, near), (server, far)) = (duplex(4 * CHUNK), duplex(4 * CHUNK));
            backlog.send(server).map_err(|_| io::ErrorKind::ConnectionRefused)?;
            let ((near_reader, near_writer), (far_reader, far_writer)) = (split(near), split(far));
            tokio::spawn(pump(near_reader, far_writer, there));
            tokio::spawn(pump(far_reader, near_writer, back));
            Ok(Box::new(client) as Box<dyn Stream>)
        })
    }
}

/// A link, as one connection sees it.
struct View {
    net: Net,
    flow: Flow,
}

impl View {
    fn find(&self, links: &Links) -> Link {
        links.get(&self.flow.link).copied().unwrap_or_default()
    }

    fn now(&self) -> Link {
        self.find(&self.net.links.borrow())
    }

    async fn until(&self, test: impl Fn(Link) -> bool) {
        self.net.links.subscribe().wait_for(|links| test(self.find(links))).await.unwrap();
    }

    async fn passable(&self) {
        let is_open = |link: Link| !link.cut || link.spared == Some(self.flow.connection);
        if !is_open(self.now()) {
            self.net.tables().held.insert(self.flow.clone());
            self.until(is_open).await;
            self.net.tables().held.remove(&self.flow);
        }
    }
}

/// Forwards the data of one direction until either end closes the connection or the link is broken.
async fn pump<R, W>(mut from: R, mut to: W, link: View)
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let (queue, mut queued) = mpsc::channel::<(Instant, Bytes)>(64);
    let (link, breaks) = (&link, link.now().breaks);
    let reading = async move {
        loop {
            let mut chunk = BytesMut::with_capacity(CHUNK);
            match from.read_buf(&mut chunk).await {
                Ok(0) | Err(_) => return,
                Ok(_) if queue.send((Instant::now(), chunk.freeze())).await.is_err() => return,
                Ok(_) => {}
            }
        }
    };
    let delivering = async move {
        let mut free = Instant::now();
        while let Some((sent, chunk)) = queued.recv().await {
            let Link { delay, rate, .. } = link.now();
            sleep_until(sent + delay.max(LATENCY)).await;
            if let Some(rate) = rate {
                // Compute each time from the previous one, so that rounding errors do not add up.
                let cost = Duration::from_micros(chunk.len() as u64 * 1_000_000 / rate);
                free = free.max(sent) + cost;
                sleep_until(free).await;
            }
            let fits = |link: Link| link.mtu.is_none_or(|mtu| chunk.len() <= mtu);
            if !fits(link.now()) {
                link.until(fits).await;
            }
            link.passable().await;
            if to.write_all(&chunk).await.is_err() {
                return;
            }
        }
        link.passable().await;
        let _ = to.shutdown().await;
    };
    tokio::select! {
        biased;
        () = link.until(|link| link.breaks != breaks) => {}
        _ = futures_util::future::join(reading, delivering) => {}
    }
}
