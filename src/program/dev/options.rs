//! The flags of `up` that a cluster keeps, and the ports that follow from them.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::name::{MAX_SERVERS, Name};

const DEFAULT_BASE_PORT: u16 = 8000;
/// The base ports with which all ports are from 1024 to 65535.
pub(crate) const BASE_PORTS: RangeInclusive<u16> = 2645..=64526;

/// The distance from a Redis port to its Sentinel port.
const SENTINEL_DISTANCE: u16 = 20_000;

/// What a port is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Http,
    Peer,
    Redis,
    Text,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Http => "HTTP",
            Self::Peer => "peer",
            Self::Redis => "Redis",
            Self::Text => "text",
        })
    }
}

/// The options with which each process of a cluster starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Options {
    /// The HTTP port of the witness, in [`BASE_PORTS`]. All other ports have a fixed distance from it.
    pub(super) base_port: u16,
    pub(super) redis: bool,
    pub(super) text: bool,
    pub(super) transcript: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self { base_port: DEFAULT_BASE_PORT, redis: false, text: false, transcript: false }
    }
}

impl Options {
    pub(super) fn has_default_ports(self) -> bool {
        self.base_port == DEFAULT_BASE_PORT
    }

    /// Returns the ports that a process must open.
    pub(super) fn ports(self, name: Name) -> Vec<(Protocol, SocketAddr)> {
        let opens = |protocol: &Protocol| match protocol {
            Protocol::Http => true,
            Protocol::Peer => name.is_server(),
            Protocol::Redis => self.redis && name.serves_clients(),
            Protocol::Text => self.text && name.serves_clients(),
        };
        let all = [Protocol::Http, Protocol::Peer, Protocol::Redis, Protocol::Text];
        all.into_iter().filter(opens).map(|protocol| (protocol, self.address(name, protocol))).collect()
    }

    /// Returns the address for a server's Sentinel port, unless the base port leaves no room for it.
    pub(super) fn sentinel(self, server: Name) -> Option<SocketAddr> {
        let redis = self.address(server, Protocol::Redis);
        Some((redis.ip(), redis.port().checked_add(SENTINEL_DISTANCE)?).into())
    }

    pub(super) fn address(self, name: Name, protocol: Protocol) -> SocketAddr {
        let (first, number) = match (name, protocol) {
            (Name::Server(number), Protocol::Http) => (8000, number),
            (Name::Server(number), Protocol::Peer) => (9000, number),
            (Name::Server(number), Protocol::Redis) => (6378, number),
            (Name::Server(number), Protocol::Text) => (7000, number),
            (Name::Lfd(number), _) => (8200, number),
            (Name::Gfd, _) => (8101, 0),
            (Name::Rm, _) => (8102, 0),
        };
        debug_assert!(number <= MAX_SERVERS && BASE_PORTS.contains(&self.base_port));
        let shift = self.base_port.wrapping_sub(DEFAULT_BASE_PORT);
        (Ipv4Addr::LOCALHOST, shift.wrapping_add(first + u16::from(number))).into()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn ports(base_port: u16, name: Name) -> Vec<u16> {
        let options = Options { base_port, redis: true, text: true, transcript: false };
        options.ports(name).iter().map(|(_, address)| address.port()).collect()
    }

    #[test]
    fn the_base_port_shifts_every_port() {
        assert_eq!(ports(8000, Name::FIRST), [8001, 9001, 6379, 7001]);
        assert_eq!(ports(8000, Name::WITNESS), [8000, 9000]);
        assert_eq!(
            [Name::Gfd, Name::Rm, Name::Lfd(2)].map(|name| ports(8000, name)),
            [[8101], [8102], [8202]]
        );
        assert_eq!(ports(18000, Name::Server(2)), [18002, 19002, 16380, 17002]);
        let sentinel =
            |base_port| Options { base_port, ..Options::default() }.sentinel(Name::FIRST).map(|at| at.port());
        assert_eq!([8000, 18000, 50000].map(sentinel), [Some(26379), Some(36379), None]);
    }

    #[test]
    fn all_ports_differ_and_need_no_privilege() {
        for base_port in [*BASE_PORTS.start(), *BASE_PORTS.end()] {
            let all: Vec<u16> = Name::all().flat_map(|name| ports(base_port, name)).collect();
            assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), all.len());
            assert!(all.iter().all(|port| *port >= 1024), "{all:?}");
        }
    }
}
