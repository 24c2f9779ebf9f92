//! What a replica knows about all its rows without reading them: their size, and which keys cannot exist.
//!
//! Most writes first read their row. For a new key, that read would search the store only to find nothing, and so
//! would each look for a register beside a counter. So the inventory has a *fingerprint* of each key that exists: 40
//! bits of its hash. A key whose fingerprint is missing is certainly absent. Two keys with the same fingerprint have
//! an entry each, so removing one leaves the other.
//!
//! A start and the install of a snapshot read all rows anyway, and fill the inventory on the way. It is no part of
//! the state, and takes 6 to 12 bytes for each row.

use std::hash::BuildHasher as _;

use hashbrown::HashTable;

use super::map::widen;
use crate::data_size::DataSize;

/// The fingerprints are spread over this many tables, so that none takes long to grow.
const SHARDS: usize = 256;
/// A table of this capacity is too small to be worth shrinking.
const SMALL: usize = 64;

/// The size of some rows, and the fingerprints of their keys. The default is that of an empty store.
pub struct Inventory {
    size: DataSize,
    shards: Vec<HashTable<u32>>,
    /// Has a random seed, because clients could choose keys that collide.
    hasher: foldhash::quality::RandomState,
}

impl Default for Inventory {
    fn default() -> Self {
        let shards = std::iter::repeat_with(HashTable::new).take(SHARDS).collect();
        Self { size: DataSize::default(), shards, hasher: foldhash::quality::RandomState::default() }
    }
}

impl Inventory {
    pub(crate) fn size(&self) -> DataSize {
        self.size
    }

    /// Records a row that was absent.
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.change(key, None, Some(value));
    }

    /// Records that a row changes from `old` to `new`. `None` stands for an absent row.
    #[inline]
    pub(super) fn change(&mut self, key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) {
        self.size = self.size.plus(DataSize::of(key, new)).minus(DataSize::of(key, old));
        if old.is_some() == new.is_some() {
            return;
        }
        let (shard, fingerprint) = self.locate(key);
        let shard = &mut self.shards[shard];
        if new.is_some() {
            shard.insert_unique(widen(fingerprint), fingerprint, |other| widen(*other));
            return;
        }
        let entry = shard.find_entry(widen(fingerprint), |other| *other == fingerprint);
        entry.expect("each row has a fingerprint").remove();
        if shard.capacity() > 8 * shard.len().max(SMALL) {
            shard.shrink_to(2 * shard.len(), |other| widen(*other));
        }
    }

    /// False only if no row has this key.
    pub(super) fn may_have(&self, key: &[u8]) -> bool {
        let (shard, fingerprint) = self.locate(key);
        self.shards[shard].find(widen(fingerprint), |other| *other == fingerprint).is_some()
    }

    /// Returns the index of a key's table, and the rest of its fingerprint.
    fn locate(&self, key: &[u8]) -> (usize, u32) {
        let hash = self.hasher.hash_one(key);
        ((hash >> 32) as usize % SHARDS, hash as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_knows_each_key_until_its_removal_and_then_frees_the_memory() {
        let mut inventory = Inventory::default();
        let keys = Vec::from_iter((0..200_000_u32).map(u32::to_be_bytes));
        keys.iter().for_each(|key| inventory.add(key, b"value"));
        assert!(keys.iter().all(|key| inventory.may_have(key)));
        let (kept, removed) = keys.split_at(100);
        removed.iter().for_each(|key| inventory.change(key, Some(b"value"), None));
        assert!(kept.iter().all(|key| inventory.may_have(key)));
        assert_eq!(inventory.shards.iter().map(HashTable::len).sum::<usize>(), kept.len());
        assert!(inventory.shards.iter().all(|shard| shard.capacity() <= 8 * SMALL));
    }

    #[test]
    fn a_shared_fingerprint_outlasts_the_removal_of_one_key() {
        let mut inventory = Inventory::default();
        // To the tables, a repeated key looks like two keys that collide.
        inventory.add(b"key", b"1");
        inventory.add(b"key", b"2");
        inventory.change(b"key", Some(b"1"), None);
        assert!(inventory.may_have(b"key"));
        inventory.change(b"key", Some(b"2"), None);
        assert!(!inventory.may_have(b"key"));
    }
}
