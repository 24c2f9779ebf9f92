//! TCP sockets that follow their task to another runtime. Tokio's own get their events only from the
//! runtime that created them, which may be busy or blocked.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::thread::{self, ThreadId};

use quorate_standby as standby;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Handle, Id};

thread_local! {
    static THREAD: ThreadId = thread::current().id();
}

/// A connection that registers with the runtime that reads or writes it.
#[derive(Debug)]
pub struct Socket {
    /// `None` if a runtime could not register it. Then reads and writes fail.
    stream: Option<TcpStream>,
    /// Where it was last used. The thread is cheaper to look up than the runtime.
    thread: Option<ThreadId>,
    runtime: Option<Id>,
}

impl Socket {
    /// Wraps a stream of any runtime.
    pub fn new(stream: TcpStream) -> Self {
        Self { stream: Some(stream), thread: None, runtime: None }
    }

    /// Returns the stream, unless a move has closed it.
    pub fn into_tcp(self) -> Option<TcpStream> {
        self.stream
    }

    /// Returns the stream, registered with the current runtime.
    ///
    /// # Errors
    /// If the registration fails. That closes the connection.
    pub fn tcp(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        let thread = THREAD.with(|id| *id);
        if self.thread.replace(thread) != Some(thread)
            && let runtime = Handle::current().id()
            && self.runtime.replace(runtime) != Some(runtime)
            && let Some(stream) = self.stream.take()
        {
            self.stream = Some(TcpStream::from_std(stream.into_std()?)?);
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
        self.tcp()?.poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.tcp()?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.tcp()?.poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tcp()?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tcp()?.poll_shutdown(context)
    }
}

/// Like [`TcpListener::accept`]. On the [`standby`] thread, it waits on a duplicate of the listener.
///
/// # Errors
/// Those of the system, usually for a lack of file descriptors.
pub async fn accept(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    let mut duplicate = None;
    poll_fn(|context| {
        if !standby::is_here() {
            duplicate = None;
        } else if duplicate.is_none() {
            duplicate = Some(TcpListener::from_std(listener.as_fd().try_clone_to_owned()?.into())?);
        }
        duplicate.as_ref().unwrap_or(listener).poll_accept(context)
    })
    .await
}
