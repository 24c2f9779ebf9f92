//! The stream of a connection, with or without TLS.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use quorate_cluster::transport;
use quorate_cluster::transport::socket::Socket;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use crate::stalls::{Stall, StallDetector};

/// Up to this many bytes, a copy costs less than a vectored write.
const SHORT_WRITE: usize = 512;

/// The stream of a connection. It records whether a write waits for the client.
pub enum Stream {
    /// Without TLS.
    Plain(StallDetector<Socket>),
    /// Boxed, so that it takes no memory in plain connections.
    Secured(Box<TlsStream<StallDetector<Socket>>>),
    /// On a simulated network.
    Simulated(StallDetector<Box<dyn transport::Stream>>),
}

impl Stream {
    /// Wraps a connection without TLS.
    pub fn plain(stream: TcpStream, stall: Arc<Stall>) -> Self {
        Self::Plain(StallDetector { stream: Socket::new(stream), stall })
    }

    /// Reads what has already arrived. Returns the number of bytes, 0 if there are none.
    pub fn read_arrived(&mut self, buffer: &mut Vec<u8>) -> usize {
        let read = match self {
            Self::Plain(socket) => socket.stream.tcp().and_then(|tcp| tcp.try_read_buf(buffer)).ok(),
            other => other.read_buf(buffer).now_or_never().and_then(Result::ok),
        };
        read.unwrap_or(0)
    }

    /// Whether the client's close or reset has reached the kernel, even behind unread input.
    pub(crate) fn has_received_close(&mut self) -> bool {
        let socket = match self {
            Self::Plain(plain) => &mut plain.stream,
            Self::Secured(secured) => &mut secured.get_mut().0.stream,
            Self::Simulated(_) => return false,
        };
        let Ok(tcp) = socket.tcp() else { return true };
        let mut sources = [PollFd::new(&*tcp, PollFlags::RDHUP)];
        poll(&mut sources, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }
}

/// Calls a method of the stream inside a [`Stream`].
macro_rules! of_stream {
    ($stream:expr, $method:ident($($argument:expr),*)) => {
        match $stream.get_mut() {
            Stream::Plain(plain) => Pin::new(plain).$method($($argument),*),
            Stream::Secured(secured) => Pin::new(&mut **secured).$method($($argument),*),
            Stream::Simulated(simulated) => Pin::new(simulated).$method($($argument),*),
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        of_stream!(self, poll_read(context, buffer))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        of_stream!(self, poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [head, body] = parts
            && head.len() + body.len() <= SHORT_WRITE
        {
            let mut buffer = [0; SHORT_WRITE];
            let joined = &mut buffer[..head.len() + body.len()];
            joined[..head.len()].copy_from_slice(head);
            joined[head.len()..].copy_from_slice(body);
            return self.poll_write(context, joined);
        }
        of_stream!(self, poll_write_vectored(context, parts))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        of_stream!(self, poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        of_stream!(self, poll_shutdown(context))
    }
}
