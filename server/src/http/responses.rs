//! Limits the memory of the large responses, and of the streamed events, that clients have not read yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use quorate_api::problem::code;
use quorate_ports::ErrorResponse;
use quorate_storage::ram::Memory;
use tokio::sync::watch;

/// A response up to this size is not counted, because a socket takes it at once.
const SMALL: usize = 64 << 10;
/// All others may take this fraction of the memory.
pub(super) const RESPONSES_FRACTION: u64 = 8;
/// The fraction for the chunks of watches. They have their own, so that they cause no 429.
pub(super) const CHUNKS_FRACTION: u64 = 16;

/// The responses or the chunks of one port.
pub(super) struct Responses {
    limit: usize,
    unsent: Arc<AtomicUsize>,
}

/// A response that counts until it is sent.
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

impl Responses {
    /// They may take this `fraction` of the memory.
    pub(super) fn new(memory: Memory, fraction: u64) -> Self {
        let limit = memory.limit().and_then(|bytes| usize::try_from(bytes / fraction).ok());
        Self { limit: limit.unwrap_or(usize::MAX), unsent: Arc::default() }
    }

    /// Whether the limit is reached.
    pub(super) fn is_full(&self) -> bool {
        self.unsent.load(Ordering::Relaxed) >= self.limit
    }

    /// Counts a stream's chunk until it is dropped, also beyond the limit.
    pub(super) fn count(&self, mut body: Vec<u8>, backlog: &Backlog) -> Bytes {
        body.shrink_to_fit();
        self.unsent.fetch_add(body.len(), Ordering::Relaxed);
        let _stream = Some(backlog.0.subscribe());
        Bytes::from_owner(Counted { body, unsent: Arc::clone(&self.unsent), _stream })
    }

    /// Counts a body until it is dropped. The last one may exceed the limit, so that any can be sent.
    ///
    /// # Errors
    /// If the limit is reached. The caller must mark the error if it has applied a command.
    #[inline]
    pub(super) fn admit(&self, mut body: Vec<u8>) -> Result<Bytes, ErrorResponse> {
        if body.len() <= SMALL {
            return Ok(body.into());
        }
        let add = |unsent: usize| (unsent < self.limit).then(|| unsent + body.len());
        if self.unsent.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_err() {
            let text =
                "this server holds too many large responses that its clients have not read; retry later";
            return Err(ErrorResponse::new(429, code::OVERLOADED, text).retry_after(200));
        }
        body.shrink_to_fit();
        Ok(Bytes::from_owner(Counted { body, unsent: Arc::clone(&self.unsent), _stream: None }))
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
    fn large_responses_wait_until_earlier_ones_are_sent() {
        let responses = Responses::new(Memory::of(SMALL as u64), 1);
        let large = || responses.admit(vec![0; 3 * SMALL]);
        let first = large().expect("one response always fits");
        assert!(large().is_err());
        assert!(responses.admit(vec![0; SMALL]).is_ok());
        drop(first);
        assert!(large().is_ok());
    }

    #[test]
    fn a_stream_waits_only_for_its_own_chunks() {
        let chunks = Responses::new(Memory::of(10), 1);
        let stalled = Backlog::default();
        let chunk = chunks.count(vec![0; 10], &stalled);
        assert!(chunks.is_full());
        assert!(stalled.sent().now_or_never().is_none());
        assert!(Backlog::default().sent().now_or_never().is_some());
        drop(chunk);
        assert!(!chunks.is_full());
        assert!(stalled.sent().now_or_never().is_some());
    }
}
