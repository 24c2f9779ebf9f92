//! Reads the bodies of requests, with limits on their size, their time and the memory of all bodies
//! together.

use std::borrow::Cow;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, HttpBody as _};
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt as _;
use futures_util::future::poll_immediate;
use quorate_api::problem::code;
use quorate_ports::{ErrorResponse, input};
use quorate_storage::ram::Memory;
use quorate_storage::task::Blocking;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// Maximum number of bytes in a body. This is enough for a register's text (at most 256 KiB), and
/// for a batch (at most 4,096 commands).
const MAX_BODY: usize = 8 << 20;
/// The time limit from the end of a request's head to the end of its body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
const TIMEOUT_STEPS: u32 = 50;
/// Maximum number of bytes in all bodies that are being read or parsed, without [`SMALL`] ones. It is less
/// on a small machine.
const MAX_BODIES: usize = 192 << 20;
/// A body up to this size is not counted: the number of connections limits the memory of small
/// bodies.
const SMALL: usize = 16 << 10;

/// Reads bodies within the common memory limit.
pub(super) struct Bodies {
    room: Arc<Semaphore>,
    blocking: Blocking,
}

/// A body that keeps its room until it is dropped.
struct Counted {
    bytes: Bytes,
    _room: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Bodies {
    pub(super) fn new(blocking: Blocking, memory: Memory) -> Self {
        Self { room: Arc::new(Semaphore::new(memory.scale(MAX_BODIES))), blocking }
    }

    /// Returns the body in UTF-8, without a byte order mark.
    pub(super) async fn read(&self, body: Body) -> Result<Bytes, ErrorResponse> {
        in_utf8(self.read_raw(body).await?, self.blocking).await
    }

    /// Returns the bytes of the body as they are.
    pub(super) async fn read_raw(&self, body: Body) -> Result<Bytes, ErrorResponse> {
        let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
        let mut stream = body.into_data_stream();
        let collected = {
            let mut collecting = pin!(self.collect(&mut stream, announced));
            // Most bodies arrive with their head, and need no timer.
            match poll_immediate(&mut collecting).await {
                collected @ Some(_) => collected,
                None => Box::pin(in_time(collecting)).await,
            }
        };
        collected.unwrap_or_else(|| {
            let text = format!(
                "the body did not arrive within {BODY_TIMEOUT:?}; send it faster, or send less at once"
            );
            Err(ErrorResponse::new(408, code::BAD_REQUEST, text))
        })
    }

    /// Reads the whole body. One of unknown length takes its room as it arrives.
    async fn collect(&self, stream: &mut BodyDataStream, announced: usize) -> Result<Bytes, ErrorResponse> {
        let mut room = self.grow(None, announced)?;
        let mut bytes = Bytes::new();
        while let Some(chunk) = stream.next().await {
            let chunk =
                chunk.map_err(|e| ErrorResponse::bad_request(format!("the body cannot be read: {e}")))?;
            room = self.grow(room, bytes.len() + chunk.len())?;
            // Most bodies are one chunk, which needs no copy. The conversions keep the buffer.
            bytes = if bytes.is_empty() {
                chunk
            } else {
                let mut whole = BytesMut::from(bytes);
                whole.reserve(announced.saturating_sub(whole.len()));
                whole.extend_from_slice(&chunk);
                whole.freeze()
            };
        }
        Ok(match room {
            Some(_room) => Bytes::from_owner(Counted { bytes, _room }),
            None => bytes,
        })
    }

    /// Extends the `room` of a body to this many bytes.
    fn grow(
        &self,
        room: Option<OwnedSemaphorePermit>,
        bytes: usize,
    ) -> Result<Option<OwnedSemaphorePermit>, ErrorResponse> {
        let held = room.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        if bytes <= held.max(SMALL) {
            return Ok(room);
        }
        if bytes > MAX_BODY {
            return Err(too_large());
        }
        let Ok(mut more) = Arc::clone(&self.room).try_acquire_many_owned((bytes - held) as u32) else {
            let text = "this server is already reading too many large bodies; retry later";
            return Err(ErrorResponse::new(429, code::OVERLOADED, text).retry_after(200));
        };
        if let Some(room) = room {
            more.merge(room);
        }
        Ok(Some(more))
    }
}

/// [`input::in_utf8`]. A long conversion on the node's own thread would delay other requests.
async fn in_utf8(body: Bytes, blocking: Blocking) -> Result<Bytes, ErrorResponse> {
    if input::is_plain(&body) {
        return Ok(body);
    }
    let converted = blocking.compute(move || input::in_utf8(&body).map(Cow::into_owned)).await;
    converted.map_err(|error| ErrorResponse::new(500, code::FAILED, error.to_string()))?.map(Bytes::from)
}

/// Runs `work` for at most [`BODY_TIMEOUT`]. That passes in steps, and a stall of this server takes only
/// one of them, because the client could not send meanwhile.
async fn in_time<T>(work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    for _ in 0..TIMEOUT_STEPS {
        if let Ok(result) = timeout(BODY_TIMEOUT / TIMEOUT_STEPS, &mut work).await {
            return Some(result);
        }
    }
    None
}

fn too_large() -> ErrorResponse {
    ErrorResponse::new(
        413,
        code::TOO_LARGE,
        format!("a body may have at most {MAX_BODY} bytes; send less at once"),
    )
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use tokio::time::{Instant, advance};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stall_of_the_server_does_not_count_against_a_body() {
        let (send, body) = oneshot::channel();
        let mut reading = pin!(in_time(body));
        assert!(poll_immediate(&mut reading).await.is_none());
        advance(2 * BODY_TIMEOUT).await;
        assert!(poll_immediate(&mut reading).await.is_none());
        send.send(7).unwrap();
        assert_eq!(reading.await, Some(Ok(7)));

        let begun = Instant::now();
        assert_eq!(in_time(std::future::pending::<()>()).await, None);
        assert_eq!(begun.elapsed().as_secs(), BODY_TIMEOUT.as_secs());
    }
}
