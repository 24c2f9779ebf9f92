//! Reads requests and writes replies within time limits, so that a slow or silent peer cannot keep a
//! connection. Cancelling a read or a write loses no data, and does not restart its limit.

use std::io;
use std::pin::Pin;
use std::time::Duration;

use quorate_storage::raft_types::NodeId;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, Sleep, sleep, timeout_at};

use crate::transport::frame::{Frame, FrameReader, FrameWriter};
use crate::transport::slots::ConnectionSlot;

/// Time limit for receiving a frame or sending a reply, in addition to the time for its length
/// ([`BYTES_PER_SECOND`]). A new connection must also start its first frame within this time.
pub(super) const FRAME_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum speed of a usable connection. It gives a full append of 4 MiB about a minute.
const BYTES_PER_SECOND: usize = 64 << 10;
/// The server closes a member's connection after this long without a frame. The member connects
/// again when it needs to.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the time limit for transferring `bytes` bytes.
fn time_for(bytes: usize) -> Duration {
    FRAME_TIMEOUT + Duration::from_secs((bytes / BYTES_PER_SECOND) as u64)
}

pub(super) struct RequestReader<'a, S> {
    frames: &'a mut FrameReader<S>,
    slot: &'a ConnectionSlot,
    awaited: Awaited,
    /// Postponing a timer costs less than creating one for each frame.
    timer: Pin<Box<Sleep>>,
}

/// What is known about the next frame.
#[derive(Default)]
struct Awaited {
    since: Option<Instant>,
    /// When its first bytes arrived.
    begun: Option<Instant>,
    is_large: bool,
}

impl<'a, S: AsyncRead + Unpin> RequestReader<'a, S> {
    pub(super) fn new(frames: &'a mut FrameReader<S>, slot: &'a ConnectionSlot) -> Self {
        Self { frames, slot, awaited: Awaited::default(), timer: Box::pin(sleep(FRAME_TIMEOUT)) }
    }

    /// Returns the next frame, or `None` when the connection has ended or was quiet for too long. A
    /// member's connection may be quiet for longer, and only members may send large frames.
    pub(super) async fn next(
        &mut self,
        may_send_large: impl Fn(NodeId) -> bool,
    ) -> io::Result<Option<Frame>> {
        let Self { frames, slot, awaited, timer } = self;
        loop {
            if let Some(frame) = frames.take()? {
                if std::mem::take(awaited).is_large {
                    slot.received();
                }
                return Ok(Some(frame));
            }
            if let Some((from, bytes)) = frames.large() {
                if !awaited.is_large && !may_send_large(from) {
                    let text = format!("node {from} is not a known member, but sends a large request");
                    return Err(io::Error::new(io::ErrorKind::InvalidData, text));
                }
                awaited.is_large = true;
                slot.receives(from, bytes);
            }
            let patience = if slot.is_member() { IDLE_TIMEOUT } else { FRAME_TIMEOUT };
            let until = match frames.arriving() {
                Some(length) => *awaited.begun.get_or_insert_with(Instant::now) + time_for(length),
                None => *awaited.since.get_or_insert_with(Instant::now) + patience,
            };
            if timer.deadline() != until {
                timer.as_mut().reset(until);
            }
            tokio::select! {
                biased;
                more = frames.fill() => if !more? {
                    return Ok(None);
                },
                () = &mut *timer => return match awaited.begun {
                    Some(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "a frame did not arrive in time")),
                    None => Ok(None),
                },
            }
        }
    }
}

pub(super) struct ReplyWriter<S> {
    pub(super) frames: FrameWriter<S>,
    /// When the current flush began.
    begun: Option<Instant>,
}

impl<S: AsyncWrite + Unpin> ReplyWriter<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { frames: FrameWriter::new(stream), begun: None }
    }

    /// Writes all queued replies.
    pub(super) async fn flush(&mut self) -> io::Result<()> {
        let until = *self.begun.get_or_insert_with(Instant::now) + time_for(self.frames.len());
        let written = timeout_at(until, self.frames.flush()).await;
        self.begun = None;
        written.map_err(|_| {
            io::Error::new(io::ErrorKind::TimedOut, "the peer did not read its replies in time")
        })?
    }
}
