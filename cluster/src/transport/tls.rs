//! TLS between the servers of a secured cluster.
//!
//! Both sides present their certificates. In TLS 1.3, the client has finished its handshake before
//! the server has checked the client's certificate. So the server sends one more byte when it
//! accepts the client; otherwise the client would learn of a refusal only from its first request.

use std::future::Future;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_storage::raft_types::NodeId;
use quorate_tls::rustls::ClientConfig;
use quorate_tls::rustls::pki_types::{CertificateDer, ServerName};
use quorate_tls::{Keyring, Role, Subject, cause, subject_of};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::peer::Peer;
use super::{Dial, Stream};

/// The end of the error if an empty server answers in the place of a member. The doctor looks for this text,
/// because released servers report no code.
pub const WITHOUT_DATA: &str = "runs there without data, and waits for its peers";
/// Time limit for a handshake. It takes milliseconds, but far longer on a machine that lacks CPU time.
/// Handshakes that begin again would keep such a machine busy for ever.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The server sends this byte when it has accepted the client's certificate.
const WELCOME: u8 = 1;

/// Where TLS handshakes run. Each costs about a millisecond of CPU time, so many of them would delay
/// the heartbeats of a node that has only one thread.
#[derive(Debug, Clone, Default)]
pub struct Handshakes(Option<Handle>);

impl Handshakes {
    /// Runs the handshakes on another runtime than the node's.
    pub fn on(runtime: Handle) -> Self {
        Self(Some(runtime))
    }

    /// Runs a handshake within the time limit. Dropping the future ends the handshake.
    async fn run<T: Send + 'static>(
        &self,
        handshake: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let task = match &self.0 {
            Some(runtime) => runtime.spawn(handshake),
            None => tokio::spawn(handshake),
        };
        let mut task = AbortOnDrop(task);
        match timeout(HANDSHAKE_TIMEOUT, &mut task.0).await {
            Ok(Ok(Ok(stream))) => Ok(stream),
            Ok(Ok(Err(error))) => Err(explained(error)),
            Ok(Err(panic)) => Err(io::Error::other(panic)),
            Err(_) => {
                let text = "the other side did not finish the TLS handshake in time";
                Err(io::Error::new(io::ErrorKind::TimedOut, text))
            }
        }
    }
}

/// A task that ends when this is dropped.
struct AbortOnDrop<T>(JoinHandle<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Replaces an error of TLS with one that names the cause.
fn explained(error: io::Error) -> io::Error {
    match cause(&error) {
        Some(cause) => io::Error::new(error.kind(), cause),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            let text = "the other side closed the connection during the TLS handshake";
            io::Error::new(error.kind(), text)
        }
        None => error,
    }
}

/// Accepts TLS connections from peers.
#[derive(Clone)]
pub struct PeerAcceptor {
    /// The keys of this server.
    pub keyring: Keyring,
    /// Where the handshakes run.
    pub handshakes: Handshakes,
    /// Changes when this server stops trusting an authority. All connections then end, because they may
    /// have begun with its certificates.
    pub distrusted: watch::Receiver<()>,
}

impl PeerAcceptor {
    /// Performs the handshake, and finds out who the peer is.
    pub(super) async fn accept(&self, stream: Box<dyn Stream>) -> io::Result<(Box<dyn Stream>, Peer)> {
        let tls = TlsAcceptor::from(self.keyring.peer_server_config());
        let handshake = async move {
            let mut stream = tls.accept(stream).await?;
            let peer = match stream.get_ref().1.peer_certificates() {
                None => Peer::Newcomer,
                Some(certificates) => Peer::Server(server_of(certificates)?),
            };
            stream.write_u8(WELCOME).await?;
            stream.flush().await?;
            Ok((Box::new(stream) as Box<dyn Stream>, peer))
        };
        self.handshakes.run(handshake).await
    }
}

fn server_of(certificates: &[CertificateDer<'_>]) -> io::Result<Subject> {
    let unnamed = || io::Error::other("the certificate of the other side does not belong to a server");
    subject_of(certificates).filter(|subject| subject.role != Role::Administrator).ok_or_else(unnamed)
}

/// Connects to peers with TLS, over the connections of another dialer.
pub struct TlsDial {
    dial: Arc<dyn Dial>,
    credentials: Credentials,
    handshakes: Handshakes,
}

/// What this server presents, and whom it trusts.
enum Credentials {
    Member(Keyring),
    /// This server has no certificate yet. It trusts the authority that its token names.
    Newcomer(Arc<ClientConfig>),
}

impl TlsDial {
    /// Connects as the server that `keyring` belongs to.
    pub fn new(dial: Arc<dyn Dial>, keyring: Keyring, handshakes: Handshakes) -> Self {
        Self { dial, credentials: Credentials::Member(keyring), handshakes }
    }

    /// Connects without a certificate, to join.
    pub fn to_join(dial: Arc<dyn Dial>, config: Arc<ClientConfig>, handshakes: Handshakes) -> Self {
        Self { dial, credentials: Credentials::Newcomer(config), handshakes }
    }
}

impl Dial for TlsDial {
    fn resolve<'a>(&'a self, peer: &'a str) -> BoxFuture<'a, Vec<String>> {
        self.dial.resolve(peer)
    }

    fn dial<'a>(&'a self, peer: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        self.dial_node(peer, 0)
    }

    fn dial_node<'a>(&'a self, peer: &'a str, id: NodeId) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let stream = self.dial.dial(peer).await?;
            let connector = TlsConnector::from(match &self.credentials {
                Credentials::Member(keyring) => keyring.peer_client_config(),
                Credentials::Newcomer(config) => Arc::clone(config),
            });
            // The certificates of a cluster are valid at any address.
            let any = ServerName::from(std::net::IpAddr::from(Ipv4Addr::UNSPECIFIED));
            let handshake = async move {
                let mut stream = connector.connect(any, stream).await?;
                let server = server_of(stream.get_ref().1.peer_certificates().unwrap_or_default())?;
                if id != 0 && server.node_id != id {
                    return Err(io::Error::other(match server.node_id {
                        0 => format!("{} {WITHOUT_DATA}", server.name),
                        other => format!(
                            "{} (node {other}) has that address now, instead of node {id}",
                            server.name
                        ),
                    }));
                }
                match stream.read_u8().await? {
                    WELCOME => Ok(Box::new(stream) as Box<dyn Stream>),
                    other => Err(io::Error::other(format!("unexpected answer {other} after the handshake"))),
                }
            };
            self.handshakes.run(handshake).await
        })
    }
}
