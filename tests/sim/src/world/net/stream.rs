//! Sockets as a process sees them.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Buf as _;
use futures_util::future::BoxFuture;
use quorate_cluster::transport::{self, Dial, Listen};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::socket::{Phase, SocketId};
use super::tcp;
use crate::world::host::Host;
use crate::world::process::is_zombie;

/// Connects to `HOST:PORT`, without a time limit.
pub(crate) async fn connect(address: &str) -> io::Result<Stream> {
    let unknown = || io::Error::other(format!("failed to look up {address}"));
    let (host, port) = resolve(address).ok_or_else(unknown)?;
    let stream = Stream(tcp::with(|tcp| tcp.connect(host, port))?);
    poll_fn(|context| {
        tcp::with(|tcp| match tcp[stream.0].phase {
            Phase::Open => Poll::Ready(Ok(())),
            Phase::Failed(kind) => Poll::Ready(Err(kind)),
            _ => {
                tcp[stream.0].reader.register(context);
                Poll::Pending
            }
        })
    })
    .await?;
    Ok(stream)
}

fn resolve(address: &str) -> Option<(Host, u16)> {
    let (name, port) = address.rsplit_once(':')?;
    let by_ip = || Host::all().into_iter().find(|host| name.parse() == Ok(host.ip()));
    let host = match name {
        "localhost" | "127.0.0.1" => Host::current(),
        _ => Host::named(name).or_else(by_ip)?,
    };
    Some((host, port.parse().ok()?))
}

#[derive(Debug)]
pub(crate) struct Stream(SocketId);

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        tcp::with(|tcp| {
            let socket = &mut tcp[self.0];
            if socket.is_closed() {
                // Only a zombie has a closed socket.
                return Poll::Pending;
            }
            if socket.received.is_empty() && !socket.received_fin {
                if let Phase::Failed(kind) = socket.phase {
                    return Poll::Ready(Err(kind.into()));
                }
                socket.reader.register(context);
                return Poll::Pending;
            }
            let length = buffer.remaining().min(socket.received.len());
            buffer.put_slice(&socket.received[..length]);
            socket.received.advance(length);
            let peer = &mut tcp[self.0.peer()];
            peer.unread -= length;
            peer.writer.wake();
            Poll::Ready(Ok(()))
        })
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        tcp::with(|tcp| {
            if tcp[self.0].phase != Phase::Open || tcp[self.0].sent_fin {
                return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
            }
            let length = tcp.write(self.0, bytes);
            if length == 0 && !bytes.is_empty() {
                tcp[self.0].writer.register(context);
                return Poll::Pending;
            }
            Poll::Ready(Ok(length))
        })
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        tcp::with(|tcp| tcp.shut_down(self.0));
        Poll::Ready(Ok(()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        tcp::with(|tcp| tcp.close(self.0));
    }
}

/// A listening port of the current host.
#[derive(Debug)]
pub(crate) struct Listener((Host, u16));

impl Listener {
    pub(crate) fn bind(port: u16) -> io::Result<Self> {
        tcp::with(|tcp| tcp.listen(port))?;
        Ok(Self((Host::current(), port)))
    }
}

impl Listen for Listener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn transport::Stream>, SocketAddr)>> {
        Box::pin(poll_fn(|context| {
            tcp::with(|tcp| {
                // Only a zombie has lost its port.
                let Some(port) = tcp.ports.get_mut(&self.0) else { return Poll::Pending };
                let Some(id) = port.backlog.pop_front() else {
                    port.acceptor.register(context);
                    return Poll::Pending;
                };
                Poll::Ready(Ok((Box::new(Stream(id)) as Box<dyn transport::Stream>, tcp[id.peer()].address)))
            })
        }))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if !is_zombie() {
            tcp::with(|tcp| {
                let backlog = tcp.ports.remove(&self.0).map(|port| port.backlog);
                backlog.into_iter().flatten().for_each(|id| tcp.close(id));
            });
        }
    }
}

/// Opens the connections between servers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Network;

impl Dial for Network {
    fn dial<'a>(&'a self, peer: &'a str) -> BoxFuture<'a, io::Result<Box<dyn transport::Stream>>> {
        Box::pin(async move {
            let stream = transport::connect_patiently(|| connect(peer)).await?;
            Ok(Box::new(stream) as Box<dyn transport::Stream>)
        })
    }
}
