//! Dirty rows in memory: a hash map for lookups, and ordered sets of keys for scans.
//!
//! Nearly all lookups by apply are for a single key that is already here. A tree would take three
//! times as long for them. Most tables are never scanned between two flushes, and an ordered set
//! costs about as much as the map. So a set is built when a scan needs it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::OnceLock;

use indexmap::IndexMap;
use smallvec::SmallVec;

use super::row_key::RowKey;
use crate::store::Change;

/// The bytes of a value. Short ones, such as numbers, need no allocation.
pub(super) type Value = SmallVec<[u8; 24]>;

/// A dirty row.
#[derive(Debug, Clone)]
pub(super) struct Dirty {
    /// The new value; `None` if the row was removed.
    pub(super) value: Option<Value>,
    /// The hash of the row, as part of the state hash; 0 if it was removed.
    pub(super) hash: u128,
    /// The layers below have no row with this key, so after a removal there is nothing to flush.
    pub(super) fresh: bool,
}

impl Dirty {
    /// The value, or `None` if the row was removed.
    pub(super) fn value(&self) -> Option<&[u8]> {
        self.value.as_deref()
    }
}

/// Dirty rows by key. The hash function has a random seed, because clients could choose keys that
/// collide.
#[derive(Default)]
pub struct Overlay {
    rows: IndexMap<RowKey, Dirty, foldhash::fast::RandomState>,
    /// The keys by their first word, which is about the name of the service. Has an entry for each
    /// first word in `rows`. A set that exists is complete.
    order: BTreeMap<u64, OnceLock<BTreeSet<RowKey>>>,
}

impl Overlay {
    pub(super) fn get(&self, key: &RowKey) -> Option<&Dirty> {
        self.rows.get(key)
    }

    /// The index of the row, which is valid until the next removal. Checks the index `guess` first.
    pub(super) fn find(&self, key: &RowKey, guess: usize) -> Option<usize> {
        match self.rows.get_index(guess) {
            Some((there, _)) if there == key => Some(guess),
            _ => self.rows.get_index_of(key),
        }
    }

    /// The row at an index, with its key.
    pub(super) fn row(&self, index: usize) -> Option<(&RowKey, &Dirty)> {
        self.rows.get_index(index)
    }

    pub(super) fn at(&self, index: usize) -> Option<&Dirty> {
        self.rows.get_index(index).map(|(_, dirty)| dirty)
    }

    pub(super) fn at_mut(&mut self, index: usize) -> Option<&mut Dirty> {
        self.rows.get_index_mut(index).map(|(_, dirty)| dirty)
    }

    pub(super) fn insert(&mut self, key: RowKey, dirty: Dirty) {
        if let Some(keys) = self.order.entry(key.first_word()).or_default().get_mut() {
            keys.insert(key.clone());
        }
        self.rows.insert(key, dirty);
    }

    pub(super) fn remove(&mut self, key: &RowKey) {
        self.rows.swap_remove(key);
        if let Some(keys) = self.order.get_mut(&key.first_word()).and_then(OnceLock::get_mut) {
            keys.remove(key);
        }
    }

    /// The rows within the bounds, in the order of their keys.
    pub(super) fn range(
        &self,
        from: Bound<RowKey>,
        to: Bound<RowKey>,
    ) -> impl Iterator<Item = (&RowKey, &Dirty)> {
        let words = (from.as_ref().map(RowKey::first_word), to.as_ref().map(RowKey::first_word));
        // A row that is excluded has the first word of rows that are not.
        let included = |word| match word {
            Bound::Excluded(word) => Bound::Included(word),
            other => other,
        };
        let sets = self.order.range((included(words.0), included(words.1)));
        let keys = sets.flat_map(move |(word, keys)| {
            let of_word = || self.rows.keys().filter(|key| key.first_word() == *word).cloned().collect();
            keys.get_or_init(of_word).range((from.clone(), to.clone()))
        });
        keys.filter_map(|key| Some((key, self.rows.get(key)?)))
    }

    /// The changes for a flush to write, in the order of the keys.
    pub fn changes(&self) -> impl Iterator<Item = Change<'_>> {
        let mut rows: Vec<(&RowKey, &Dirty)> = self.rows.iter().collect();
        rows.sort_unstable_by_key(|(key, _)| *key);
        rows.into_iter().map(|(key, dirty)| (key.to_vec(), dirty.value()))
    }
}
