//! The listeners and connections of an HTTP port: those of the system, or those of a simulated
//! network.
//!
//! TCP is a variant of its own, so real connections need no dynamic dispatch. A simulated
//! connection carries only HTTP/1.1, without TLS.

use std::io;
use std::net::SocketAddr;

use futures_util::future::BoxFuture;
use quorate_cluster::transport::{Listen, Stream, socket};
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream, ToSocketAddrs};
use tokio::sync::Mutex;

/// How many unsent bytes the TLS library, and again the kernel, may hold for a connection. By default, a client
/// that stops reading would hold megabytes. Bytes in flight do not count, so long links keep their speed.
pub(crate) const UNSENT_BYTES: usize = 16 << 10;

/// How many new connections may wait for a port. After a failover, all clients connect to the new primary at once.
/// The kernel drops the attempts beyond this number, and each of those clients tries again only after a second.
/// `net.core.somaxconn` can lower it.
const BACKLOG: i32 = 4_096;

/// Listens on `address`, with a longer queue than tokio's 128.
///
/// # Errors
/// If the address cannot be bound.
pub async fn bind(address: impl ToSocketAddrs) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address).await?;
    SockRef::from(&listener).listen(BACKLOG)?;
    Ok(listener)
}

/// Where the connections of a port come from.
pub enum Listener {
    /// A socket of the system.
    Tcp(TcpListener),
    /// See [`Listener::simulated`].
    Simulated(Mutex<Box<dyn Listen>>),
}

impl Listener {
    /// Takes the connections from a simulated network.
    pub fn simulated(listener: impl Listen) -> Self {
        Self::Simulated(Mutex::new(Box::new(listener)))
    }

    /// The socket of the system, if this is one.
    pub fn tcp(&self) -> Option<&TcpListener> {
        match self {
            Self::Tcp(listener) => Some(listener),
            Self::Simulated(_) => None,
        }
    }
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self::Tcp(listener)
    }
}

impl Listen for Listener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        match self {
            Self::Tcp(listener) => Listen::accept(listener),
            Self::Simulated(listener) => listener.get_mut().accept(),
        }
    }
}

/// A connection that a [`Listener`] has accepted.
pub enum Connection {
    /// A socket of the system.
    Tcp(TcpStream),
    /// A connection of a simulated network.
    Simulated(Box<dyn Stream>),
}

impl Connection {
    /// The address of the client, if the system knows it.
    pub fn peer_addr(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(stream) => stream.peer_addr().ok(),
            Self::Simulated(_) => None,
        }
    }
}

impl From<TcpStream> for Connection {
    fn from(stream: TcpStream) -> Self {
        Self::Tcp(stream)
    }
}

/// A listener for an [`Acceptor`](crate::slots::Acceptor). Ports that are never simulated use
/// [`TcpListener`] directly.
pub trait Accept {
    /// What the listener accepts.
    type Connection;

    /// Waits for the next connection. Dropping the future loses no connection.
    fn connection(&self) -> impl Future<Output = io::Result<Self::Connection>> + Send;
}

impl Accept for TcpListener {
    type Connection = TcpStream;

    async fn connection(&self) -> io::Result<TcpStream> {
        Ok(socket::accept(self).await?.0)
    }
}

impl Accept for Listener {
    type Connection = Connection;

    async fn connection(&self) -> io::Result<Connection> {
        Ok(match self {
            Self::Tcp(listener) => Connection::Tcp(listener.connection().await?),
            Self::Simulated(listener) => Connection::Simulated(listener.lock().await.accept().await?.0),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_port_queues_more_than_128_connections() {
        let listener = bind("127.0.0.1:0").await.unwrap();
        let mut waiting = Vec::new();
        for _ in 0..300 {
            // Nobody accepts, so a connection beyond the queue would never be made.
            let connecting = TcpStream::connect(listener.local_addr().unwrap());
            waiting.push(tokio::time::timeout(Duration::from_secs(20), connecting).await.unwrap().unwrap());
        }
        assert_eq!(waiting.len(), 300);
    }
}
