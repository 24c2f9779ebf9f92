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
use quorate_resolver::{Resolver, host_of};
use quorate_storage::raft_types::NodeId;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;

use self::socket::Socket;

/// Time limit for a connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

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

/// Connects over plain TCP.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpDial;

impl Dial for TcpDial {
    fn resolver(&self) -> Option<&'static Resolver> {
        Some(Resolver::system())
    }

    fn resolve<'a>(&'a self, peer: &'a str) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async move {
            match tokio::time::timeout(CONNECT_TIMEOUT, Resolver::system().socket_addresses(peer)).await {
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
            let stream =
                tokio::time::timeout(CONNECT_TIMEOUT, resolver.connect(peer)).await.map_err(late)??;
            stream.set_nodelay(true)?;
            Ok(Box::new(Socket::new(stream)) as Box<dyn Stream>)
        })
    }
}
