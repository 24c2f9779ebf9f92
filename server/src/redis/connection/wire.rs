//! The bytes of a connection: reads input within the port's limits, and collects and sends replies.

use std::io;
use std::pin::Pin;
use std::time::Duration;

use bytes::BufMut as _;
use quorate_machine::secrets;
use quorate_ports::pipelined::Pipelined;
use quorate_ports::stream::Stream;
use quorate_redis::{Protocol, Reply};
use tokio::io::AsyncReadExt as _;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout_at};

use crate::pipeline::unless_hung_up;
use crate::redis::errors::NO_ROOM;
use crate::redis::reply_room::Held;
use crate::redis::request::RequestReader;
use crate::redis::shared::Shared;
use crate::redis::stats::Tally;

/// The smallest free space in the buffer for input, in bytes.
const ROOM: usize = 4 << 10;
/// The size up to which a connection needs no permission for its buffer, in bytes. Most pipelines
/// fit.
pub(super) const SMALL: usize = 64 << 10;
/// How long a larger request may take to arrive.
const LARGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Replies are sent as soon as they have this many bytes, even if more follow.
const MAX_UNSENT: usize = 1 << 20;
/// A reply of up to this many bytes is never dropped.
const SHORT_REPLY: usize = 4 << 10;

pub(super) struct Wire<'a> {
    pub(super) stream: Pipelined,
    /// The protocol of the replies that are written now.
    pub(super) protocol: Protocol,
    pub(super) tally: Tally,
    /// The encoded replies.
    out: Vec<u8>,
    /// The room for them.
    held: Held<'a>,
    spare: Held<'a>,
    port: &'a Shared,
    /// The capacity that an empty buffer may keep, in bytes. It is less on a small machine.
    kept: usize,
    /// The permit for the current request, and until when the request must have arrived.
    large: Option<(SemaphorePermit<'a>, Instant)>,
    /// The further permit that a bulk request needs.
    bulk: Option<SemaphorePermit<'a>>,
}

impl<'a> Wire<'a> {
    pub(super) fn new(stream: Pipelined, port: &'a Shared) -> Self {
        let (protocol, tally, out, held, spare) = Default::default();
        let kept = port.pipeline.node().state().memory().scale(2 * SMALL);
        Self { stream, protocol, tally, out, held, spare, port, kept, large: None, bulk: None }
    }

    /// Waits for more input. Returns false at its end. No input is lost if this is cancelled.
    pub(super) async fn read_more(&mut self, requests: &mut RequestReader) -> io::Result<bool> {
        requests.reclaim();
        let (expected, is_bulk, input) = (requests.expected(), requests.is_bulk(), requests.input());
        let kept = if input.is_empty() { self.kept } else { 2 * SMALL };
        if self.large.is_none() && input.capacity() > kept {
            input.shrink_to_fit();
        }
        if expected <= SMALL {
            self.large = None;
        } else if self.large.is_none() {
            // An error means that the semaphore is closed, which never happens.
            let permit = self.port.large.acquire().await.map_err(io::Error::other)?;
            self.large = Some((permit, Instant::now() + LARGE_TIMEOUT));
        }
        if !is_bulk {
            self.bulk = None;
        } else if let (None, Some((_, deadline))) = (&self.bulk, &self.large) {
            let permit = timeout_at(*deadline, self.port.bulk.acquire()).await;
            self.bulk = Some(permit.map_err(|_| io::ErrorKind::TimedOut)?.map_err(io::Error::other)?);
        }
        let (before, lacking) = (input.len(), expected.saturating_sub(input.len()));
        if input.capacity() - before < ROOM {
            // Growing by a constant would copy a request with many words too often.
            input.reserve_exact(lacking + before.clamp(ROOM, SMALL).max(before / 4));
        }
        // The next request must not fill that room before it has a permit of its own.
        let mut room = (&mut *input).limit(lacking + 2 * SMALL);
        let reading = self.stream.read_buf(&mut room);
        let read = match &self.large {
            None => reading.await?,
            Some((_, deadline)) => {
                timeout_at(*deadline, reading).await.map_err(|_| io::ErrorKind::TimedOut)??
            }
        };
        // Take the rest of a long pipeline, too.
        while input.len() == input.capacity() && input.len() < SMALL {
            input.reserve(input.len());
            if self.stream.read_arrived(input) == 0 {
                break;
            }
        }
        self.tally.input_bytes += input.len() - before;
        Ok(read > 0)
    }

    /// Waits for a request that writes. Fails if the client gives up on it during an overload.
    pub(super) async fn await_write<F: Future>(&mut self, write: Pin<&mut F>) -> io::Result<F::Output> {
        unless_hung_up(&mut self.stream, write).await
    }

    /// Notes that a request is answered. A large one that follows waits for its turn, and has a time limit
    /// of its own.
    pub(super) fn end_request(&mut self) {
        (self.large, self.bulk) = (None, None);
    }

    /// Adds a reply to those that the next [`Self::send`] writes. Without room, a long one becomes an error.
    pub(super) fn reply(&mut self, reply: &Reply) {
        self.tally.errors += usize::from(matches!(reply, Reply::Error(_)));
        let start = self.out.len();
        reply.write(self.protocol, secrets::redact, &mut self.out);
        if self.out.len() - start > SHORT_REPLY && !self.has_room() {
            self.out = self.out[..start].to_vec();
            self.reply(&Reply::Error(NO_ROOM.to_owned()));
        }
    }

    /// Takes room for the collected replies, if that needs no wait.
    fn has_room(&mut self) -> bool {
        self.try_make_room(0) || self.port.spare_replies.try_extend(&mut self.spare, self.out.len())
    }

    /// Takes room for a further reply of about this many bytes, if that needs no wait.
    pub(super) fn try_make_room(&mut self, bytes: usize) -> bool {
        self.port.replies.try_extend(&mut self.held, self.out.len() + bytes)
    }

    /// Sends the collected replies, and then waits for room for the next one.
    pub(super) async fn make_room(&mut self, bytes: usize) -> io::Result<()> {
        self.send().await?;
        self.held = self.port.replies.take(bytes).await?;
        Ok(())
    }

    /// Whether the replies should be sent before more are added.
    pub(super) fn is_full(&mut self) -> bool {
        self.out.len() >= MAX_UNSENT || !self.try_make_room(0)
    }

    /// Writes the collected replies.
    pub(super) async fn send(&mut self) -> io::Result<()> {
        self.stream.send(&self.out).await?;
        self.tally.output_bytes += self.out.len();
        self.out.clear();
        if self.out.capacity() > self.kept {
            // A buffer that shrinks in place leaves a hole, which is too small for another connection's reply.
            self.out = Vec::new();
        }
        self.held = Held::default();
        self.spare = Held::default();
        Ok(())
    }

    /// Returns the stream, and the replies that were not sent.
    pub(super) fn into_parts(self) -> (Stream, Vec<u8>) {
        (self.stream.into_stream(), self.out)
    }
}
