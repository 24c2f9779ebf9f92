//! The store: the rows on disk, as the last flush wrote them. Only this folder uses sled.
//!
//! The store is one ordered map of bytes. All tables of all services share it, by the prefixes of their keys.
//! It changes only by whole flushes, and each one includes a [`FlushMeta`] that says which log entry the rows
//! belong to:
//!
//! ```text
//! \0                        the FlushMeta: entry 100, revision 412, the hash of all rows
//! SERVICE \0 TABLE \0 KEY   a value, or where a large one is
//! ```
//!
//! sled rewrites a whole page to change one row, so large values are in files of their own (`values`).
//! [`Store`] is a trait so that the simulator can replace sled.

mod compaction;
mod demand;
mod flat;
mod flipped_bit;
mod frames;
mod journal;
mod mending;
mod pacing;
mod packing;
mod reads;
mod slabs;
mod sled_store;
mod space;
mod values;
mod writer;
mod writes;

#[cfg(test)]
mod tests;

use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};

use quorate_service::Millis;
use serde::{Deserialize, Serialize};

pub(crate) use self::flat::FlatStore;
pub(crate) use self::mending::mend_values;
pub use self::sled_store::{SledStore, catches_panics};
use self::values::is_large;
use crate::log::LogMark;
use crate::raft_types::{LogId, StoredMembership};

/// Maximum number of rows in a page. sled opens a store only with the number that it was created
/// with.
const PAGE_ROWS: usize = 1024;

/// The level of zstd for pages.
const COMPRESSION_LEVEL: i32 = 1;

type Db = sled::Db<PAGE_ROWS>;

/// The key of the [`FlushMeta`]. It sorts before all other keys, which start with a letter.
const META_ROW: &[u8] = &[0];

/// The position of a flush, written in the same atomic batch as the rows.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct FlushMeta {
    /// The log id of the last entry that the rows contain.
    pub applied: Option<LogId>,
    /// The membership as of `applied`.
    pub membership: StoredMembership,
    /// The last revision that the rows contain.
    pub revision: u64,
    /// The logged time as of `revision`.
    pub time: Millis,
    /// The sum of the hashes of all rows. Equal on all replicas at the same revision.
    pub hash: u128,
    /// The end of the log on disk at the time of the flush. A log that ends earlier has lost
    /// records.
    pub mark: LogMark,
}

/// A key and its value.
pub type Row = (Vec<u8>, Vec<u8>);

/// A key, and its value unless that takes a read of its own.
pub type LazyRow = (Vec<u8>, Option<Vec<u8>>);

/// A key, and its new value or `None` for a removal.
pub type Change<'a> = (Vec<u8>, Option<&'a [u8]>);

/// An ordered key-value store. After a crash, it contains the rows as of the last flush.
///
/// After a write has failed or panicked, all handles refuse further writes, and nothing more reaches
/// the disk, not even when the store is closed or dropped.
pub trait Store: Send {
    /// A new handle to the same store, for another thread.
    fn handle(&self) -> Box<dyn Store>;

    /// The directory of the store.
    fn dir(&self) -> &Path;

    /// The position of the last flush, or `None` in a new store.
    ///
    /// # Errors
    /// If it cannot be read.
    fn meta(&self) -> io::Result<Option<FlushMeta>>;

    /// The value at `key`, or `None`.
    ///
    /// # Errors
    /// If it cannot be read.
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// The rows within the bounds, in key order, without their large values. The iterator ends after
    /// an error.
    fn scan(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Box<dyn Iterator<Item = io::Result<LazyRow>>>;

    /// Like [`Self::scan`], with all values.
    fn range(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Box<dyn Iterator<Item = io::Result<Row>> + '_> {
        let load = move |(key, value): LazyRow| match value {
            Some(value) => Ok(Some((key, value))),
            // A flush may have removed the row meanwhile.
            None => self.get(&key).map(|value| Some((key, value?))),
        };
        Box::new(self.scan(from, to).filter_map(move |row| row.and_then(load).transpose()))
    }

    /// Writes `changes`, which are in the order of their keys, and `meta` as one atomic batch, and
    /// syncs it. Reads may see a part of the changes meanwhile.
    ///
    /// # Errors
    /// If the batch cannot be written or synced. The node must then stop. The disk has none of the
    /// batch, or all of it if the error came after its last write.
    fn flush(&self, changes: &mut dyn Iterator<Item = Change<'_>>, meta: &FlushMeta) -> io::Result<()>;

    /// Whether a copy of all pages might not fit into `_free` bytes.
    fn is_cramped(&self, _free: u64) -> bool {
        false
    }

    /// Returns spare space to the disk, and calculates how many free bytes a flush of `_changes` then needs.
    /// This takes about as long as the flush.
    ///
    /// # Errors
    /// If the store cannot be read or written.
    fn prepare_flush(&self, _changes: &mut dyn Iterator<Item = Change<'_>>) -> io::Result<u64> {
        Ok(0)
    }

    /// Writes rows without syncing them, to fill a new store.
    ///
    /// # Errors
    /// If the rows cannot be written.
    fn fill(&self, rows: &[(&[u8], &[u8])]) -> io::Result<()>;

    /// Syncs all earlier writes.
    ///
    /// # Errors
    /// If the sync fails.
    fn sync(&self) -> io::Result<()>;

    /// Checks that no write has failed. Waits for a running one.
    ///
    /// # Errors
    /// The error of the write that has failed.
    fn check_writable(&self) -> io::Result<()>;

    /// Whether large values are kept apart from other rows.
    fn separates_values(&self) -> bool;

    /// Keeps large values apart from other rows from now on, also after a restart. The next flush
    /// moves the existing ones. Builds before disk format 7 cannot read such a store.
    ///
    /// # Errors
    /// I/O errors.
    fn separate_values(&self) -> io::Result<()>;

    /// Whether [`Self::compact`] may have work. Never waits.
    fn wants_compaction(&self) -> bool {
        false
    }

    /// Frees some memory and disk space of removed rows. The disk has `_free` bytes left. No row changes.
    ///
    /// # Errors
    /// As [`Self::flush`].
    fn compact(&self, _free: u64) -> io::Result<()> {
        Ok(())
    }

    /// The files and directories that exist as long as the store does.
    ///
    /// # Errors
    /// I/O errors.
    fn files(&self) -> io::Result<Vec<PathBuf>>;

    /// A file of the last flush that somebody deleted, if any.
    ///
    /// # Errors
    /// I/O errors.
    fn missing(&self) -> io::Result<Option<PathBuf>>;

    /// Does the writes that dropping the last handle would do, so that the caller sees their errors.
    ///
    /// # Errors
    /// If this or an earlier write has failed. No flush is lost, but this process cannot open the
    /// store again.
    fn settle(&self) -> io::Result<()> {
        Ok(())
    }

    /// Closes a store after a failed write, and frees its disk space.
    fn abandon(self: Box<Self>);
}
