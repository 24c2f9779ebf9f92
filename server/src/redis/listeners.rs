//! The Redis port and the Sentinel port. They share their connection slots, and differ in their answers.

use std::io;
use std::net::SocketAddr;

use quorate_cluster::message::OptionalPorts;
use quorate_ports::socket::{Accept, Connection, Listener};
use quorate_redis::Spec;

/// Which of the two ports a client uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Mode {
    /// The Redis port, which has the keys.
    Standalone,
    Sentinel,
}

impl Mode {
    /// The word in `HELLO` and `INFO`.
    pub(super) fn as_str(self) -> &'static str {
        self.into()
    }

    pub(super) fn address(self, ports: OptionalPorts) -> Option<SocketAddr> {
        match self {
            Self::Standalone => ports.redis,
            Self::Sentinel => ports.sentinel,
        }
    }

    /// Whether the port has this command.
    pub(super) fn has(self, command: &Spec) -> bool {
        const OF_SENTINEL: [&str; 10] =
            ["AUTH", "CLIENT", "COMMAND", "HELLO", "INFO", "PING", "QUIT", "RESET", "ROLE", "SENTINEL"];
        self == Self::Standalone || OF_SENTINEL.contains(&command.name) || command.name.ends_with("SUBSCRIBE")
    }
}

/// The port at which a connection has arrived.
#[derive(Clone, Copy)]
pub(crate) struct Endpoint {
    pub(super) mode: Mode,
    pub(super) address: SocketAddr,
}

/// The listeners of a server, each with its address.
#[derive(Default)]
pub(crate) struct Listeners {
    pub(crate) redis: Option<(Listener, SocketAddr)>,
    pub(crate) sentinel: Option<(Listener, SocketAddr)>,
}

impl Listeners {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Listener> {
        self.redis.iter().chain(&self.sentinel).map(|(listener, _)| listener)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.redis.is_none() && self.sentinel.is_none()
    }

    pub(crate) fn ports(&self) -> OptionalPorts {
        let [redis, sentinel] = [&self.redis, &self.sentinel].map(|port| port.as_ref().map(|(_, at)| *at));
        OptionalPorts { redis, sentinel }
    }
}

impl Accept for Listeners {
    type Connection = (Connection, Endpoint);

    async fn connection(&self) -> io::Result<Self::Connection> {
        tokio::select! {
            accepted = accept(self.redis.as_ref(), Mode::Standalone) => accepted,
            accepted = accept(self.sentinel.as_ref(), Mode::Sentinel) => accepted,
        }
    }
}

async fn accept(port: Option<&(Listener, SocketAddr)>, mode: Mode) -> io::Result<(Connection, Endpoint)> {
    let Some((listener, address)) = port else { return std::future::pending().await };
    Ok((listener.connection().await?, Endpoint { mode, address: *address }))
}
