//! Lets a node that has found its own address follow a change of that address, as by DHCP.
//!
//! The node moves only if its address is gone, and another member's machine answers a connection from
//! the new one. A route alone proves nothing: while a VPN is down, it leads to the public interface.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quorate_agent::host::{Host as _, Launcher as _, Os, Process as _};
use quorate_resolver::Resolver;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::addresses::{Host, source_towards};
use super::store::{Settings, Store};

/// Pause between two checks of the address.
const PAUSE: Duration = Duration::from_millis(500);
/// Time limit for the connection to another member. The first one that answers decides.
const CONNECT_LIMIT: Duration = Duration::from_secs(3);

/// Returns the address that the node has found for itself, if the machine no longer has it.
pub(crate) fn lost(settings: &Settings) -> Option<IpAddr> {
    let addresses = &settings.addresses;
    let Host::Ip(ip) = addresses.host else { return None };
    // Release 0.3.0 did not store this. There, only a node that had joined could find its address.
    let is_found = addresses.found.unwrap_or(!settings.join.is_empty() && addresses.bind == ip);
    let is_gone = || UdpSocket::bind((ip, 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable);
    (is_found && is_gone()).then_some(ip)
}

/// Waits until the machine has a new address in place of the node's.
pub(crate) async fn until_changed(settings: &Settings, data: &Path) {
    while replacement(settings, data).await.is_none() {
        sleep(PAUSE).await;
    }
}

/// If the node's address is gone, waits until it is back or has a replacement, and stores that.
pub(crate) async fn follow(settings: &mut Settings, data: &Path) -> io::Result<()> {
    let Some(old) = lost(settings) else { return Ok(()) };
    kill_server(data).await?;
    tracing::warn!(
        address = %old,
        hint = "if no other node is reachable, start this one with --host",
        "this machine has lost the node's address, looking for its new one"
    );
    while lost(settings).is_some() {
        let Some(new) = replacement(settings, data).await else {
            sleep(PAUSE).await;
            continue;
        };
        tracing::info!(%old, %new, "node address changed");
        settings.addresses.move_to(new);
        // Without the file, the next start finds the address again.
        if let Err(error) = Store::of(data).save(settings) {
            tracing::warn!(%error, "cannot store the new address");
        }
    }
    Ok(())
}

/// Returns the new address, if the node's is gone.
async fn replacement(settings: &Settings, data: &Path) -> Option<IpAddr> {
    let old = lost(settings)?;
    let others = Store::of(data).members().into_iter().filter(|member| member.name != settings.name);
    let peers = others.map(|member| member.peer).chain(settings.join.iter().cloned());
    let mut probes: FuturesUnordered<_> =
        peers.map(|peer| timeout(CONNECT_LIMIT, probe(peer, old))).collect();
    while let Some(probed) = probes.next().await {
        if let Ok(Some(new)) = probed {
            return Some(new);
        }
    }
    None
}

/// Returns the address, of the same family as `old`, from which this machine reaches that of `peer`.
async fn probe(peer: String, old: IpAddr) -> Option<IpAddr> {
    let addresses = Resolver::system().socket_addresses(&peer).await.ok()?;
    let peer =
        addresses.into_iter().find(|peer| peer.is_ipv4() == old.is_ipv4() && !peer.ip().is_loopback())?;
    match TcpStream::connect(peer).await {
        Err(error) if error.kind() != ErrorKind::ConnectionRefused => None,
        _ => source_towards(peer),
    }
}

/// Ends a server that still runs with the old address. It is cut off, so it has nothing to hand over,
/// and a kill loses no acknowledged command.
async fn kill_server(data: &Path) -> io::Result<()> {
    let launcher = Os.launcher(data)?;
    // Each step fails if the server has just exited.
    if let Some((pid, _)) = launcher.running()
        && let Ok(mut server) = launcher.adopt(pid)
        && server.kill().is_ok()
    {
        server.ended().await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::node::addresses::Ports;

    #[test]
    fn only_a_found_address_counts_as_lost() {
        const GONE: &str = "203.0.113.77";
        let is_lost = |host: &str, bind: &str, found: Option<bool>, join: &[&str]| {
            let addresses = json!({"host": host, "bind": bind, "ports": Ports::USUAL, "found": found});
            let settings = json!({"name": "a", "addresses": addresses, "join": join, "witness": false, "insecure": false});
            lost(&serde_json::from_value(settings).unwrap()).is_some()
        };
        assert!(is_lost(GONE, "0.0.0.0", Some(true), &["b:1"]));
        assert!(!is_lost("127.0.0.1", "127.0.0.1", Some(true), &["b:1"]));
        assert!(!is_lost(GONE, GONE, Some(false), &["b:1"]));
        // Of release 0.3.0: a node that has joined, the first node, and one behind NAT.
        assert!(is_lost(GONE, GONE, None, &["b:1"]));
        assert!(!is_lost(GONE, GONE, None, &[]));
        assert!(!is_lost(GONE, "0.0.0.0", None, &["b:1"]));
    }
}
