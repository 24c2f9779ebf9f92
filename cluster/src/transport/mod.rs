//! The peer transport: framed, pipelined requests over long-lived TCP connections.
//!
//! Each replication stream has a connection of its own, which the replicating task writes and reads
//! (`pipeline.rs`). All other requests use a [`lane::Lane`], a connection that many tasks share. Each
//! snapshot and the forwarded requests have a lane of their own. Heartbeats and votes share another
//! one, so that they never wait behind bulk data. [`server`] answers on `--peer-listen`. Every
//! frame names the protocol version, the cluster, the sender and the target, and the receiver
//! checks them. In a secured cluster, the connections use TLS ([`tls`]), and the sender must be the
//! server that the certificate names ([`peer`]).

pub(crate) mod connection;
pub mod frame;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod lane;
pub mod peer;
pub(crate) mod pipeline;
pub mod server;
mod slots;
pub mod socket;
pub mod tls;

#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quorate_resolver::{Resolver, host_of};
use quorate_storage::raft_types::NodeId;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use self::socket::Socket;

/// An answer of a peer counts if it arrives within this time: on a connection attempt, a vote, a heartbeat or
/// entries.
pub const ANSWER_LIMIT: Duration = Duration::from_secs(3);
/// Time limit for the look-up of a name, and the time after which a further connection attempt begins.
const CONNECT_STEP: Duration = Duration::from_millis(500);

/// A connection to a peer.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Opens connections to peers. Tests replace TCP with a network that they control.
pub trait Dial: Send + Sync + 'static {
    /// Connects to `peer`, a `host:port`.
    fn dial<'a>(&'a self, peer: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>>;

    /// Connects to `peer`, and fails if the connection proves that it is another server than node
    /// `id`. With id 0, any server may be there. Without TLS, a connection proves nothing.
    fn dial_node<'a>(&'a self, peer: &'a str, _id: NodeId) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        self.dial(peer)
    }

    /// Returns each address of `peer` if its name has several, and otherwise `peer` itself. A
    /// connection to the name would reach only the first server that accepts it.
    fn resolve<'a>(&'a self, peer: &'a str) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async move { vec![peer.to_owned()] })
    }

    /// The resolver of host names. A simulated network has none.
    fn resolver(&self) -> Option<&'static Resolver> {
        None
    }
}

/// Accepts connections from peers. Tests replace TCP with a network that they control.
pub trait Listen: Send + Sync + 'static {
    /// Waits for the next connection and returns it with the address of the peer. Dropping the
    /// future loses no connection.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>>;
}

impl Listen for Box<dyn Listen> {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        (**self).accept()
    }
}

impl Listen for TcpListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async move {
            let (stream, from) = socket::accept(self).await?;
            // Without TCP_NODELAY the connection still works, only slower.
            let _ = stream.set_nodelay(true);
            Ok((Box::new(Socket::new(stream)) as Box<dyn Stream>, from))
        })
    }
}

/// Returns the result of the first `attempt` to connect that ends, within [`ANSWER_LIMIT`].
///
/// A further attempt begins twice a second, while the earlier ones continue. A single long attempt would notice
/// late that a partition has healed, because TCP backs off. A single short one would never reach a distant peer.
///
/// # Errors
/// That of the attempt, or `TimedOut`.
pub async fn connect_patiently<T, F>(attempt: impl Fn() -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let mut attempts = FuturesUnordered::new();
    for _ in 0..ANSWER_LIMIT.as_millis() / CONNECT_STEP.as_millis() {
        attempts.push(attempt());
        if let Ok(Some(result)) = timeout(CONNECT_STEP, attempts.next()).await {
            return result;
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

/// Connects over plain TCP.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpDial;

impl Dial for TcpDial {
    fn resolver(&self) -> Option<&'static Resolver> {
        Some(Resolver::system())
    }

    fn resolve<'a>(&'a self, peer: &'a str) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async move {
            match timeout(CONNECT_STEP, Resolver::system().socket_addresses(peer)).await {
                Ok(Ok(found)) if found.len() > 1 => found.iter().map(SocketAddr::to_string).collect(),
                // If the lookup failed, the connection attempt reports why.
                _ => vec![peer.to_owned()],
            }
        })
    }

    fn dial<'a>(&'a self, peer: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let resolver = Resolver::system();
            // If the name has no address yet, that is the cause.
            let late = |_| resolver.cached(host_of(peer)).err().unwrap_or(io::ErrorKind::TimedOut.into());
            let addresses = timeout(CONNECT_STEP, resolver.socket_addresses(peer)).await.map_err(late)??;
            let stream = connect_patiently(|| TcpStream::connect(&*addresses)).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(Socket::new(stream)) as Box<dyn Stream>)
        })
    }
}
