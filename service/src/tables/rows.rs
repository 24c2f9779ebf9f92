//! The storage interface of typed tables: rows of bytes.

use std::borrow::Cow;
use std::cell::{RefCell, RefMut};
use std::io;
use std::ops::{Bound, ControlFlow};

use serde::Serialize;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::key::Key;
use super::prefix_into;
use crate::codec;

/// A callback that receives the key and value of each row, until it breaks.
pub type EachRow<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// Passing a removed row that is still stored takes about as long as passing this many in a draft.
pub const STORED_ROW_STEPS: u64 = 8;

/// The rows of one replica, ordered by key.
///
/// After an error, the replica must stop.
pub trait Rows {
    /// Returns the value at `key`, or `None` if there is no row.
    ///
    /// # Errors
    /// If the row cannot be read.
    fn get(&self, key: &[u8]) -> io::Result<Option<Cow<'_, [u8]>>>;

    /// Calls `each` with the rows within the bounds, in key order, until it breaks.
    ///
    /// # Errors
    /// If a row cannot be read.
    fn scan(&self, from: Bound<&[u8]>, to: Bound<&[u8]>, each: &mut EachRow<'_>) -> io::Result<()>;

    /// Like [`Self::scan`]. Returns the work of passing rows that were removed: 1 for each in memory, and
    /// [`STORED_ROW_STEPS`] for each that is still stored.
    #[doc(hidden)]
    fn scan_past_removed(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        each: &mut EachRow<'_>,
    ) -> io::Result<u64> {
        self.scan(from, to, each).map(|()| 0)
    }

    /// Sets the value at `key`.
    ///
    /// # Errors
    /// If the previous value cannot be read.
    fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()>;

    /// Sets the value at a key that has never had a row, without looking it up.
    fn put_new(&mut self, key: &[u8], value: &[u8]);

    /// Removes the row at `key`, if there is one.
    ///
    /// # Errors
    /// If the value of the row cannot be read.
    fn remove(&mut self, key: &[u8]) -> io::Result<()>;

    /// The state hash: the wrapping sum of [`row_hash`] over all rows.
    fn hash(&self) -> u128;
}

/// The hash of one row, as part of the state hash (XXH3, 128 bits). It detects accidental
/// differences, but not manipulation.
#[inline]
pub fn row_hash(key: &[u8], value: &[u8]) -> u128 {
    xxh3_128_with_seed(value, xxh3_64(key))
}

/// Reused buffers, to avoid allocations for each operation.
#[derive(Default)]
pub struct Scratch {
    /// For the keys of rows.
    pub(super) key: RefCell<KeyBuffer>,
    /// For the values of rows.
    value: RefCell<Vec<u8>>,
}

impl Scratch {
    /// Encodes `value` into the buffer.
    #[doc(hidden)]
    pub fn encode(&self, value: &impl Serialize) -> RefMut<'_, Vec<u8>> {
        let mut buffer = self.empty();
        codec::encode_into(value, &mut buffer);
        buffer
    }

    /// The buffer for a value.
    pub(super) fn empty(&self) -> RefMut<'_, Vec<u8>> {
        let mut buffer = self.value.borrow_mut();
        buffer.clear();
        buffer
    }
}

/// Builds the keys of rows. Reuses the prefix if the table stays the same.
#[derive(Default)]
pub(super) struct KeyBuffer {
    bytes: Vec<u8>,
    prefix: usize,
    /// The namespace and table of the current prefix.
    of: (&'static str, &'static str),
}

impl KeyBuffer {
    /// The key of the row for `key` in the table.
    pub(super) fn row<K: Key>(&mut self, namespace: &'static str, table: &'static str, key: &K) -> &[u8] {
        // Comparing addresses is fast. The same text at another address only rebuilds the prefix.
        if std::ptr::eq(self.of.0, namespace) && std::ptr::eq(self.of.1, table) {
            self.bytes.truncate(self.prefix);
        } else {
            prefix_into(namespace, table, &mut self.bytes);
            self.prefix = self.bytes.len();
            self.of = (namespace, table);
        }
        key.encode_into(&mut self.bytes);
        &self.bytes
    }
}
