//! The stream of a connection, with or without TLS.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use quorate_cluster::transport;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use crate::stalls::{Stall, StallDetector};
use crate::threads;

/// The stream of a connection. It records whether a write waits for the client.
pub enum Stream {
    /// Without TLS.
    Plain(Socket),
    /// Boxed, so that it takes no memory in plain connections.
    Secured(Box<TlsStream<Socket>>),
    /// On a simulated network.
    Simulated(StallDetector<Box<dyn transport::Stream>>),
}

impl Stream {
    /// Wraps a connection without TLS.
    pub fn plain(stream: TcpStream, stall: Arc<Stall>) -> Self {
        Self::Plain(Socket::new(stream, stall))
    }

    /// Reads what has already arrived. Returns the number of bytes, 0 if there are none.
    pub fn read_arrived(&mut self, buffer: &mut Vec<u8>) -> usize {
        let read = match self {
            Self::Plain(socket) => socket.stream.as_ref().and_then(|tcp| tcp.try_read_buf(buffer).ok()),
            other => other.read_buf(buffer).now_or_never().and_then(Result::ok),
        };
        read.unwrap_or(0)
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

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        of_stream!(self, poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        of_stream!(self, poll_shutdown(context))
    }
}

/// A socket that follows its connection to another runtime ([`threads`]). Otherwise the runtime that
/// accepted it would still receive all its events.
pub struct Socket {
    /// `None` if a runtime could not register it. Then reads and writes fail.
    stream: Option<TcpStream>,
    is_away: bool,
    stall: Arc<Stall>,
}

impl Socket {
    pub(crate) fn new(stream: TcpStream, stall: Arc<Stall>) -> Self {
        Self { stream: Some(stream), is_away: false, stall }
    }

    pub(crate) fn into_tcp(self) -> Option<TcpStream> {
        self.stream
    }

    fn stream(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        if self.is_away != threads::is_away()
            && let Some(stream) = self.stream.take()
        {
            self.stream = Some(TcpStream::from_std(stream.into_std()?)?);
            self.is_away = !self.is_away;
        }
        self.stream.as_mut().map(Pin::new).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream()?.poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = self.stream()?.poll_write(context, bytes);
        self.stall.note(written.is_pending());
        written
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = self.stream()?.poll_write_vectored(context, parts);
        self.stall.note(written.is_pending());
        written
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream()?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream()?.poll_shutdown(context)
    }
}
