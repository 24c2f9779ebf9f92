//! A Bloom filter of the store's keys. A write of a new row first looks for its old value, and without the filter,
//! that search in sled is a third of its work.
//!
//! Invariant: the filter has every key of the tree, except for the position of the flush. So a key enters the
//! filter before it enters the tree. Only the [`Writer`](super::writer::Writer) changes either.

use std::hash::BuildHasher as _;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use super::Db;

/// A full filter has this many keys in each word, and lets about 3 % of the absent ones through.
const KEYS_PER_WORD: usize = 8;
/// A new filter has room for this many times its keys. So scans are rare, and a key takes at most 4 bytes.
const GROWTH: usize = 4;
const MIN_WORDS: usize = 1 << 10;

/// What readers ask. Its clones share one filter. It lets every key through until the first flush.
#[derive(Clone, Default)]
pub(super) struct KeyFilter(Arc<RwLock<Option<Arc<Bits>>>>);

impl KeyFilter {
    /// `false` if the tree certainly lacks the key.
    pub(super) fn may_have(&self, key: &[u8]) -> bool {
        self.0.read().unwrap_or_else(PoisonError::into_inner).as_ref().is_none_or(|bits| bits.has(key))
    }
}

/// Keeps the filter current.
pub(super) struct FilterWriter {
    shared: KeyFilter,
    bits: Option<Arc<Bits>>,
    /// About how many keys the filter has, and how many of them have been removed from the tree.
    keys: usize,
    removed: usize,
}

impl FilterWriter {
    pub(super) fn new(shared: KeyFilter) -> Self {
        Self { shared, bits: None, keys: 0, removed: 0 }
    }

    /// Call it before the row is written or removed.
    pub(super) fn note(&mut self, key: &[u8], is_removal: bool) {
        if is_removal {
            self.removed += 1;
        } else {
            self.keys += usize::from(self.bits.as_ref().is_none_or(|bits| bits.insert(key)));
        }
    }

    /// Builds a new filter from a scan of the tree, if there is none yet or it is full. That also drops removed keys.
    pub(super) fn renew(&mut self, db: &Db) -> io::Result<()> {
        if self.bits.as_ref().is_some_and(|bits| self.keys <= bits.words.len() * KEYS_PER_WORD) {
            return Ok(());
        }
        // After a start, the number of keys is unknown. The filter is then too small, until the next call.
        let bits = Arc::new(Bits::with_room_for(self.keys.saturating_sub(self.removed) * GROWTH));
        (self.keys, self.removed) = (0, 0);
        for key in db.iter().keys() {
            bits.insert(&key?);
            self.keys += 1;
        }
        *self.shared.0.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::clone(&bits));
        self.bits = Some(bits);
        Ok(())
    }
}

/// All bits of a key are in one word, so that a lookup waits for memory only once.
struct Bits {
    words: Box<[AtomicU64]>,
    /// Has a random seed, because clients could choose keys that collide.
    hasher: foldhash::quality::RandomState,
}

impl Bits {
    fn with_room_for(keys: usize) -> Self {
        let words = (0..MIN_WORDS.max(keys / KEYS_PER_WORD)).map(|_| AtomicU64::new(0)).collect();
        Self { words, hasher: Default::default() }
    }

    /// The word of a key, and its four bits there.
    fn place(&self, key: &[u8]) -> (&AtomicU64, u64) {
        let hash = self.hasher.hash_one(key);
        let mask = (0..4).fold(0, |mask, n| mask | 1 << (hash >> (6 * n) & 63));
        (&self.words[(hash >> 24) as usize % self.words.len()], mask)
    }

    fn has(&self, key: &[u8]) -> bool {
        let (word, mask) = self.place(key);
        word.load(Ordering::Acquire) & mask == mask
    }

    /// Returns whether the key is new.
    fn insert(&self, key: &[u8]) -> bool {
        let (word, mask) = self.place(key);
        word.fetch_or(mask, Ordering::Release) & mask != mask
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{FlushMeta, SledStore, Store as _};

    const ROUND: u32 = 6_000;

    fn flush(store: &SledStore, keys: std::ops::Range<u32>, value: Option<&[u8]>) {
        let mut changes = keys.map(|n| (key(n), value));
        store.flush(&mut changes, &FlushMeta::default()).unwrap();
    }

    fn key(n: u32) -> Vec<u8> {
        format!("key-{n:08}").into_bytes()
    }

    #[test]
    fn every_row_is_found_while_the_filter_is_renewed_and_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = SledStore::open(dir.path()).unwrap();
        store.fill(&[(b"filled", b"1")]).unwrap();
        for round in 0..8 {
            let end = (round + 1) * ROUND;
            flush(&store, end - ROUND..end, Some(if round % 2 == 0 { b"short" } else { &[7; 300] }));
            flush(&store, end - ROUND..end - ROUND / 2, None);
            if round == 4 {
                drop(store);
                store = SledStore::open(dir.path()).unwrap();
            }
            for n in (0..end + ROUND).step_by(7) {
                let exists = n < end && n % ROUND >= ROUND / 2;
                assert_eq!(store.get(&key(n)).unwrap().is_some(), exists, "key {n} in round {round}");
            }
        }
        assert!(store.get(b"filled").unwrap().is_some());
    }

    #[test]
    fn keys_that_come_and_go_neither_fill_the_filter_nor_grow_it() {
        let dir = tempfile::tempdir().unwrap();
        let db: Db = sled::Config::new().path(dir.path()).open().unwrap();
        let mut writer = FilterWriter::new(KeyFilter::default());
        for round in 0..20 {
            for n in round * ROUND..(round + 1) * ROUND {
                writer.note(&key(n), false);
                writer.note(&key(n), true);
            }
            writer.renew(&db).unwrap();
        }
        assert_eq!(writer.bits.as_ref().unwrap().words.len(), MIN_WORDS);
        let passed = (0..1_000).filter(|n| writer.shared.may_have(&key(*n))).count();
        assert!(passed < 100, "{passed} of 1,000 absent keys pass");
    }
}
