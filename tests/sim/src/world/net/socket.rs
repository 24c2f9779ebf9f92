//! What a host's kernel keeps for one end of a connection, and for a listening port.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::BytesMut;

use crate::world::host::Host;
use crate::world::process::Process;

/// The two ends of a connection have the numbers 2n and 2n + 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SocketId(pub(super) usize);

impl SocketId {
    pub(super) fn peer(self) -> Self {
        Self(self.0 ^ 1)
    }
}

#[derive(Debug)]
pub(super) enum Segment {
    Syn,
    SynAck,
    Data(Vec<u8>),
    Fin,
    Reset,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Connecting,
    Open,
    /// The connection was refused or reset.
    Failed(ErrorKind),
    /// The owner has closed it. The kernel still delivers what was written.
    Closed,
    /// The host has lost power. What is on the wire still arrives, but nothing is sent again.
    Vanished,
}

pub(super) struct Socket {
    pub(super) host: Host,
    pub(super) address: SocketAddr,
    /// `None` at the listening end, until the SYN arrives.
    pub(super) owner: Option<Process>,
    pub(super) phase: Phase,
    /// From 0 to 1: how much the delays of its link affect this socket.
    pub(super) share: f64,
    /// The segments on the way to the peer, each with the earliest time of its arrival.
    pub(super) wire: VecDeque<(Duration, Segment)>,
    /// How often the first of them was lost.
    pub(super) losses: u32,
    /// The number of bytes written that the peer's owner has not read yet.
    pub(super) unread: usize,
    pub(super) received: BytesMut,
    pub(super) sent_fin: bool,
    pub(super) received_fin: bool,
    pub(super) reader: Waiter,
    pub(super) writer: Waiter,
}

impl Socket {
    pub(super) fn new(host: Host, port: u16, owner: Option<Process>, share: f64) -> Self {
        Self {
            host,
            address: SocketAddr::new(host.ip(), port),
            owner,
            phase: Phase::Connecting,
            share,
            wire: VecDeque::new(),
            losses: 0,
            unread: 0,
            received: BytesMut::new(),
            sent_fin: false,
            received_fin: false,
            reader: Waiter::default(),
            writer: Waiter::default(),
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Closed | Phase::Vanished)
    }

    /// Ends the connection at this end, as a RST does.
    pub(super) fn reset(&mut self) {
        self.phase = match self.phase {
            Phase::Connecting => Phase::Failed(ErrorKind::ConnectionRefused),
            Phase::Open => Phase::Failed(ErrorKind::ConnectionReset),
            ended => ended,
        };
        self.reader.wake();
        self.writer.wake();
    }
}

/// A listening port.
pub(super) struct Port {
    pub(super) owner: Process,
    /// The connections that the owner has not accepted yet.
    pub(super) backlog: VecDeque<SocketId>,
    pub(super) acceptor: Waiter,
}

/// The task that waits for a socket, and its process.
#[derive(Default)]
pub(super) struct Waiter(Option<(Process, Waker)>);

impl Waiter {
    pub(super) fn register(&mut self, context: &Context<'_>) {
        self.0 = Some((Process::current(), context.waker().clone()));
    }

    pub(super) fn wake(&mut self) {
        if let Some((process, waker)) = self.0.take() {
            process.wake();
            waker.wake();
        }
    }
}
