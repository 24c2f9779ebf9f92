//! Notices that a join cannot succeed because its TLS handshake fails. A joining server retries such a
//! failure for ever, as if the other side were down.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_tls::rustls::pki_types::ServerName;
use quorate_tls::rustls::time_provider::{DefaultTimeProvider, TimeProvider};
use quorate_tls::{JoinToken, joining_config};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

/// The time before each check, and its time limit. A normal join ends before the first one.
const PAUSE: Duration = Duration::from_secs(3);

/// Waits until some of `peers` answer, but none completes a handshake with the CA that the token names.
/// Returns the address of one of them, with the cause. It never sends the token's secret.
pub(crate) async fn until_mismatch(token: Option<JoinToken>, peers: &[String]) -> String {
    let time: Arc<dyn TimeProvider> = Arc::new(DefaultTimeProvider);
    let Some(config) = token.and_then(|token| joining_config(token.authority, &time).ok()) else {
        return std::future::pending().await;
    };
    let connector = TlsConnector::from(config);
    loop {
        sleep(PAUSE).await;
        let checks = join_all(peers.iter().map(|peer| timeout(PAUSE, shake_hands(&connector, peer)))).await;
        let answers: Vec<_> = checks.into_iter().filter_map(|check| check.ok().flatten()).collect();
        if answers.iter().all(Result::is_err)
            && let Some(Err(cause)) = answers.into_iter().next()
        {
            return cause;
        }
    }
}

/// Returns `None` if the peer does not answer.
async fn shake_hands(connector: &TlsConnector, peer: &str) -> Option<Result<(), String>> {
    let stream = TcpStream::connect(peer).await.ok()?;
    // The certificates of a cluster are valid at any address.
    match connector.connect(ServerName::from(IpAddr::from(Ipv4Addr::UNSPECIFIED)), stream).await {
        Ok(_) => Some(Ok(())),
        Err(error) => quorate_tls::cause(&error).map(|cause| Err(format!("the server at {peer}: {cause}"))),
    }
}
