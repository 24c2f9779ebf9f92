//! Finds the text port of the primary, for the refusals of a server that serves no clients.
//!
//! The membership does not contain that address, and a restart can change it. So this asks the
//! primary each time.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_api::{headers, paths};
use quorate_cluster::node::Node;
use quorate_ports::client::Client;
use reqwest::Url;

/// How long a refusal waits for the primary's answer.
const ASK: Duration = Duration::from_secs(2);

/// Asks primaries for their text ports.
pub(super) struct Finder {
    /// Without it, refusals name the primary's URL.
    client: Option<Client>,
    cluster_id: String,
}

impl Finder {
    pub(super) fn new(node: &Node) -> Self {
        let keys = node.keyring().cloned().map_or_else(OnceLock::new, OnceLock::from);
        Self { client: Client::new(Arc::new(keys)).ok(), cluster_id: node.cluster_id().to_owned() }
    }

    /// Returns the name and the text address of the server at `url`, such as `S1 at 127.0.0.1:7001`.
    /// `None` if it has no text port, or does not answer.
    pub(super) async fn describe(&self, url: &str) -> Option<String> {
        let url = Url::parse(url).ok()?;
        let request = self.client.as_ref()?.get(url.join(paths::HEALTH).ok()?).timeout(ASK);
        let answer = request.header(headers::CLUSTER, &self.cluster_id).send().await.ok()?;
        let header = |name: &str| answer.headers().get(name)?.to_str().ok();
        Some(place(header(headers::NAME)?, header(headers::TEXT)?, url.host_str()?))
    }
}

/// A text port listens on loopback, so its address means nothing without the machine.
fn place(name: &str, address: &str, host: &str) -> String {
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    match host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback()) {
        true => format!("{name} at {address}"),
        false => format!("{name} at {address} on the machine {host}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machine_is_named_unless_it_is_this_one() {
        for host in ["localhost", "127.0.0.1", "[::1]"] {
            assert_eq!(place("S1", "127.0.0.1:7001", host), "S1 at 127.0.0.1:7001");
        }
        assert_eq!(place("S1", "127.0.0.1:7001", "db1"), "S1 at 127.0.0.1:7001 on the machine db1");
    }
}
