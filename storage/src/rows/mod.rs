//! The rows of a replica: a write-back cache over the store on disk, and the hash of all rows.
//!
//! Invariants:
//! - A row in the cache is current. For any other key, the store is.
//! - A flush only changes rows of the store that are in the cache, so a read never sees a partial
//!   flush.
//! - `hash` is the wrapping sum of [`row_hash`](quorate_service::tables::row_hash) over all rows.
//! - The [`Inventory`] covers all rows, also those that are not flushed.

mod cache;
mod inventory;
mod key_count;
mod map;
mod row;
mod slow_reads;

#[cfg(test)]
mod model_test;

use std::borrow::Cow;
use std::cell::RefCell;
use std::io;
use std::ops::Bound;

use quorate_service::tables::{EachRow, Rows, STORED_ROW_STEPS};

pub use self::cache::Changes;
use self::cache::{CACHE_BYTES, RowCache};
pub use self::inventory::Inventory;
use self::key_count::KeyCount;
pub use self::key_count::{Classify, Counts};
use self::row::Row;
pub(crate) use self::slow_reads::SlowReads;
use crate::data_size::DataSize;
use crate::ram::Memory;
use crate::store::Store;

/// Maximum number of rows that were read from the store and wait for the cache.
const MAX_READS: usize = 32;

/// The rows of one replica: those in memory, laid over a store.
pub struct OverlaidRows {
    cache: RowCache,
    /// Rows that were just read from the store, also absent ones. A read cannot add them to the
    /// cache, which lends out its values. The write that usually follows finds the row here.
    reads: RefCell<Vec<Row>>,
    store: Box<dyn Store>,
    hash: u128,
    inventory: Inventory,
    slow_reads: SlowReads,
    /// One for each set of tables that [`Self::count_keys`] was called for.
    key_counts: Vec<KeyCount>,
}

impl OverlaidRows {
    /// Creates the rows over `store`, whose rows have this `hash` and this `inventory`.
    pub fn new(store: Box<dyn Store>, hash: u128, inventory: Inventory) -> Self {
        Self::within(Memory::of_process(), store, hash, inventory)
    }

    /// Like [`Self::new`], with a cache that suits this `memory`.
    pub(crate) fn within(memory: Memory, store: Box<dyn Store>, hash: u128, inventory: Inventory) -> Self {
        let cache = RowCache::new(memory.scale(CACHE_BYTES));
        Self {
            cache,
            reads: RefCell::default(),
            store,
            hash,
            inventory,
            slow_reads: SlowReads::default(),
            key_counts: Vec::new(),
        }
    }

    /// The size of all rows.
    pub(crate) fn size(&self) -> DataSize {
        self.inventory.size()
    }

    /// From now on, adds the time of slow reads to this sum.
    pub(crate) fn report_to(&mut self, slow_reads: SlowReads) {
        self.slow_reads = slow_reads;
    }

    /// The store below.
    pub fn store(&self) -> &dyn Store {
        &*self.store
    }

    /// The size of the dirty rows, in bytes, including those that are being flushed.
    pub fn dirty_bytes(&self) -> usize {
        self.cache.dirty_bytes()
    }

    /// Counts the distinct keys in the tables whose rows begin with these prefixes. Each call reads a
    /// limited number of rows, and returns `None` if there are more. Writes keep the result current,
    /// so later calls for the same tables read nothing.
    ///
    /// # Errors
    /// If a row cannot be read.
    pub fn count_keys(&mut self, tables: &[Vec<u8>], classify: Classify) -> io::Result<Option<Counts>> {
        let begun = self.key_counts.extract_if(.., |count| count.is_of(tables)).next();
        let mut count = begun.unwrap_or_else(|| KeyCount::new(tables, classify));
        let total = count.step(self)?;
        self.key_counts.push(count);
        Ok(total)
    }

    /// Offers the rows that were read from the store to the cache. Call it after a query or an entry.
    pub fn cache_reads(&mut self) {
        self.reads.get_mut().drain(..).for_each(|row| self.cache.offer(row));
    }

    /// Whether a flush is running. A failed flush counts as running forever.
    pub fn is_frozen(&self) -> bool {
        self.cache.is_frozen()
    }

    /// Begins a flush of the rows as they are now. One flush runs at a time.
    pub fn freeze(&mut self) {
        self.cache.freeze();
    }

    /// Does a part of the work of [`Self::take_frozen`], for at most `most` rows. Returns whether
    /// none is left.
    pub fn copy_frozen(&mut self, most: usize) -> bool {
        self.cache.copy_frozen(most)
    }

    /// Returns the changes for the running flush to write.
    pub fn take_frozen(&mut self) -> Changes {
        self.cache.take_frozen()
    }

    /// Records for at most `most` rows that the flush has written them. Returns whether none is left,
    /// which ends the flush.
    pub fn release_frozen(&mut self, most: usize) -> bool {
        self.cache.release_frozen(most)
    }

    /// Reads a row that is not in the cache.
    fn stored(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        if !self.inventory.may_have(key) {
            return Ok(None);
        }
        self.slow_reads.time(|| self.store.get(key))
    }

    /// Sets or removes a row. Calls `stored` for its old value, unless that is in memory.
    fn write(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        stored: impl FnOnce(&Self) -> io::Result<Option<Vec<u8>>>,
    ) -> io::Result<()> {
        for count in &self.key_counts {
            count.before_change(self, key, value)?;
        }
        let (slot, is_blind) = match self.cache.find(key) {
            Some(slot) => (slot, false),
            None => {
                // All reads of this key, because they are about to be out of date.
                let read = self.reads.get_mut().extract_if(.., |row| *row.key == *key).last();
                self.cache_reads();
                match read {
                    Some(row) => (self.cache.insert(row), false),
                    None => (self.cache.insert(Row::clean(key, stored(self)?.as_deref())), true),
                }
            }
        };
        self.inventory.change(key, self.cache.value(slot), value);
        self.hash = self.hash.wrapping_add(self.cache.set(slot, value, is_blind));
        Ok(())
    }
}

impl Rows for OverlaidRows {
    fn get(&self, key: &[u8]) -> io::Result<Option<Cow<'_, [u8]>>> {
        if let Some(row) = self.cache.get(key) {
            return Ok(row.value().map(Cow::Borrowed));
        }
        let value = self.stored(key)?;
        let mut reads = self.reads.borrow_mut();
        reads.truncate(MAX_READS - 1);
        reads.push(Row::clean(key, value.as_deref()));
        Ok(value.map(Cow::Owned))
    }

    fn scan(&self, from: Bound<&[u8]>, to: Bound<&[u8]>, each: &mut EachRow<'_>) -> io::Result<()> {
        self.scan_past_removed(from, to, each).map(drop)
    }

    fn scan_past_removed(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        each: &mut EachRow<'_>,
    ) -> io::Result<u64> {
        if is_empty(from, to) {
            return Ok(0);
        }
        let mut steps = 0;
        let [mut live, mut frozen] =
            self.cache.added().map(|keys| keys.range::<[u8], _>((from, to)).map(|key| &**key).peekable());
        let mut store = self.store.scan(from, to);
        let mut stored = self.slow_reads.time(|| store.next()).transpose()?;
        loop {
            let keys = [live.peek().copied(), frozen.peek().copied(), stored.as_ref().map(|(key, _)| &**key)];
            let Some(key) = keys.into_iter().flatten().min() else { return Ok(steps) };
            live.next_if(|added| *added == key);
            frozen.next_if(|added| *added == key);
            let in_store =
                stored.as_ref().filter(|(other, _)| other == key).map(|(_, value)| value.as_deref());
            let value = match (self.cache.get(key), in_store) {
                (Some(row), _) => row.value().map(Cow::Borrowed),
                // Only now, because a scan may pass any number of removed rows with large values.
                (None, Some(None)) => self.stored(key)?.map(Cow::Owned),
                (None, short) => short.flatten().map(Cow::Borrowed),
            };
            match value {
                Some(value) if each(key, &value).is_break() => return Ok(steps),
                Some(_) => {}
                None => steps += STORED_ROW_STEPS,
            }
            if in_store.is_some() {
                stored = store.next().transpose()?;
            }
        }
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.write(key, Some(value), |rows| rows.stored(key))
    }

    fn put_new(&mut self, key: &[u8], value: &[u8]) {
        debug_assert!(matches!(self.get(key), Ok(None) | Err(_)), "the row exists");
        // Only a count of keys can fail here. The next one starts anew, and meets the same error.
        while self.write(key, Some(value), |_| Ok(None)).is_err() {
            self.key_counts.clear();
        }
    }

    fn remove(&mut self, key: &[u8]) -> io::Result<()> {
        self.write(key, None, |rows| rows.stored(key))
    }

    fn hash(&self) -> u128 {
        self.hash
    }
}

/// Whether no key can be within the bounds. `BTreeSet::range` panics on such bounds.
fn is_empty(from: Bound<&[u8]>, to: Bound<&[u8]>) -> bool {
    match (from, to) {
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        (Bound::Included(a), Bound::Included(b)) => a > b,
        (Bound::Included(a) | Bound::Excluded(a), Bound::Included(b) | Bound::Excluded(b)) => a >= b,
    }
}
