//! Limits the memory of the long replies that clients have not taken yet.
//!
//! Invariant: a connection waits for room only while it holds none, so those that hold some can finish.

use std::io;

use quorate_storage::ram::Memory;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The unit of the room, in bytes. Each connection has one for free.
const BLOCK: usize = 64 << 10;

/// A part of a port's memory.
pub(super) struct ReplyRoom {
    free: Semaphore,
    blocks: u32,
}

/// What a connection holds of it.
#[derive(Default)]
pub(super) struct Held<'a>(Option<SemaphorePermit<'a>>);

impl ReplyRoom {
    /// The replies may take this `fraction` of the memory.
    pub(super) fn new(memory: Memory, fraction: u64) -> Self {
        let blocks = memory.limit().map_or(u64::MAX, |bytes| bytes / fraction / BLOCK as u64);
        let blocks = blocks.clamp(1, u32::MAX.into()) as u32;
        Self { free: Semaphore::new(blocks as usize), blocks }
    }

    /// A reply that is longer than the whole room needs all of it.
    fn blocks_for(&self, bytes: usize) -> u32 {
        (bytes / BLOCK).min(self.blocks as usize) as u32
    }

    /// Extends what is `held` to `bytes`, if that needs no wait.
    pub(super) fn try_extend<'a>(&'a self, held: &mut Held<'a>, bytes: usize) -> bool {
        let has = held.0.as_ref().map_or(0, SemaphorePermit::num_permits);
        let lacks = self.blocks_for(bytes).saturating_sub(has as u32);
        if lacks == 0 {
            return true;
        }
        let Ok(mut more) = self.free.try_acquire_many(lacks) else { return false };
        if let Some(earlier) = held.0.take() {
            more.merge(earlier);
        }
        held.0 = Some(more);
        true
    }

    /// Waits until there is room for `bytes`.
    pub(super) async fn take(&self, bytes: usize) -> io::Result<Held<'_>> {
        // An error means that the semaphore is closed, which never happens.
        let permit = self.free.acquire_many(self.blocks_for(bytes)).await.map_err(io::Error::other)?;
        Ok(Held(Some(permit)))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn long_replies_wait_for_each_other_and_short_ones_never() {
        let room = ReplyRoom::new(Memory::of(8 * BLOCK as u64), 2);
        let mut first = Held::default();
        assert!(room.try_extend(&mut first, 2 * BLOCK));
        assert!(room.try_extend(&mut first, 100 * BLOCK), "any reply fits by itself");
        assert!(!room.try_extend(&mut Held::default(), BLOCK));
        let mut waiting = Box::pin(room.take(BLOCK));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(room.try_extend(&mut Held::default(), BLOCK - 1));
        assert!(room.take(BLOCK - 1).now_or_never().is_some());
        drop(first);
        assert!(waiting.now_or_never().is_some());
    }
}
