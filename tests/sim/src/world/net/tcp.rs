//! The kernels of all hosts, and the wires between them: when a segment arrives, and what it does.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::io::{self, ErrorKind};
use std::ops::{Index, IndexMut};
use std::time::Duration;

use rand::RngExt as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::link::link;
use super::socket::{Phase, Port, Segment, Socket, SocketId};
use crate::world::host::Host;
use crate::world::process::Process;
use crate::world::random::{Rng, noise};
use crate::world::time::now;

/// The most bytes that a socket accepts before its peer reads them.
const WINDOW: usize = 128 << 10;
/// A lost segment is sent again after about this time, which doubles up to `MAX_BACKOFFS` times.
const RETRANSMIT: Duration = Duration::from_millis(200);
const MAX_BACKOFFS: u32 = 3;
const FIRST_EPHEMERAL_PORT: u16 = 32_768;

thread_local! {
    static TCP: RefCell<Tcp> = RefCell::new(Tcp::new());
}

pub(super) fn with<R>(access: impl FnOnce(&mut Tcp) -> R) -> R {
    TCP.with_borrow_mut(access)
}

/// Lets each segment take from 1 to `millis` milliseconds.
pub(crate) fn set_latency(millis: u64) {
    with(|tcp| tcp.latency = millis);
}

/// A hash of all bytes that have arrived, and of their times. It tells two runs apart.
pub(crate) fn digest() -> u64 {
    with(|tcp| tcp.digest)
}

/// Resets the open connections of `host` to other hosts that `chosen` selects, at both ends.
pub(crate) fn reset_connections(host: Host, mut chosen: impl FnMut() -> bool) {
    with(|tcp| {
        for id in (0..tcp.sockets.len()).map(SocketId) {
            if tcp[id].host == host && tcp[id.peer()].host != host && tcp[id].phase == Phase::Open && chosen()
            {
                tcp[id].reset();
                tcp[id.peer()].reset();
            }
        }
    });
}

pub(in crate::world) fn next_arrival() -> Option<Duration> {
    with(|tcp| tcp.arrivals.peek().map(|Reverse((time, _))| *time))
}

/// Delivers the segments whose time has come.
pub(in crate::world) fn deliver() {
    with(|tcp| {
        while let Some(&Reverse((_, id))) = tcp.arrivals.peek().filter(|Reverse((time, _))| *time <= now()) {
            tcp.arrivals.pop();
            tcp.transmit(id);
        }
    });
}

pub(super) struct Tcp {
    sockets: Vec<Socket>,
    pub(super) ports: BTreeMap<(Host, u16), Port>,
    /// One entry for each socket with segments on the wire: when the first may arrive.
    arrivals: BinaryHeap<Reverse<(Duration, SocketId)>>,
    /// The processes whose exit closes sockets.
    owners: BTreeSet<Process>,
    latency: u64,
    rng: Rng,
    digest: u64,
}

impl Tcp {
    fn new() -> Self {
        let (sockets, ports, arrivals, owners) = Default::default();
        Self { sockets, ports, arrivals, owners, latency: 1, rng: noise("network"), digest: 0 }
    }

    pub(super) fn listen(&mut self, port: u16) -> io::Result<()> {
        let owner = self.new_owner()?;
        if self.ports.contains_key(&(owner.host(), port)) {
            return Err(ErrorKind::AddrInUse.into());
        }
        let (backlog, acceptor) = Default::default();
        self.ports.insert((owner.host(), port), Port { owner, backlog, acceptor });
        Ok(())
    }

    pub(super) fn connect(&mut self, host: Host, port: u16) -> io::Result<SocketId> {
        let owner = self.new_owner()?;
        let id = SocketId(self.sockets.len());
        let own_port = FIRST_EPHEMERAL_PORT | (id.0 / 2) as u16;
        self.sockets.push(Socket::new(owner.host(), own_port, Some(owner), self.rng.random()));
        self.sockets.push(Socket::new(host, port, None, self.rng.random()));
        self.send(id, Segment::Syn);
        Ok(id)
    }

    /// Returns how many bytes it took: none if the window is full, and sometimes only a part, so
    /// that messages arrive in pieces.
    pub(super) fn write(&mut self, id: SocketId, bytes: &[u8]) -> usize {
        let mut length = bytes.len().min(WINDOW - self[id].unread);
        if length > 0 {
            if self.rng.random_ratio(1, 32) {
                length = self.rng.random_range(1..=length);
            }
            self[id].unread += length;
            self.send(id, Segment::Data(bytes[..length].to_vec()));
        }
        length
    }

    pub(super) fn shut_down(&mut self, id: SocketId) {
        if self[id].phase == Phase::Open && !self[id].sent_fin {
            self[id].sent_fin = true;
            self.send(id, Segment::Fin);
        }
    }

    pub(super) fn close(&mut self, id: SocketId) {
        match self[id].phase {
            Phase::Closed | Phase::Vanished => return,
            Phase::Open if self[id].received.is_empty() => self.shut_down(id),
            Phase::Open => self.send(id, Segment::Reset),
            Phase::Connecting | Phase::Failed(_) => {}
        }
        self[id].phase = Phase::Closed;
    }

    /// Returns the current process, and arranges that its exit closes its sockets.
    fn new_owner(&mut self) -> io::Result<Process> {
        let owner = Process::current();
        if !owner.is_alive() {
            return Err(ErrorKind::NetworkDown.into());
        }
        if self.owners.insert(owner) {
            owner.on_exit(move || with(|tcp| tcp.close_all(owner)));
        }
        Ok(owner)
    }

    fn close_all(&mut self, owner: Process) {
        self.ports.retain(|_, port| port.owner != owner);
        for id in (0..self.sockets.len()).map(SocketId) {
            if self[id].host == owner.host() && self[id].owner.is_some() && !owner.host().is_on() {
                self[id].phase = Phase::Vanished;
            } else if self[id].owner == Some(owner) {
                self.close(id);
            }
        }
    }

    fn send(&mut self, id: SocketId, segment: Segment) {
        let (from, to) = (self[id].host, self[id.peer()].host);
        let latency = if from == to { 1 } else { self.rng.random_range(1..=self.latency) };
        // The square leaves many connections almost undisturbed, and makes a few very slow.
        let link = link(from, to);
        let delay = link.distance + whole_millis(link.delay, self[id].share.powi(2));
        let arrival = now() + Duration::from_millis(latency) + delay;
        if self[id].wire.is_empty() {
            self.arrivals.push(Reverse((arrival, id)));
        }
        self[id].wire.push_back((arrival, segment));
    }

    /// Delivers the first segment on the wire of `id`, or postpones it.
    fn transmit(&mut self, id: SocketId) {
        let (from, to) = (self[id].host, self[id.peer()].host);
        let link = link(from, to);
        let released = link.held_until + whole_millis(link.spread, self[id].share);
        if now() < released {
            return self.arrivals.push(Reverse((released, id)));
        }
        if link.cut || !to.is_on() {
            return self.lose(id);
        }
        let (_, segment) = self[id].wire.pop_front().expect("an arrival has a segment");
        self[id].losses = 0;
        if let Some(&(arrival, _)) = self[id].wire.front() {
            self.arrivals.push(Reverse((arrival, id)));
        }
        self.receive(id.peer(), segment);
    }

    fn lose(&mut self, id: SocketId) {
        let socket = &mut self[id];
        let gave_up = socket.is_closed() && matches!(socket.wire.front(), Some((_, Segment::Syn)));
        if gave_up || socket.phase == Phase::Vanished {
            return socket.wire.clear();
        }
        let backoff = RETRANSMIT * (1 << socket.losses.min(MAX_BACKOFFS));
        socket.losses += 1;
        let again = now() + whole_millis(backoff, self.rng.random_range(0.5..1.0));
        self.arrivals.push(Reverse((again, id)));
    }

    fn receive(&mut self, id: SocketId, segment: Segment) {
        match (self[id].phase, segment) {
            (_, Segment::Syn) => self.answer_syn(id),
            (_, Segment::Reset) => self[id].reset(),
            (Phase::Connecting, Segment::SynAck) => self[id].phase = Phase::Open,
            (Phase::Open, Segment::Data(bytes)) => {
                self.digest = xxh3_64_with_seed(&bytes, self.digest ^ now().as_millis() as u64);
                self[id].received.extend_from_slice(&bytes);
            }
            (Phase::Open, Segment::Fin) => self[id].received_fin = true,
            (_, Segment::Fin) => {}
            (_, Segment::SynAck | Segment::Data(_)) => self.send(id, Segment::Reset),
        }
        self[id].reader.wake();
    }

    fn answer_syn(&mut self, id: SocketId) {
        let socket = &mut self.sockets[id.0];
        let Some(port) = self.ports.get_mut(&(socket.host, socket.address.port())) else {
            socket.phase = Phase::Closed;
            return self.send(id, Segment::Reset);
        };
        (socket.phase, socket.owner) = (Phase::Open, Some(port.owner));
        port.backlog.push_back(id);
        port.acceptor.wake();
        self.send(id, Segment::SynAck);
    }
}

fn whole_millis(time: Duration, share: f64) -> Duration {
    Duration::from_millis((time.as_millis() as f64 * share) as u64)
}

impl Index<SocketId> for Tcp {
    type Output = Socket;

    fn index(&self, id: SocketId) -> &Socket {
        &self.sockets[id.0]
    }
}

impl IndexMut<SocketId> for Tcp {
    fn index_mut(&mut self, id: SocketId) -> &mut Socket {
        &mut self.sockets[id.0]
    }
}
