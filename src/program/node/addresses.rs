//! The host and the ports of a node, and the name that follows from them.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::str::FromStr;

use quorate_resolver::{Resolver, host_of};
use serde::{Deserialize, Serialize};

/// Maximum length of a DNS name.
const MAX_HOST: usize = 253;
/// Maximum length of a server's name.
const MAX_NAME: usize = 64;
/// Names that installers and disk images give to every machine.
const STOCK_NAMES: [&str; 12] = [
    "almalinux",
    "alpine",
    "archlinux",
    "centos",
    "debian",
    "fedora",
    "localhost",
    "nixos",
    "raspberrypi",
    "rocky",
    "ubuntu",
    "vagrant",
];

/// An IP address or a DNS name at which other machines can reach this one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) enum Host {
    Ip(IpAddr),
    /// In lower case.
    Name(String),
}

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        if let Ok(ip) = bare.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
            return match ip.is_unspecified() || ip.is_multicast() {
                true => {
                    Err(format!("other machines cannot connect to {ip}; give an address that they reach"))
                }
                false => Ok(Self::Ip(ip)),
            };
        }
        let name = text.strip_suffix('.').unwrap_or(text);
        let is_label = |label: &str| {
            !label.is_empty()
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        // Resolvers take `10.0.1` for an IP address.
        let is_number = name.rsplit('.').next().is_some_and(|last| last.parse::<u64>().is_ok());
        if name.len() > MAX_HOST || is_number || !name.split('.').all(is_label) {
            return Err(
                "expected an IP address or a DNS name, such as 10.0.0.1 or db1.example.com".to_owned()
            );
        }
        Ok(Self::Name(name.to_ascii_lowercase()))
    }
}

impl TryFrom<String> for Host {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Host> for String {
    fn from(host: Host) -> Self {
        host.to_string()
    }
}

/// Writes the host as it stands before a port: an IPv6 address has brackets.
impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(IpAddr::V6(ip)) => write!(f, "[{ip}]"),
            Self::Ip(ip) => write!(f, "{ip}"),
            Self::Name(name) => f.write_str(name),
        }
    }
}

impl Host {
    /// Returns the address of this machine on the route to one of `peers`.
    pub(crate) fn towards(peers: &[String]) -> Option<Self> {
        peers.iter().for_each(|peer| Resolver::system().refresh(host_of(peer)));
        let mut ips = peers.iter().filter_map(|peer| resolve(host_of(peer)).ok()).flatten();
        ips.find_map(|ip| source_towards((ip, Ports::USUAL.peers).into())).map(Self::Ip)
    }

    /// Returns the host of the entry in `peers` that stands for this machine and its peer port, if any.
    pub(crate) fn among(peers: &[String], port: u16) -> Result<Option<Self>, String> {
        let suffix = format!(":{port}");
        let hosts =
            Vec::from_iter(peers.iter().filter_map(|peer| peer.strip_suffix(&suffix)?.parse::<Self>().ok()));
        // In a container, the own name may not resolve yet.
        let machine = machine_name().to_ascii_lowercase();
        let mut own = Vec::from_iter(hosts.iter().filter(|host| host.label() == machine.split('.').next()));
        if own.len() != 1 {
            hosts.iter().for_each(|host| Resolver::system().refresh(&host.to_string()));
            let is_here =
                |host: &&Self| resolve(&host.to_string()).is_ok_and(|ips| ips.into_iter().any(is_own));
            own = hosts.iter().filter(is_here).collect();
        }
        match own[..] {
            [one, other, ..] => {
                Err(format!("both {one} and {other} are addresses of this machine: choose one with --host"))
            }
            _ => Ok(own.pop().cloned()),
        }
    }

    /// The first part of a DNS name.
    fn label(&self) -> Option<&str> {
        match self {
            Self::Name(name) => name.split('.').next(),
            Self::Ip(_) => None,
        }
    }

    /// Returns the address on which a node with this host listens. For a name, that is every address
    /// of the machine, because the name may resolve differently here than on the others, or tomorrow.
    pub(crate) fn bind_address(&self) -> Result<IpAddr, String> {
        let name = match self {
            Self::Ip(ip) => return Ok(*ip),
            Self::Name(name) if name == "localhost" => return Ok(Ipv4Addr::LOCALHOST.into()),
            Self::Name(name) => name,
        };
        let mut own = resolve(name).map_err(|error| format!("{error}. Check --host"))?;
        own.retain(|ip| is_own(*ip));
        if own.is_empty() {
            return Err(not_own(name));
        }
        Ok(unspecified(own.iter().any(IpAddr::is_ipv4)))
    }

    /// Like [`Self::bind_address`], for one of `peers`. They may know it only by an IPv6 address, even if
    /// its own `/etc/hosts` gives it one of IPv4.
    pub(crate) fn bind_address_among(&self, peers: &[String]) -> IpAddr {
        // The record of a new container comes later than its start.
        let bind = self.bind_address().unwrap_or(unspecified(true));
        // Only a socket that serves both families accepts a mapped address.
        if bind != unspecified(true) || !is_own(Ipv4Addr::LOCALHOST.to_ipv6_mapped().into()) {
            return bind;
        }
        peers.iter().for_each(|peer| Resolver::system().refresh(host_of(peer)));
        let is_routed =
            |ip: &IpAddr| !ip.is_loopback() && source_towards((*ip, Ports::USUAL.peers).into()).is_some();
        // The result is stored, so IPv4 stays where it is enough: an administrator may turn IPv6 off.
        let needs_ipv6 = |peer: &String| {
            let mut ips = resolve(host_of(peer)).unwrap_or_default();
            ips.retain(is_routed);
            !ips.is_empty() && ips.iter().all(IpAddr::is_ipv6)
        };
        let uses_ipv6 = is_own(Ipv6Addr::LOCALHOST.into()) && peers.iter().any(needs_ipv6);
        unspecified(!uses_ipv6)
    }
}

fn unspecified(is_ipv4: bool) -> IpAddr {
    if is_ipv4 { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

fn resolve(host: &str) -> io::Result<Vec<IpAddr>> {
    Resolver::system().wait_for_any(&[host]);
    Resolver::system().cached(host)
}

/// Returns the address of this machine on the route to `peer`. It sends no packet.
pub(super) fn source_towards(peer: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((unspecified(peer.is_ipv4()), 0)).ok()?;
    socket.connect(peer).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

fn is_own(ip: IpAddr) -> bool {
    TcpListener::bind((ip, 0)).is_ok()
}

fn not_own(host: impl fmt::Display) -> String {
    format!(
        "{host} is not an address of this machine. Give one with --host; `ip address` lists them. If a \
         router forwards that address to this machine, add --bind 0.0.0.0"
    )
}

/// Parses `HOST` or `HOST:PORT` of `--join` or `--peers`, and returns `HOST:PORT`.
pub(crate) fn peer(text: &str, default_port: u16) -> Result<String, String> {
    let with_port = || {
        let (host, port) = text.rsplit_once(':')?;
        Some((host.parse::<Host>().ok()?, port.parse::<u16>().ok().filter(|port| *port != 0)?))
    };
    match text.parse::<Host>().ok().map(|host| (host, default_port)).or_else(with_port) {
        Some((host, port)) => Ok(format!("{host}:{port}")),
        None => Err(format!("`{text}` is not a HOST or HOST:PORT; expected for example 10.0.0.1")),
    }
}

/// The ports of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ports {
    pub(crate) clients: u16,
    pub(crate) peers: u16,
    pub(crate) lfd: u16,
    pub(crate) gfd: u16,
    pub(crate) rm: u16,
    pub(crate) redis: Option<u16>,
    pub(crate) sentinel: Option<u16>,
}

impl Ports {
    pub(crate) const USUAL: Self =
        Self { clients: 8001, peers: 9001, lfd: 8201, gfd: 8101, rm: 8102, redis: None, sentinel: None };
    /// The highest port for clients that leaves room for the others.
    pub(crate) const MAX_CLIENTS: u16 = u16::MAX - (Self::USUAL.peers - Self::USUAL.clients);

    /// Returns the ports that have the usual distances from `clients`, at most [`Self::MAX_CLIENTS`].
    pub(crate) fn above(clients: u16) -> Self {
        let Self { clients: first, peers, lfd, gfd, rm, .. } = Self::USUAL;
        let [peers, lfd, gfd, rm] = [peers, lfd, gfd, rm].map(|port| clients + (port - first));
        Self { clients, peers, lfd, gfd, rm, ..Self::USUAL }
    }

    pub(crate) fn all(self) -> Vec<u16> {
        let always = [self.clients, self.peers, self.lfd, self.gfd, self.rm];
        always.into_iter().chain(self.redis).chain(self.sentinel).collect()
    }
}

/// Where a node listens, and where others reach it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Addresses {
    pub(crate) host: Host,
    pub(crate) bind: IpAddr,
    pub(crate) ports: Ports,
    /// Whether the node has found `host` itself, without `--host`. `None` in files of release 0.3.0.
    pub(crate) found: Option<bool>,
}

impl Addresses {
    /// Replaces a host that the node has found itself.
    pub(super) fn move_to(&mut self, ip: IpAddr) {
        if self.host == Host::Ip(self.bind) {
            self.bind = ip;
        }
        self.host = Host::Ip(ip);
    }

    pub(crate) fn listen(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.bind, port)
    }

    /// The address at which this machine reaches a port, without DNS.
    pub(crate) fn local(&self, port: u16) -> SocketAddr {
        reachable(self.listen(port))
    }

    /// The `HOST:PORT` at which other machines reach a port.
    pub(crate) fn public(&self, port: u16) -> String {
        format!("{}:{port}", self.host)
    }

    pub(crate) fn url(&self, port: u16) -> String {
        format!("http://{}", self.public(port))
    }

    /// Checks that the node can listen on these ports now.
    pub(crate) fn check_free(&self, ports: &[u16]) -> Result<(), String> {
        let failed = |address: SocketAddr, error: io::Error| match error.kind() {
            ErrorKind::AddrNotAvailable => not_own(self.bind),
            _ if [self.ports.redis, self.ports.sentinel].contains(&Some(address.port())) => format!(
                "cannot listen on {address}: {error}. Check --redis-port and --sentinel-port; `ss -ltnp` names \
                 the process that uses a port"
            ),
            ErrorKind::AddrInUse => format!(
                "cannot listen on {address}: the port is in use. Stop the process that uses it; `ss -ltnp` \
                 names it. For a second node on this machine, add --port 8011, or --host 127.0.0.2"
            ),
            _ => format!("cannot listen on {address}: {error}. Check --host and --port"),
        };
        for address in ports.iter().map(|port| self.listen(*port)) {
            TcpListener::bind(address).map_err(|error| failed(address, error))?;
        }
        Ok(())
    }

    /// Returns a name that none of the other `peers` takes, and that survives the loss of the disk.
    pub(crate) fn name_among(&self, peers: &[String]) -> String {
        let namesakes =
            |label| peers.iter().filter(|peer| peer.split(['.', ':']).next() == Some(label)).count();
        match self.host.label().filter(|label| namesakes(label) <= 1) {
            Some(label) => valid_name(label),
            None => self.distinct(&machine_name()),
        }
    }

    /// Returns `name` with a suffix that no node at another address has.
    pub(crate) fn distinct(&self, name: &str) -> String {
        let suffix = match self.ports.clients {
            port if port == Ports::USUAL.clients => valid_name(&self.host.to_string()),
            port => valid_name(&self.public(port)),
        };
        let room = MAX_NAME.saturating_sub(suffix.len() + 1);
        valid_name(&format!("{name:.room$}-{suffix}"))
    }
}

/// Returns the address at which this machine reaches a process that listens on `address`.
pub(crate) fn reachable(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, address.port())
}

/// Returns the name of this machine, as a valid name for a server.
pub(crate) fn machine_name() -> String {
    valid_name(&rustix::system::uname().nodename().to_string_lossy())
}

/// Returns whether other machines probably have this name, too.
pub(crate) fn is_stock_name(name: &str) -> bool {
    STOCK_NAMES.contains(&name.split('.').next().unwrap_or(name))
}

/// Replaces the characters that a server's name cannot have.
fn valid_name(text: &str) -> String {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"._".contains(c));
    let name = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-");
    match name.trim_matches('.') {
        "" => "node".to_owned(),
        name => format!("{name:.MAX_NAME$}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_an_ip_address_or_a_dns_name() {
        for (text, shown) in [
            ("10.0.0.1", "10.0.0.1"),
            ("fd00::1", "[fd00::1]"),
            ("[fd00::1]", "[fd00::1]"),
            ("DB1.example.com.", "db1.example.com"),
        ] {
            assert_eq!(text.parse::<Host>().unwrap().to_string(), shown);
        }
        let long = "a".repeat(254);
        for bad in ["", "0.0.0.0", "::", "10.0.1", "10.0.0.256", "h:8001", "http://h", "a b", "a..b", &long] {
            assert!(bad.parse::<Host>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_join_address_gets_the_usual_port() {
        for (text, full) in [
            ("10.0.0.1", "10.0.0.1:9001"),
            ("db1:9011", "db1:9011"),
            ("fd00::1", "[fd00::1]:9001"),
            ("[::1]:9011", "[::1]:9011"),
        ] {
            assert_eq!(peer(text, 9001).unwrap(), full);
        }
        for bad in ["", "db1:", "db1:0", "db1:65536", "https://db1:8001"] {
            assert!(peer(bad, 9001).is_err(), "{bad}");
        }
    }

    #[test]
    fn odd_host_names_become_valid_and_distinct_names() {
        assert_eq!(valid_name("db-1.example\n"), "db-1.example");
        assert_eq!(valid_name("-Jörg's PC"), "J-rg-s-PC");
        assert_eq!(valid_name("\n"), "node");
        assert!(
            is_stock_name("ubuntu") && is_stock_name("localhost.localdomain") && !is_stock_name("ubuntu2")
        );
        let at = |host: &str, port| Addresses {
            host: host.parse().unwrap(),
            bind: unspecified(true),
            ports: Ports::above(port),
            found: None,
        };
        assert_eq!(at("10.0.0.2", 8001).distinct("vm"), "vm-10.0.0.2");
        assert_eq!(at("fd00::2", 8011).distinct("vm"), "vm-fd00-2-8011");
        let long = at("10.0.0.2", 8001).distinct(&"x".repeat(64));
        assert!(long.len() == MAX_NAME && long.ends_with("x-10.0.0.2"), "{long}");
    }

    #[test]
    fn a_machine_finds_itself_among_its_peers() {
        let own = |peers: &[&str]| {
            let peers = Vec::from_iter(peers.iter().map(ToString::to_string));
            Host::among(&peers, 9001).map(|host| host.map(|host| host.to_string()))
        };
        assert_eq!(
            own(&["203.0.113.1:9001", "127.0.0.1:9011", "127.0.0.2:9001"]),
            Ok(Some("127.0.0.2".to_owned()))
        );
        assert_eq!(own(&["203.0.113.1:9001"]), Ok(None));
        assert!(own(&["127.0.0.1:9001", "127.0.0.2:9001"]).is_err());
    }

    #[test]
    fn all_ports_move_together() {
        assert_eq!(Ports::above(8001), Ports::USUAL);
        assert_eq!(Ports::above(8011).all(), [8011, 9011, 8211, 8111, 8112]);
        assert_eq!(Ports::above(Ports::MAX_CLIENTS).peers, u16::MAX);
    }
}
