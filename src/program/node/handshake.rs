//! Checks a join token against the servers at `--join`, by a TLS handshake alone. A joining server would
//! retry a failed handshake for ever, and a server that has joined ignores the token.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quorate_resolver::{Resolver, host_of};
use quorate_tls::rustls::pki_types::ServerName;
use quorate_tls::rustls::time_provider::{DefaultTimeProvider, TimeProvider};
use quorate_tls::{JoinToken, joining_config, subject_of};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

/// The time before each check. A normal join ends before the first one.
const PAUSE: Duration = Duration::from_secs(3);
/// Time limit for a connection and its handshake. The only peer with the right CA may be the slowest.
const LIMIT: Duration = Duration::from_secs(6);

/// Waits until some of `peers` answer, but none completes a handshake with the CA that the token names.
/// Returns the address of one of them, with the cause. It never sends the token's secret.
pub(crate) async fn until_mismatch(token: Option<JoinToken>, peers: &[String]) -> String {
    let Some(connector) = token.as_ref().and_then(|token| connector(token.authority)) else {
        return std::future::pending().await;
    };
    loop {
        sleep(PAUSE).await;
        if let Some(Err(cause)) = ask_all(&connector, peers).await {
            return cause;
        }
    }
}

/// Returns the id of the cluster that has this CA, if one of `peers` belongs to it and answers.
pub(crate) async fn cluster_of(authority: [u8; 32], peers: &[String]) -> Option<String> {
    // A slow name server must not use up the time limit.
    join_all(peers.iter().map(|peer| Resolver::system().resolve(host_of(peer)))).await;
    ask_all(&connector(authority)?, peers).await?.ok()
}

fn connector(authority: [u8; 32]) -> Option<TlsConnector> {
    let time: Arc<dyn TimeProvider> = Arc::new(DefaultTimeProvider);
    joining_config(authority, &time).ok().map(TlsConnector::from)
}

/// Returns the first cluster id that a peer shows, or else why a handshake has failed; `None` if no peer answers.
async fn ask_all(connector: &TlsConnector, peers: &[String]) -> Option<Result<String, String>> {
    let mut checks =
        FuturesUnordered::from_iter(peers.iter().map(|peer| timeout(LIMIT, shake_hands(connector, peer))));
    let mut failure = None;
    while let Some(check) = checks.next().await {
        match check {
            Ok(Some(Ok(cluster))) => return Some(Ok(cluster)),
            Ok(Some(Err(cause))) => failure = failure.or(Some(cause)),
            Ok(None) | Err(_) => {}
        }
    }
    failure.map(Err)
}

/// Returns the peer's cluster id, or why the handshake failed; `None` if the peer does not answer.
async fn shake_hands(connector: &TlsConnector, peer: &str) -> Option<Result<String, String>> {
    let stream = Resolver::system().connect(peer).await.ok()?;
    // The certificates of a cluster are valid at any address.
    match connector.connect(ServerName::from(IpAddr::from(Ipv4Addr::UNSPECIFIED)), stream).await {
        Ok(stream) => Some(Ok(subject_of(stream.get_ref().1.peer_certificates()?)?.cluster)),
        Err(error) => quorate_tls::cause(&error).map(|cause| Err(format!("the server at {peer}: {cause}"))),
    }
}
