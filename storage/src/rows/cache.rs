//! A write-back cache of rows: all that have changed since the last flush, and short clean ones up
//! to a budget.
//!
//! A dirty row is *live*, or *frozen* for the flush that is running. To freeze them takes constant
//! time. The flush then copies them in steps, writes the copies, and releases the rows in steps.
//! Commands run between the steps.
//!
//! Invariants:
//! - A dirty row stays until a flush has written it, and its epoch has its slot at its place.
//! - Each frozen row is copied exactly once, before it changes again.
//! - The key of each row that exists is in the store, or in the `added` keys of an epoch.

use std::collections::BTreeSet;

use super::map::RowMap;
use super::row::{Dirty, Key, Row, Value};
use crate::store::Change;

/// The memory for clean rows, and for the short dirty ones, in bytes. It is less on a small machine.
pub(super) const CACHE_BYTES: usize = 128 << 20;
/// A longer value is dropped when it is clean.
const MAX_CLEAN_VALUE: usize = 256;
/// The memory of a row with an inline key and value, including its share of the map's index.
const ROW_BYTES: usize = size_of::<Row>() + 16;
/// What a new or removed row adds to the dirty bytes. A new one has an entry in an ordered set. Scans
/// step over the removed ones, so there must not be too many.
const KEY_BYTES: usize = 96;
/// Maximum number of rows that one insertion considers for eviction.
const PROBES: usize = 8;

/// The rows in memory.
pub(super) struct RowCache {
    rows: RowMap,
    /// The sum of [`weight`] over all rows.
    weight: usize,
    budget: usize,
    /// The slot that was last considered for eviction.
    hand: usize,
    live: Epoch,
    frozen: Epoch,
    /// `Some` while a flush is running.
    copies: Option<Copies>,
}

/// The rows that have changed between two freezes.
#[derive(Default)]
struct Epoch {
    /// See [`Dirty::epoch`].
    id: bool,
    /// Their slots. That of a frozen row is stale once the row has changed again.
    slots: Vec<u32>,
    /// The keys that the store may lack, in order. A scan finds all others through the store.
    added: BTreeSet<Key>,
    /// The sum of [`size`] over the rows.
    bytes: usize,
}

/// The frozen rows as they were at the freeze.
struct Copies {
    changes: Changes,
    /// All rows before this place are copied.
    place: usize,
}

/// The rows for a flush to write.
#[derive(Default)]
pub struct Changes(Vec<(Key, Option<Value>)>);

impl Changes {
    /// The changes in the order of their keys.
    pub fn sorted(&mut self) -> impl Iterator<Item = Change<'_>> {
        self.0.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        self.0.iter().map(|(key, value)| (key.to_vec(), value.as_deref()))
    }

    fn push(&mut self, row: &Row) {
        self.0.push((row.key.clone(), row.value.clone()));
    }
}

impl RowCache {
    pub(super) fn new(budget: usize) -> Self {
        let live = Epoch::default();
        let frozen = Epoch { id: true, ..Epoch::default() };
        Self { rows: RowMap::default(), weight: 0, budget, hand: 0, live, frozen, copies: None }
    }

    /// The slot of a row. It is valid until the cache changes.
    pub(super) fn find(&self, key: &[u8]) -> Option<usize> {
        self.rows.find(key)
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Row> {
        self.find(key).map(|slot| &self.rows[slot])
    }

    pub(super) fn value(&self, slot: usize) -> Option<&[u8]> {
        self.rows[slot].value()
    }

    /// The keys that the store may lack. Some belong to rows that were removed since.
    pub(super) fn added(&self) -> [&BTreeSet<Key>; 2] {
        [&self.live.added, &self.frozen.added]
    }

    /// The size of the dirty rows, and the memory beyond the budget that they force the cache to use.
    pub(super) fn dirty_bytes(&self) -> usize {
        let of = |epoch: &Epoch| epoch.bytes + epoch.added.len() * KEY_BYTES;
        of(&self.live) + of(&self.frozen) + self.weight.saturating_sub(self.budget)
    }

    /// Keeps a row of the store, if it is short and there is room.
    pub(super) fn offer(&mut self, row: Row) {
        if is_worth_keeping(&row) && self.find(&row.key).is_none() && self.make_room(&row) {
            self.weight += weight(&row);
            self.rows.push(row);
        }
    }

    /// Adds a row of the store that is not in the cache. The caller must [set](Self::set) it next.
    pub(super) fn insert(&mut self, row: Row) -> usize {
        self.make_room(&row);
        self.weight += weight(&row);
        self.rows.push(row)
    }

    /// Changes or removes a row. Returns the amount by which that changes the state hash.
    /// A blind write is one to a row that was neither read nor in the cache.
    pub(super) fn set(&mut self, slot: usize, value: Option<&[u8]>, is_blind: bool) -> u128 {
        let row = &mut self.rows[slot];
        let live = &mut self.live;
        let dirty = match row.dirty {
            Some(dirty) if dirty.epoch == live.id => {
                live.bytes -= size(row);
                dirty
            }
            frozen => {
                if let Some((dirty, copies)) = frozen.zip(self.copies.as_mut())
                    && dirty.place as usize >= copies.place
                {
                    copies.changes.push(row);
                }
                let place = live.slots.len() as u32;
                let is_new = frozen.is_none() && row.value.is_none();
                live.slots.push(slot as u32);
                *row.dirty.insert(Dirty { epoch: live.id, place, is_new, is_blind })
            }
        };
        if row.value.is_none() && value.is_some() {
            live.added.insert(row.key.clone());
        } else if value.is_none() {
            live.added.remove(&row.key);
        }
        let old_hash = row.hash;
        self.weight -= weight(row);
        row.set(value);
        self.weight += weight(row);
        let change = row.hash.wrapping_sub(old_hash);
        if dirty.is_new && value.is_none() {
            self.forget(slot, dirty.place as usize);
        } else {
            live.bytes += size(row);
        }
        change
    }

    /// Whether a flush is running.
    pub(super) fn is_frozen(&self) -> bool {
        self.copies.is_some()
    }

    /// Freezes the live rows.
    pub(super) fn freeze(&mut self) {
        assert!(!self.is_frozen(), "a flush is already running");
        std::mem::swap(&mut self.live, &mut self.frozen);
        let changes = Changes(Vec::with_capacity(self.frozen.slots.len()));
        self.copies = Some(Copies { changes, place: 0 });
    }

    /// Copies at most `most` frozen rows. Returns whether all are copied.
    pub(super) fn copy_frozen(&mut self, most: usize) -> bool {
        let copies = self.copies.as_mut().expect("a flush is running");
        for place in (copies.place..self.frozen.slots.len()).take(most) {
            if let Some(slot) = self.frozen.slot(place, &self.rows) {
                copies.changes.push(&self.rows[slot]);
            }
            copies.place = place + 1;
        }
        copies.place == self.frozen.slots.len()
    }

    /// Copies the remaining frozen rows, and returns all copies.
    pub(super) fn take_frozen(&mut self) -> Changes {
        self.copy_frozen(usize::MAX);
        let changes = self.copies.as_mut().map(|copies| std::mem::take(&mut copies.changes));
        let changes = changes.unwrap_or_default();
        assert_eq!(changes.0.len(), self.frozen.slots.len(), "a frozen row is not copied exactly once");
        changes
    }

    /// Makes at most `most` frozen rows clean, after the store has all of them. Returns whether that
    /// ends the flush.
    pub(super) fn release_frozen(&mut self, most: usize) -> bool {
        for place in (0..self.frozen.slots.len()).rev().take(most) {
            if let Some(slot) = self.frozen.slot(place, &self.rows) {
                let is_blind = self.rows[slot].dirty.take().is_some_and(|dirty| dirty.is_blind);
                if is_blind || !is_worth_keeping(&self.rows[slot]) || self.weight > self.budget {
                    self.remove(slot);
                }
            }
            self.frozen.slots.pop();
            self.frozen.added.pop_last();
        }
        if self.frozen.slots.is_empty() {
            self.frozen = Epoch { id: self.frozen.id, ..Epoch::default() };
            self.copies = None;
        }
        !self.is_frozen()
    }

    /// Evicts clean rows, about the oldest, until `row` fits into the budget. Returns whether it does.
    fn make_room(&mut self, row: &Row) -> bool {
        let most = self.budget.saturating_sub(weight(row));
        for _ in 0..PROBES {
            if self.weight <= most {
                break;
            }
            self.hand = (self.hand + 1) % self.rows.len();
            if self.rows[self.hand].dirty.is_none() {
                self.remove(self.hand);
            }
        }
        self.weight <= most
    }

    /// Drops a live row that no flush needs to write.
    fn forget(&mut self, slot: usize, place: usize) {
        self.live.slots.swap_remove(place);
        if let Some(moved) = self.live.slots.get(place)
            && let Some(dirty) = &mut self.rows[*moved as usize].dirty
        {
            dirty.place = place as u32;
        }
        self.remove(slot);
    }

    fn remove(&mut self, slot: usize) {
        self.weight -= weight(&self.rows.swap_remove(slot));
        if let Some(moved) = self.rows.get(slot).and_then(|row| row.dirty) {
            let epoch = if moved.epoch == self.live.id { &mut self.live } else { &mut self.frozen };
            epoch.slots[moved.place as usize] = slot as u32;
        }
    }
}

impl Epoch {
    /// The slot of the row at `place`, unless that row belongs to the next epoch by now.
    fn slot(&self, place: usize, rows: &RowMap) -> Option<usize> {
        let slot = self.slots[place] as usize;
        let dirty = rows.get(slot)?.dirty?;
        (dirty.epoch == self.id && dirty.place as usize == place).then_some(slot)
    }
}

fn is_worth_keeping(row: &Row) -> bool {
    row.value().is_some_and(|value| value.len() <= MAX_CLEAN_VALUE)
}

/// What a row takes of the budget. The rest of a long value counts only as dirty bytes.
fn weight(row: &Row) -> usize {
    ROW_BYTES + row.key.heap_bytes() + row.value.as_ref().map_or(0, Value::heap_bytes).min(MAX_CLEAN_VALUE)
}

/// What a changed row adds to the dirty bytes.
fn size(row: &Row) -> usize {
    row.key.len() + row.value().map_or(KEY_BYTES, <[u8]>::len)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOM: u8 = 20;

    fn offer(cache: &mut RowCache, key: u8) {
        cache.offer(Row::clean(&[key], Some(b"old")));
    }

    fn overwrite(cache: &mut RowCache, key: u8, value: &[u8]) {
        let slot = cache.find(&[key]).unwrap_or_else(|| cache.insert(Row::clean(&[key], Some(b"old"))));
        cache.set(slot, Some(value), false);
    }

    fn flush(cache: &mut RowCache) {
        cache.freeze();
        cache.take_frozen();
        assert!(cache.release_frozen(usize::MAX));
    }

    #[test]
    fn new_rows_replace_old_clean_ones_but_no_dirty_one() {
        let mut cache = RowCache::new(usize::from(ROOM) * ROW_BYTES);
        overwrite(&mut cache, 0, b"new");
        (1..=200).for_each(|key| offer(&mut cache, key));
        let kept: Vec<u8> = (0..=200).filter(|key| cache.get(&[*key]).is_some()).collect();
        assert_eq!((kept.len(), kept[0]), (usize::from(ROOM), 0));
        assert!(kept[1] > 200 - 2 * ROOM, "{kept:?}");
    }

    #[test]
    fn rows_beyond_the_budget_count_as_dirty_and_leave_with_their_flush() {
        let mut cache = RowCache::new(usize::from(ROOM) * ROW_BYTES);
        (0..ROOM + 5).for_each(|key| overwrite(&mut cache, key, b"new"));
        offer(&mut cache, 100);
        assert_eq!(cache.dirty_bytes(), usize::from(ROOM + 5) * 4 + 5 * ROW_BYTES);
        flush(&mut cache);
        assert_eq!((cache.dirty_bytes(), cache.rows.len()), (0, usize::from(ROOM)));
    }

    #[test]
    fn a_flush_leaves_only_short_rows_that_were_read() {
        let mut cache = RowCache::new(CACHE_BYTES);
        overwrite(&mut cache, 1, &[7; MAX_CLEAN_VALUE]);
        overwrite(&mut cache, 2, &[7; MAX_CLEAN_VALUE + 1]);
        overwrite(&mut cache, 3, b"removed");
        cache.set(cache.find(&[3]).unwrap(), None, false);
        let blind = cache.insert(Row::clean(&[4], None));
        cache.set(blind, Some(b"blind"), true);
        flush(&mut cache);
        assert_eq!([1, 2, 3, 4].map(|key| cache.get(&[key]).is_some()), [true, false, false, false]);
        assert_eq!(cache.weight, ROW_BYTES + MAX_CLEAN_VALUE);
    }
}
