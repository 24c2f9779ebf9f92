//! The stream of a client that may send many requests before it reads the first reply.
//!
//! If the server only wrote while such a client only writes, both would wait for ever once the
//! sockets' buffers are full. So the server reads on while a write waits, into a backlog. It keeps
//! requests and not replies, because a short request can have a long reply.
//!
//! A full backlog slows the client down. If the client still reads nothing, the server discards the
//! backlog and all further input. So the client can finish its write, and then reads the replies to
//! the requests that were carried out, and an error.

use std::collections::VecDeque;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use futures_util::FutureExt as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};

use crate::shares::{Claimant, Permit, Quota};
use crate::stalls::Stall;
use crate::stream::Stream;

/// The unit in which backlogs grow, in bytes.
const BLOCK: usize = 64 << 10;
/// Maximum number of blocks in the backlogs of a port: 256 MiB. A small machine allows fewer.
pub const BLOCKS_OF_PORT: usize = 4_096;
/// Maximum number of blocks in the backlog of a connection: 128 MiB.
const BLOCKS: usize = BLOCKS_OF_PORT / 2;
/// How long a write may wait while the backlog is full.
const PATIENCE: Duration = Duration::from_secs(5);

/// The input has ended early, because the server had to discard some.
#[derive(Debug, thiserror::Error)]
#[error(
    "the pipeline is too long: the server has no more room for requests whose replies you do not read (at \
     most {} MiB). All requests without a reply were not carried out. Read replies while you send, or send \
     less at once",
    (BLOCKS * BLOCK) >> 20
)]
struct Overflow;

/// The kind of the error with which reads fail after input was discarded. Its text is for the client.
pub const OVERFLOW: io::ErrorKind = io::ErrorKind::QuotaExceeded;

/// A stream that reads while it writes. Its reads return the backlog first.
pub struct Pipelined {
    stream: Stream,
    backlog: Backlog,
}

struct Backlog {
    /// The oldest comes first. Only the last one can be empty.
    blocks: VecDeque<(BytesMut, Permit)>,
    /// The blocks of the whole port.
    quota: Arc<Quota>,
    /// Who the blocks count against. Strangers get none.
    claimant: Option<Claimant>,
    stall: Arc<Stall>,
    has_overflowed: bool,
}

impl Pipelined {
    /// `stall` is that of `stream`.
    pub fn new(stream: Stream, stall: Arc<Stall>, quota: Arc<Quota>, claimant: Option<Claimant>) -> Self {
        let backlog = Backlog { blocks: VecDeque::new(), quota, claimant, stall, has_overflowed: false };
        Self { stream, backlog }
    }

    /// From now on, the backlog counts against `claimant`.
    pub fn count_against(&mut self, claimant: Option<Claimant>) {
        self.backlog.claimant = claimant;
    }

    /// Writes and flushes all `bytes`.
    pub async fn send(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        if let Some(written) = write(&mut self.stream, &mut bytes).now_or_never() {
            return written;
        }
        let (reader, writer) = tokio::io::split(&mut self.stream);
        let reading = async {
            // After the end of the input or an error, only the write remains. It gets the error too.
            let _ = self.backlog.fill(reader).await;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            written = write(writer, &mut bytes) => written,
            never = reading => never,
        }
    }

    /// Reads what has already arrived. Returns the number of bytes, 0 if there are none.
    pub fn read_arrived(&mut self, buffer: &mut Vec<u8>) -> usize {
        if self.backlog.blocks.is_empty() && !self.backlog.has_overflowed {
            return self.stream.read_arrived(buffer);
        }
        self.read_buf(buffer).now_or_never().and_then(Result::ok).unwrap_or(0)
    }

    /// Is ready once the client has ended its input, although some of that may be unread.
    ///
    /// A close waits in the client's kernel until the input before it is sent, so this reads into the backlog.
    /// It leaves half of the quota to requests that would fail without it. Beyond that, it wakes no task.
    pub fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.stream.has_received_close() {
            return Poll::Ready(());
        }
        while self.backlog.claimant.is_some_and(|claimant| self.backlog.quota.is_half_free(claimant)) {
            let Some(block) = self.backlog.room() else { break };
            let read = pin!(self.stream.read_buf(block)).poll(context);
            // Most clients send nothing while they wait, and need no block.
            self.backlog.blocks.pop_back_if(|(block, _)| block.is_empty());
            match read {
                Poll::Ready(Ok(1..)) => {}
                Poll::Ready(_) => return Poll::Ready(()),
                Poll::Pending => break,
            }
        }
        Poll::Pending
    }

    /// Returns the connection, and discards the backlog.
    pub fn into_stream(self) -> Stream {
        self.stream
    }
}

/// If this is cancelled, `bytes` is what remains to be written.
async fn write(mut stream: impl AsyncWrite + Unpin, bytes: &mut &[u8]) -> io::Result<()> {
    stream.write_all_buf(bytes).await?;
    // TLS buffers data until the flush.
    stream.flush().await
}

impl Backlog {
    /// Reads until the input ends. No input is lost if this is cancelled.
    async fn fill(&mut self, mut input: impl AsyncRead + Unpin) -> io::Result<()> {
        while !self.has_overflowed {
            let Some(block) = self.room() else {
                tokio::time::sleep(PATIENCE).await;
                (self.blocks, self.has_overflowed) = (VecDeque::new(), true);
                break;
            };
            if input.read_buf(block).await? == 0 {
                return Ok(());
            }
            // A client that sends is not stalled.
            self.stall.note(false);
        }
        tokio::io::copy(&mut input, &mut tokio::io::sink()).await.map(drop)
    }

    /// Returns a block with free space, unless the backlog is full.
    fn room(&mut self) -> Option<&mut BytesMut> {
        if self.blocks.back().is_none_or(|(block, _)| block.len() == block.capacity()) {
            let claimant = self.claimant.filter(|_| self.blocks.len() < BLOCKS)?;
            let permit = self.quota.take(claimant).ok()?;
            self.blocks.push_back((BytesMut::with_capacity(BLOCK), permit));
        }
        self.blocks.back_mut().map(|(block, _)| block)
    }
}

impl AsyncRead for Pipelined {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.backlog.has_overflowed {
            return Poll::Ready(Err(io::Error::new(OVERFLOW, Overflow)));
        }
        if let Some((block, _)) = self.backlog.blocks.front_mut() {
            let length = block.len().min(buffer.remaining());
            buffer.put_slice(&block[..length]);
            block.advance(length);
            if block.is_empty() {
                self.backlog.blocks.pop_front();
            }
            if length > 0 {
                return Poll::Ready(Ok(()));
            }
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

/// The byte order mark in UTF-8. Some editors begin a file with it, and `nc` passes it on.
pub const MARK: &[u8] = "\u{feff}".as_bytes();

/// Whether a line begins like text in UTF-16: with its byte order mark, or with two characters of ASCII.
pub fn is_utf16(line: &[u8]) -> bool {
    matches!(
        line,
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [1..0x80, 0, 1..0x80, 0, ..] | [0, 1..0x80, 0, 1..0x80, ..]
    )
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::close::hang_up_stream;

    /// More than the buffers of two sockets hold.
    const LONG: usize = 48 << 20;

    async fn connect(blocks: usize) -> (TcpStream, Pipelined) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stall, quota) = (Arc::<Stall>::default(), Quota::new(blocks));
        let stream = Stream::plain(listener.accept().await.unwrap().0, Arc::clone(&stall));
        (client, Pipelined::new(stream, stall, quota, Some(Claimant::default())))
    }

    /// Sends `LONG` bytes to a server that returns them, and reads only afterwards. Returns how many
    /// did not come back, and how the server's input ended.
    async fn echo(blocks: usize) -> (usize, io::Result<usize>) {
        let (mut client, mut server) = connect(blocks).await;
        let serving = async move {
            let mut buffer = vec![0; 50_000];
            loop {
                match server.read(&mut buffer).await {
                    Ok(length @ 1..) => server.send(&buffer[..length]).await.unwrap(),
                    ended => {
                        hang_up_stream(server.into_stream(), Vec::new());
                        return ended;
                    }
                }
            }
        };
        let sending = async {
            let sent = Vec::from_iter(0..=250).repeat(LONG / 251);
            client.write_all(&sent).await.unwrap();
            client.shutdown().await.unwrap();
            let mut received = Vec::new();
            client.read_to_end(&mut received).await.unwrap();
            assert!(sent.starts_with(&received), "the order has changed");
            sent.len() - received.len()
        };
        tokio::join!(sending, serving)
    }

    #[tokio::test]
    async fn a_client_may_send_everything_before_it_reads() {
        assert!(matches!(echo(BLOCKS_OF_PORT).await, (0, Ok(0))));
    }

    #[tokio::test]
    async fn a_close_is_found_behind_full_sockets_or_without_a_backlog_and_no_input_is_lost() {
        for (blocks, repeats) in [(BLOCKS_OF_PORT, LONG / 251), (0, 1)] {
            let (mut client, mut server) = connect(blocks).await;
            assert!(poll_fn(|context| server.poll_end(context)).now_or_never().is_none());
            assert!(server.backlog.blocks.is_empty());
            let sent = Vec::from_iter(0..=250_u8).repeat(repeats);
            let sending = async {
                client.write_all(&sent).await.unwrap();
                client.shutdown().await.unwrap();
            };
            let watching = poll_fn(|context| {
                context.waker().wake_by_ref();
                server.poll_end(context)
            });
            let both = async { tokio::join!(sending, watching) };
            tokio::time::timeout(Duration::from_secs(60), both).await.unwrap();
            let mut received = Vec::new();
            server.read_to_end(&mut received).await.unwrap();
            assert!(received == sent, "the input has changed");
        }
    }

    #[tokio::test]
    async fn input_beyond_the_limit_is_discarded_with_an_error() {
        let (missing, ended) = echo(4).await;
        assert!(missing > 0);
        assert_eq!(ended.unwrap_err().kind(), OVERFLOW);
    }
}
