//! Limits the memory of the large responses that clients have not read yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use quorate_api::problem::code;
use quorate_ports::ErrorResponse;
use quorate_storage::ram::Memory;

/// A response up to this size is not counted, because a socket takes it at once.
const SMALL: usize = 64 << 10;
/// All others may take this fraction of the memory.
const FRACTION: u64 = 8;

/// The responses of one port.
pub(super) struct Responses {
    limit: usize,
    unsent: Arc<AtomicUsize>,
}

/// A response that counts until it is sent.
struct Counted {
    body: Vec<u8>,
    unsent: Arc<AtomicUsize>,
}

impl Responses {
    pub(super) fn new(memory: Memory) -> Self {
        let limit = memory.limit().and_then(|bytes| usize::try_from(bytes / FRACTION).ok());
        Self { limit: limit.unwrap_or(usize::MAX), unsent: Arc::default() }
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
        Ok(Bytes::from_owner(Counted { body, unsent: Arc::clone(&self.unsent) }))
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
    use super::*;

    #[test]
    fn large_responses_wait_until_earlier_ones_are_sent() {
        let responses = Responses::new(Memory::of(FRACTION * SMALL as u64));
        let large = || responses.admit(vec![0; 3 * SMALL]);
        let first = large().expect("one response always fits");
        assert!(large().is_err());
        assert!(responses.admit(vec![0; SMALL]).is_ok());
        drop(first);
        assert!(large().is_ok());
    }
}
