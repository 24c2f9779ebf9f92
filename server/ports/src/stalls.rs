//! Detects clients that do not read what is sent to them.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// For how many ticks a write has been waiting for the client; 0 if no write is waiting.
#[derive(Default)]
pub struct Stall(AtomicU64);

impl Stall {
    /// Records whether a write waits for the client.
    pub(crate) fn note(&self, waits: bool) {
        if waits != (self.0.load(Ordering::Relaxed) > 0) {
            self.0.store(u64::from(waits), Ordering::Relaxed);
        }
    }

    /// Counts a tick. Returns whether the client has read nothing for more than `most` ticks.
    pub fn tick(&self, most: u64) -> bool {
        let ticks = self.0.load(Ordering::Relaxed);
        if ticks > 0 {
            // This fails if the client has just read something. Then the count must not increase.
            let _ = self.0.compare_exchange(ticks, ticks + 1, Ordering::Relaxed, Ordering::Relaxed);
        }
        ticks > most
    }
}

/// The responses of an HTTP/2 connection that wait until the client accepts more of them. A client
/// can read the connection, and still accept nothing.
#[derive(Default)]
pub struct Unsent {
    responses: AtomicUsize,
    stall: Stall,
}

impl Unsent {
    /// Records that a response begins or ends to wait.
    pub fn note(&self, waits: bool) {
        if waits {
            self.responses.fetch_add(1, Ordering::Relaxed);
            self.stall.note(true);
        } else {
            let others = self.responses.fetch_sub(1, Ordering::Relaxed) > 1;
            // The client has accepted something, so the count begins again.
            self.stall.0.store(u64::from(others), Ordering::Relaxed);
        }
    }

    /// Like [`Stall::tick`].
    pub fn tick(&self, most: u64) -> bool {
        self.stall.tick(most)
    }
}

/// The stream of a connection. It records in `stall` whether a write waits for the client.
pub struct StallDetector<S> {
    /// The connection.
    pub stream: S,
    /// Shared with the task that closes stalled connections.
    pub stall: Arc<Stall>,
}

impl<S: AsyncRead + Unpin> AsyncRead for StallDetector<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for StallDetector<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.stall.note(written.is_pending());
        written
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.stall.note(written.is_pending());
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn a_client_is_stalled_if_it_reads_nothing_for_too_long() {
        let (near, mut far) = tokio::io::duplex(4);
        let stall = Arc::new(Stall::default());
        let mut noted = StallDetector { stream: near, stall: Arc::clone(&stall) };
        noted.write_all(b"1234").await.unwrap();
        assert!((0..9).all(|_| !stall.tick(3)), "no write is waiting");
        let writing = tokio::spawn(async move { noted.write_all(b"5678").await });
        while stall.0.load(Ordering::Relaxed) == 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!([0; 4].map(|_| stall.tick(3)), [false, false, false, true]);
        let mut taken = [0; 8];
        far.read_exact(&mut taken).await.unwrap();
        writing.await.unwrap().unwrap();
        assert!((0..9).all(|_| !stall.tick(3)), "the client has read everything");
    }

    #[test]
    fn a_client_is_stalled_if_it_accepts_nothing_of_any_response() {
        let unsent = Unsent::default();
        assert!((0..9).all(|_| !unsent.tick(3)), "no response is waiting");
        unsent.note(true);
        unsent.note(true);
        assert_eq!([0; 3].map(|_| unsent.tick(3)), [false; 3]);
        unsent.note(false);
        assert_eq!([0; 4].map(|_| unsent.tick(3)), [false, false, false, true]);
        unsent.note(false);
        assert!((0..9).all(|_| !unsent.tick(3)), "the client has accepted everything");
    }
}
