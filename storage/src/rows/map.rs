//! Rows by key, in a hash map that grows without moving them. To move a million rows would block
//! the server for a tenth of a second.
//!
//! Invariant: the rows fill the slots from 0 to `len() - 1`, and `index` has an entry for each.

use std::cell::Cell;
use std::hash::{BuildHasher as _, Hasher as _};
use std::ops::{Index, IndexMut};

use hashbrown::HashTable;

use super::row::Row;

/// Number of rows in one allocation.
const CHUNK: usize = 1_024;

/// Rows in numbered slots. A row keeps its slot until the next removal.
#[derive(Default)]
pub(super) struct RowMap {
    chunks: Vec<Vec<Row>>,
    index: HashTable<Entry>,
    /// Has a random seed, because clients could choose keys that collide.
    hasher: foldhash::fast::RandomState,
    /// The slot that was found last. Most rows are written right after they are read.
    last: Cell<usize>,
}

struct Entry {
    slot: u32,
    /// The hash of the key, so that the index grows without reading the rows.
    hash: u32,
}

impl Entry {
    fn table_hash(&self) -> u64 {
        widen(self.hash)
    }
}

/// The table uses the lowest and the highest bits of a hash.
pub(super) fn widen(hash: u32) -> u64 {
    (u64::from(hash) << 32) | u64::from(hash)
}

impl RowMap {
    pub(super) fn len(&self) -> usize {
        self.index.len()
    }

    pub(super) fn get(&self, slot: usize) -> Option<&Row> {
        self.chunks.get(slot / CHUNK)?.get(slot % CHUNK)
    }

    /// The slot of the row with this key.
    pub(super) fn find(&self, key: &[u8]) -> Option<usize> {
        let has_key = |slot| self.get(slot).is_some_and(|row| *row.key == *key);
        if !has_key(self.last.get()) {
            let entry = self.index.find(widen(self.hash(key)), |entry| has_key(entry.slot as usize))?;
            self.last.set(entry.slot as usize);
        }
        Some(self.last.get())
    }

    /// Adds a row whose key is not in the map, and returns its slot.
    pub(super) fn push(&mut self, row: Row) -> usize {
        let slot = self.len();
        let entry = Entry { slot: slot as u32, hash: self.hash(&row.key) };
        self.index.insert_unique(entry.table_hash(), entry, Entry::table_hash);
        if slot / CHUNK == self.chunks.len() {
            self.chunks.push(Vec::with_capacity(CHUNK));
        }
        self.chunks[slot / CHUNK].push(row);
        slot
    }

    /// Removes a row. The last row takes its slot.
    pub(super) fn swap_remove(&mut self, slot: usize) -> Row {
        self.entry(slot).remove();
        let last = self.len();
        if slot != last {
            self.entry(last).get_mut().slot = slot as u32;
        }
        let mut row = self.chunks[last / CHUNK].pop().expect("the last slot has a row");
        if slot != last {
            std::mem::swap(&mut row, &mut self[slot]);
        }
        // Both keep some room, for rows that come and go.
        self.chunks.truncate(last / CHUNK + 2);
        if self.index.capacity() > 8 * last.max(CHUNK) {
            self.index.shrink_to(2 * last, Entry::table_hash);
        }
        row
    }

    fn entry(&mut self, slot: usize) -> hashbrown::hash_table::OccupiedEntry<'_, Entry> {
        let hash = widen(self.hash(&self[slot].key));
        let found = self.index.find_entry(hash, |entry| entry.slot as usize == slot);
        found.ok().expect("each row has an entry")
    }

    fn hash(&self, key: &[u8]) -> u32 {
        let mut hasher = self.hasher.build_hasher();
        hasher.write(key);
        let hash = hasher.finish();
        (hash ^ (hash >> 32)) as u32
    }
}

impl Index<usize> for RowMap {
    type Output = Row;

    fn index(&self, slot: usize) -> &Row {
        &self.chunks[slot / CHUNK][slot % CHUNK]
    }
}

impl IndexMut<usize> for RowMap {
    fn index_mut(&mut self, slot: usize) -> &mut Row {
        &mut self.chunks[slot / CHUNK][slot % CHUNK]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_its_rows_while_it_grows_and_frees_memory_when_it_shrinks() {
        let mut map = RowMap::default();
        let rows = 10 * CHUNK;
        let find = |map: &RowMap, n: usize| map.find(&n.to_be_bytes());
        for n in 0..rows {
            assert_eq!(map.push(Row::clean(&n.to_be_bytes(), None)), n);
        }
        for n in (0..rows).filter(|n| n % 100 != 0) {
            assert_eq!(*map.swap_remove(find(&map, n).unwrap()).key, n.to_be_bytes());
        }
        assert!((0..rows).all(|n| find(&map, n).is_some() == (n % 100 == 0)));
        assert!(map.chunks.len() <= 2 && map.index.capacity() <= 8 * CHUNK);
    }
}
