//! The rows of a replica: recent changes in memory over the store on disk, and the hash of all
//! rows.
//!
//! Invariants:
//! - `live` contains the changes since the last freeze, `frozen` those that a flush is writing, and
//!   `store` the rows as of the last flush. They are searched in this order.
//! - A row in `cache` is equal to the one in `store`, unless `frozen` has a newer one. So a flush
//!   updates the cache before it drops the frozen rows.
//! - `hash` is the wrapping sum of [`row_hash`] over all rows.
//! - A flush only changes rows of `store` that are also in `frozen`, so a read never sees a partial
//!   flush.

mod cache;
mod key_count;
mod overlay;
mod row_key;

#[cfg(test)]
mod model_test;

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::io;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use quorate_service::tables::{EachRow, Rows, row_hash};

use self::cache::RowCache;
use self::key_count::KeyCount;
pub use self::key_count::{Classify, Counts};
pub use self::overlay::Overlay;
use self::overlay::{Dirty, Value};
use self::row_key::RowKey;
use crate::store::Store;

/// Approximate memory that a dirty row takes besides its key and value, in bytes: the fixed size of
/// its slot in the map, and slots that are not used yet.
const ROW_OVERHEAD: usize = 192;

/// Number of rows that are copied to the cache while the state is locked.
const COPIED: usize = 512;

/// The rows that a flush is writing, and the memory that they take.
struct Frozen {
    rows: Arc<Overlay>,
    bytes: usize,
}

/// A row that was read from the layers below the live overlay. Valid until the next freeze.
struct Read {
    key: RowKey,
    /// The hash of the row, or `None` if it does not exist.
    hash: Option<u128>,
}

/// The rows of one replica: an overlay of dirty rows above a store.
pub struct OverlaidRows {
    live: Overlay,
    live_bytes: usize,
    /// The index of the last row that was found. Most rows are written right after they are read.
    last: Cell<usize>,
    /// The last row that was read from the layers below `live`. The write that usually follows need
    /// not look it up again.
    read: RefCell<Option<Read>>,
    frozen: Option<Frozen>,
    cache: RefCell<RowCache>,
    store: Box<dyn Store>,
    hash: u128,
    /// One for each set of tables that [`Self::count_keys`] was called for.
    key_counts: Vec<KeyCount>,
}

impl OverlaidRows {
    /// Creates the rows over `store`, whose rows have the hash `hash`.
    pub fn new(store: Box<dyn Store>, hash: u128) -> Self {
        Self {
            live: Overlay::default(),
            live_bytes: 0,
            last: Cell::new(0),
            read: RefCell::new(None),
            frozen: None,
            cache: RefCell::default(),
            store,
            hash,
            key_counts: Vec::new(),
        }
    }

    /// The store below.
    pub fn store(&self) -> &dyn Store {
        &*self.store
    }

    /// The memory that the dirty rows take, in bytes, including those that are being flushed.
    pub fn dirty_bytes(&self) -> usize {
        self.live_bytes + self.frozen.as_ref().map_or(0, |frozen| frozen.bytes)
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

    /// The index of the row in the live overlay.
    fn find(&self, row: &RowKey) -> Option<usize> {
        let found = self.live.find(row, self.last.get());
        if let Some(index) = found {
            self.last.set(index);
        }
        found
    }

    fn find_mut(&mut self, row: &RowKey) -> Option<&mut Dirty> {
        self.find(row).and_then(|index| self.live.at_mut(index))
    }

    /// Inserts a new row into the live overlay. `below` is the hash of the row that it replaces in
    /// the lower layers, if any.
    fn insert(&mut self, key_bytes: usize, key: RowKey, value: &[u8], hash: u128, below: Option<u128>) {
        self.hash = self.hash.wrapping_sub(below.unwrap_or(0)).wrapping_add(hash);
        self.live_bytes += key_bytes + value.len() + ROW_OVERHEAD;
        self.live.insert(key, Dirty { value: Some(Value::from_slice(value)), hash, fresh: below.is_none() });
    }

    /// Whether a flush is running. A failed flush counts as running forever.
    pub fn is_frozen(&self) -> bool {
        self.frozen.is_some()
    }

    /// Freezes the dirty rows for a flush and starts a new overlay. One flush runs at a time.
    pub fn freeze(&mut self) -> Arc<Overlay> {
        assert!(self.frozen.is_none(), "a flush is already running");
        self.read.take();
        let rows = Arc::new(std::mem::take(&mut self.live));
        self.frozen = Some(Frozen { rows: Arc::clone(&rows), bytes: std::mem::take(&mut self.live_bytes) });
        rows
    }

    /// Copies frozen rows to the cache, after a flush has written them to the store. Begins at row
    /// number `from`, and returns where to continue, or `None` at the end.
    pub fn cache_frozen(&mut self, from: usize) -> Option<usize> {
        let rows = &self.frozen.as_ref()?.rows;
        let cache = self.cache.get_mut();
        let to = from + COPIED;
        for (key, dirty) in (from..to).map_while(|index| rows.row(index)) {
            cache.set(key, dirty.value());
        }
        rows.row(to).map(|_| to)
    }

    /// Removes the frozen rows, when all are in the store and [`Self::cache_frozen`] has reached
    /// the end. To drop them takes milliseconds, so the caller unlocks the state first.
    ///
    /// # Panics
    /// If no flush is running.
    #[must_use = "drop the rows after unlocking the state"]
    pub fn thawed(&mut self) -> Arc<Overlay> {
        self.frozen.take().expect("a flush is running").rows
    }

    /// Reads a row from the cache or the store.
    fn stored(&self, key: &[u8], row: &RowKey) -> io::Result<Option<Value>> {
        if let Some(value) = self.cache.borrow().get(row) {
            return Ok(Some(value));
        }
        let value = self.store.get(key)?;
        if value.is_some() {
            self.cache.borrow_mut().set(row, value.as_deref());
        }
        Ok(value.map(Value::from_vec))
    }

    /// The hash of the row in the layers below the live overlay, or `None` if it does not exist
    /// there.
    fn hash_below(&self, key: &[u8], row: &RowKey) -> io::Result<Option<u128>> {
        if let Some(read) = self.read.take().filter(|read| read.key == *row) {
            return Ok(read.hash);
        }
        if let Some(dirty) = self.frozen.as_ref().and_then(|frozen| frozen.rows.get(row)) {
            return Ok(dirty.value.is_some().then_some(dirty.hash));
        }
        Ok(self.stored(key, row)?.map(|value| row_hash(key, &value)))
    }
}

impl Rows for OverlaidRows {
    fn get(&self, key: &[u8]) -> io::Result<Option<Cow<'_, [u8]>>> {
        let row = RowKey::from(key);
        if let Some(dirty) = self.find(&row).and_then(|index| self.live.at(index)) {
            return Ok(dirty.value().map(Cow::Borrowed));
        }
        let (value, hash) = match self.frozen.as_ref().and_then(|frozen| frozen.rows.get(&row)) {
            Some(dirty) => (dirty.value().map(Cow::Borrowed), dirty.hash),
            None => {
                let value = self.stored(key, &row)?;
                let hash = value.as_ref().map_or(0, |value| row_hash(key, value));
                (value.map(|value| Cow::Owned(value.into_vec())), hash)
            }
        };
        self.read.replace(Some(Read { key: row, hash: value.is_some().then_some(hash) }));
        Ok(value)
    }

    fn scan(&self, from: Bound<&[u8]>, to: Bound<&[u8]>, each: &mut EachRow<'_>) -> io::Result<()> {
        if is_empty(from, to) {
            return Ok(());
        }
        let (first, last) = (from.map(RowKey::from), to.map(RowKey::from));
        let nothing = Overlay::default();
        let frozen = self.frozen.as_ref().map_or(&nothing, |frozen| &*frozen.rows);
        let with_bytes = |(key, dirty): (&RowKey, _)| (key.to_vec(), dirty);
        let mut live = self.live.range(first.clone(), last.clone()).map(with_bytes).peekable();
        let mut frozen = frozen.range(first, last).map(with_bytes).peekable();
        let mut stored = self.store.range(from, to).peekable();
        loop {
            if let Some(Err(_)) = stored.peek() {
                return stored.next().map_or(Ok(()), |row| row.map(|_| ()));
            }
            let stored_key = stored.peek().and_then(|row| row.as_ref().ok()).map(|(key, _)| &key[..]);
            let keys =
                [live.peek().map(|(key, _)| &key[..]), frozen.peek().map(|(key, _)| &key[..]), stored_key];
            let Some(key) = keys.iter().flatten().min().map(|key| key.to_vec()) else {
                return Ok(());
            };
            // Advance every layer that has this key. The topmost one has the current value.
            let in_live = live.next_if(|(k, _)| *k == key);
            let in_frozen = frozen.next_if(|(k, _)| *k == key);
            let in_store = stored.next_if(|row| matches!(row, Ok((k, _)) if k[..] == key[..]));
            let flow = match (in_live.or(in_frozen), in_store) {
                (Some((_, dirty)), _) => dirty.value().map(|value| each(&key, value)),
                (None, Some(Ok((_, value)))) => Some(each(&key, &value)),
                (None, _) => None,
            };
            if flow == Some(ControlFlow::Break(())) {
                return Ok(());
            }
        }
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        for count in &self.key_counts {
            count.before_change(self, key, Some(value))?;
        }
        let hash = row_hash(key, value);
        let row = RowKey::from(key);
        if let Some(dirty) = self.find_mut(&row) {
            let before = std::mem::replace(&mut dirty.hash, hash);
            let old = dirty.value.get_or_insert_default();
            let old_len = old.len();
            if old_len == value.len() {
                // The common case: counters and sessions rarely change their size.
                old.copy_from_slice(value);
            } else {
                *old = Value::from_slice(value);
            }
            self.hash = self.hash.wrapping_sub(before).wrapping_add(hash);
            self.live_bytes = self.live_bytes + value.len() - old_len;
            return Ok(());
        }
        let below = self.hash_below(key, &row)?;
        self.insert(key.len(), row, value, hash, below);
        Ok(())
    }

    fn put_new(&mut self, key: &[u8], value: &[u8]) {
        debug_assert!(matches!(self.get(key), Ok(None) | Err(_)), "the row exists");
        if self.key_counts.iter().any(|count| count.before_change(self, key, Some(value)).is_err()) {
            // This method cannot fail. The next count starts anew, and meets the same error.
            self.key_counts.clear();
        }
        let hash = row_hash(key, value);
        self.insert(key.len(), RowKey::from(key), value, hash, None);
    }

    fn remove(&mut self, key: &[u8]) -> io::Result<()> {
        for count in &self.key_counts {
            count.before_change(self, key, None)?;
        }
        let row = RowKey::from(key);
        let Some(dirty) = self.find_mut(&row) else {
            if let Some(below) = self.hash_below(key, &row)? {
                self.hash = self.hash.wrapping_sub(below);
                self.live_bytes += key.len() + ROW_OVERHEAD;
                self.live.insert(row, Dirty { value: None, hash: 0, fresh: false });
            }
            return Ok(());
        };
        let (hash, value) = (std::mem::take(&mut dirty.hash), dirty.value.take());
        let fresh = dirty.fresh;
        self.hash = self.hash.wrapping_sub(hash);
        self.live_bytes -= value.map_or(0, |old| old.len());
        if fresh {
            self.live_bytes -= key.len() + ROW_OVERHEAD;
            self.live.remove(&row);
        }
        Ok(())
    }

    fn hash(&self) -> u128 {
        self.hash
    }
}

/// Whether no key can be within the bounds. `BTreeMap::range` panics on such bounds.
fn is_empty(from: Bound<&[u8]>, to: Bound<&[u8]>) -> bool {
    match (from, to) {
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        (Bound::Included(a), Bound::Included(b)) => a > b,
        (Bound::Included(a) | Bound::Excluded(a), Bound::Included(b) | Bound::Excluded(b)) => a >= b,
    }
}
