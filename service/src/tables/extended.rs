//! Rows with an optional second value, which is stored as an [extension](codec::extend).
//!
//! A row without it has the same bytes as one from [`Tables::put`]. `get` and `range` skip it, and
//! `put` removes it.

use std::ops::{Bound, ControlFlow};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::key::Key;
use super::timed::Timed;
use super::{Table, Tables, View};
use crate::codec::{self, CodecError};

const TAG: u32 = 1;

/// Reads rows together with their extensions.
pub trait Extended: Timed {
    /// Returns what `decode` makes of the record at `key`, or `None` if there is no row.
    fn get_record<K: Key, V, R>(
        &self,
        table: &Table<K, V>,
        key: &K,
        decode: impl Fn(&[u8]) -> Result<R, CodecError>,
    ) -> Option<R>;

    /// Calls `each` with what `decode` makes of the rows within `bounds`, in key order, until it breaks.
    fn range_records<K: Key, V, R>(
        &self,
        table: &Table<K, V>,
        bounds: (Bound<&K>, Bound<&K>),
        decode: impl FnMut(&[u8]) -> Result<R, CodecError>,
        each: impl FnMut(K, R) -> ControlFlow<()>,
    );

    /// Returns the value at `key` and its extension, or `None` if there is no row.
    fn get_extended<K: Key, V: DeserializeOwned, E: DeserializeOwned>(
        &self,
        table: &Table<K, V>,
        key: &K,
    ) -> Option<(V, Option<E>)> {
        self.get_record(table, key, |record| codec::decode_extended(record, TAG))
    }
}

macro_rules! extended {
    ($($what:ty),*) => {$(
        impl Extended for $what {
            fn get_record<K: Key, V, R>(
                &self,
                table: &Table<K, V>,
                key: &K,
                decode: impl Fn(&[u8]) -> Result<R, CodecError>,
            ) -> Option<R> {
                self.scope.get(self.rows, self.scratch, table, key, decode)
            }

            fn range_records<K: Key, V, R>(
                &self,
                table: &Table<K, V>,
                bounds: (Bound<&K>, Bound<&K>),
                decode: impl FnMut(&[u8]) -> Result<R, CodecError>,
                each: impl FnMut(K, R) -> ControlFlow<()>,
            ) {
                self.scope.range(self.rows, table, bounds, decode, each);
            }
        }
    )*};
}

extended!(View<'_>, Tables<'_>);

impl Tables<'_> {
    /// Sets the value at `key`, and its extension.
    #[doc(hidden)]
    pub fn put_extended<K: Key, V: Serialize, E: Serialize>(
        &mut self,
        table: &Table<K, V>,
        key: &K,
        value: &V,
        extension: Option<&E>,
    ) {
        self.put_record(table, key, |record| {
            codec::encode_into(value, record);
            if let Some(extension) = extension {
                codec::extend(record, TAG, extension);
            }
        });
    }

    /// Sets the row at `key` to the record that `encode` appends to an empty buffer.
    #[doc(hidden)]
    pub fn put_record<K: Key, V>(&mut self, table: &Table<K, V>, key: &K, encode: impl FnOnce(&mut Vec<u8>)) {
        let mut record = self.scratch.empty();
        encode(&mut record);
        self.write(table, key, record.len(), |rows, row| rows.put(row, &record));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::{MemRows, Scratch};

    #[test]
    fn an_extension_is_optional_and_plain_reads_skip_it() {
        const NUMBERS: Table<u32, u8> = Table::new("numbers");
        let (mut rows, scratch) = (MemRows::default(), Scratch::default());
        let mut tables = Tables::new(&mut rows, &scratch, "s");
        tables.put_extended(&NUMBERS, &1, &7, Some(&9_u8));
        tables.put_extended(&NUMBERS, &2, &8, None::<&u8>);
        assert_eq!(tables.get_extended(&NUMBERS, &1), Some((7, Some(9_u8))));
        assert_eq!(tables.get_extended(&NUMBERS, &2), Some((8, None::<u8>)));
        assert_eq!(tables.get(&NUMBERS, &1), Some(7));
        assert_eq!(tables.damage(), None);
        let values: Vec<&[u8]> = rows.iter().map(|(_, value)| value).collect();
        assert_eq!(values, [&b"\x01\x07+\x01\x01\x09"[..], &b"\x01\x08"[..]]);
    }
}
