//! What the certificate of a server says about it.

use quorate_storage::raft_types::NodeInfo;
use quorate_tls::{Role, Subject};

/// Returns what the certificate of a server says.
pub fn subject_of(cluster: String, node_id: u64, info: &NodeInfo) -> Subject {
    let role = if info.witness { Role::Witness } else { Role::Server };
    Subject { cluster, role, node_id, name: info.name.clone(), hosts: hosts_of(info) }
}

/// Returns the hosts at which a server is reached: those of its URL and of its peer address.
pub(crate) fn hosts_of(info: &NodeInfo) -> Vec<String> {
    let authority = info.url.split_once("://").map_or(&*info.url, |(_, rest)| rest);
    let authority = authority.split('/').next().unwrap_or_default();
    let host = |address: &str| match address.rsplit_once(':') {
        // The rest of an IPv6 address without a port.
        Some((_, port)) if port.ends_with(']') => address.to_owned(),
        Some((host, _)) => host.to_owned(),
        None => address.to_owned(),
    };
    let mut hosts = vec![host(authority), host(&info.peer)];
    hosts.dedup();
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_names_the_advertised_hosts() {
        let hosts = |url: &str, peer: &str| {
            hosts_of(&NodeInfo { url: url.to_owned(), peer: peer.to_owned(), ..NodeInfo::default() })
        };
        assert_eq!(hosts("http://10.0.0.1:8001", "10.0.0.1:9001"), ["10.0.0.1"]);
        assert_eq!(hosts("https://db.example/path", "[fe80::1]:9001"), ["db.example", "[fe80::1]"]);
        assert_eq!(hosts("https://[::1]/", "a:1"), ["[::1]", "a"]);
    }
}
