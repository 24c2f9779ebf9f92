//! Limits the memory of the responses, and of the streamed events, that clients have not read yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use quorate_api::problem::code;
use quorate_ports::ErrorResponse;
use quorate_storage::ram::Memory;
use tokio::sync::watch;

/// A response up to this size is not counted: the number of requests limits their memory.
const SMALL: usize = 4 << 10;
/// Responses up to this size have their own room, so that unread large ones do not stop batches of renewals.
const MEDIUM: usize = 64 << 10;
/// The fraction of the memory for the medium responses, and again for the large ones.
const RESPONSES_FRACTION: u64 = 8;
/// The fraction for the chunks of watches.
const CHUNKS_FRACTION: u64 = 16;

/// The responses of one port.
pub(super) struct Responses {
    medium: Room,
    large: Room,
    pub(super) chunks: Room,
}

/// A part of the memory for unsent bytes.
pub(super) struct Room {
    limit: usize,
    unsent: Arc<AtomicUsize>,
}

/// A body that counts until it is sent.
struct Counted {
    body: Vec<u8>,
    unsent: Arc<AtomicUsize>,
    _stream: Option<watch::Receiver<()>>,
}

/// The chunks of one stream that are not sent yet.
#[derive(Default)]
pub(super) struct Backlog(watch::Sender<()>);

impl Backlog {
    /// Waits until the connection has sent all of them.
    pub(super) async fn sent(&self) {
        self.0.closed().await;
    }
}

impl Room {
    fn new(memory: Memory, fraction: u64) -> Self {
        let limit = memory.limit().and_then(|bytes| usize::try_from(bytes / fraction).ok());
        Self { limit: limit.unwrap_or(usize::MAX), unsent: Arc::default() }
    }

    /// Whether the limit is reached.
    pub(super) fn is_full(&self) -> bool {
        self.unsent.load(Ordering::Relaxed) >= self.limit
    }

    /// Counts a body until it is dropped, also beyond the limit. A stream's chunk also joins its `backlog`.
    pub(super) fn count(&self, mut body: Vec<u8>, backlog: Option<&Backlog>) -> Bytes {
        body.shrink_to_fit();
        self.unsent.fetch_add(body.len(), Ordering::Relaxed);
        let _stream = backlog.map(|backlog| backlog.0.subscribe());
        Bytes::from_owner(Counted { body, unsent: Arc::clone(&self.unsent), _stream })
    }
}

impl Responses {
    pub(super) fn new(memory: Memory) -> Self {
        Self {
            medium: Room::new(memory, RESPONSES_FRACTION),
            large: Room::new(memory, RESPONSES_FRACTION),
            chunks: Room::new(memory, CHUNKS_FRACTION),
        }
    }

    fn room_for(&self, body: &[u8]) -> Option<&Room> {
        (body.len() > SMALL).then_some(if body.len() <= MEDIUM { &self.medium } else { &self.large })
    }

    /// Counts a body until it is dropped. The last one may exceed the limit, so that any can be sent.
    ///
    /// # Errors
    /// If the limit is reached. The caller must mark the error if it has applied a command.
    #[inline]
    pub(super) fn admit(&self, body: Vec<u8>) -> Result<Bytes, ErrorResponse> {
        if self.room_for(&body).is_some_and(Room::is_full) {
            let text =
                "this server holds too many large responses that its clients have not read; retry later";
            return Err(ErrorResponse::new(429, code::OVERLOADED, text).retry_after(200));
        }
        Ok(self.count(body))
    }

    /// Like [`Self::admit`], for a body that takes the place of an admitted one.
    #[inline]
    pub(super) fn count(&self, body: Vec<u8>) -> Bytes {
        match self.room_for(&body) {
            Some(room) => room.count(body, None),
            None => body.into(),
        }
    }
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.unsent.fetch_sub(self.body.len(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn responses_wait_until_earlier_ones_of_their_size_are_sent() {
        let responses = Responses::new(Memory::of(RESPONSES_FRACTION * MEDIUM as u64));
        let admit = |bytes| responses.admit(vec![0; bytes]);
        let large = admit(3 * MEDIUM).expect("one response always fits");
        assert!(admit(3 * MEDIUM).is_err());
        let medium = admit(MEDIUM).expect("it has its own room");
        assert!(admit(SMALL + 1).is_err() && admit(SMALL).is_ok());
        drop((large, medium));
        assert!(admit(3 * MEDIUM).is_ok() && admit(MEDIUM).is_ok());
    }

    #[test]
    fn a_stream_waits_only_for_its_own_chunks() {
        let chunks = Room::new(Memory::of(10), 1);
        let stalled = Backlog::default();
        let chunk = chunks.count(vec![0; 10], Some(&stalled));
        assert!(chunks.is_full());
        assert!(stalled.sent().now_or_never().is_none());
        assert!(Backlog::default().sent().now_or_never().is_some());
        drop(chunk);
        assert!(!chunks.is_full());
        assert!(stalled.sent().now_or_never().is_some());
    }
}
