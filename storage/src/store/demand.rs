//! Calculates the free disk space that a flush needs, by compressing the changed pages as sled will.
//!
//! The result must not be too low, because a failed flush stops the server. It must not be much too high
//! either, because a flush that waits in vain keeps deletes from freeing the disk. Free slots do not count:
//! they may have other sizes, and sled moves unchanged pages into them.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write as _};
use std::path::Path;

use sled::InlineArray;

use super::values::UNIT;
use super::{COMPRESSION_LEVEL, Change, META_ROW, PAGE_ROWS, is_large, journal, slabs};

/// For the position of the flush, and the last blocks of the files.
const FIXED_BYTES: u64 = 64 << 10;
/// The size of the fields of a page, or of its record in the journal, besides the keys.
const HEADER_BYTES: u64 = 64;
/// What the pointer to a large value adds to a compressed page.
const POINTER_BYTES: u64 = 24;

type Tree = sled::Tree<PAGE_ROWS>;
type Rows = BTreeMap<InlineArray, InlineArray>;

/// The space for the large values among `changes`, and for new copies of the pages that they touch.
pub(super) fn of(tree: &Tree, dir: &Path, changes: &mut dyn Iterator<Item = Change<'_>>) -> io::Result<u64> {
    let starts = journal::pages(dir)?.starts();
    let slots = slabs::slot_sizes(dir)?;
    let read = |number: usize| Page::read(tree, &starts[number], starts.get(number + 1));
    let mut changes = std::iter::once((META_ROW.to_vec(), Some(&[][..]))).chain(changes).peekable();
    // The journal gets a record for each changed page, and may then be merged into a new file.
    let records: u64 = starts.iter().map(|start| HEADER_BYTES + start.len() as u64).sum();
    let mut bytes = FIXED_BYTES + 2 * records;
    let mut previous = 0;
    for number in 0..starts.len() {
        let is_within = |(key, _): &Change<'_>| starts.get(number + 1).is_none_or(|end| key < end);
        if !changes.peek().is_some_and(is_within) {
            continue;
        }
        let mut page = read(number)?;
        let old_rows = page.rows.len();
        while let Some(change) = changes.next_if(is_within) {
            page.change(change)?;
        }
        if page.removed == old_rows && previous + 1 < number {
            // A page that loses all its rows is merged into the one before it.
            bytes += read(number - 1)?.room(&slots)?;
        }
        bytes += page.room(&slots)?;
        previous = number;
    }
    Ok(bytes)
}

/// A page as the flush will leave it.
#[derive(Default)]
struct Page {
    rows: Rows,
    /// The number of removed rows.
    removed: usize,
    /// The bytes of the new large values.
    large: u64,
    /// The compressed bytes besides the rows.
    overhead: u64,
    /// The compressed bytes of the rows that have moved to new pages.
    split: u64,
}

impl Page {
    fn read(tree: &Tree, start: &[u8], end: Option<&Vec<u8>>) -> io::Result<Self> {
        let is_after = |key: &[u8]| end.is_some_and(|end| key >= &end[..]);
        let rows = tree.range(start..).take_while(|row| !row.as_ref().is_ok_and(|(key, _)| is_after(key)));
        let overhead = HEADER_BYTES + (start.len() + end.map_or(0, Vec::len)) as u64;
        Ok(Self { rows: rows.collect::<io::Result<_>>()?, overhead, ..Self::default() })
    }

    fn change(&mut self, (key, value): Change<'_>) -> io::Result<()> {
        let key = InlineArray::from(&key[..]);
        let Some(mut value) = value else {
            self.removed += usize::from(self.rows.remove(&key).is_some());
            return Ok(());
        };
        if is_large(value) {
            self.large += (value.len() as u64).next_multiple_of(UNIT);
            self.overhead += POINTER_BYTES;
            value = &[];
        }
        self.rows.insert(key, value.into());
        if self.rows.len() >= PAGE_ROWS {
            let half = std::iter::from_fn(|| self.rows.pop_first()).take(PAGE_ROWS / 2);
            self.split += HEADER_BYTES + compressed(half)?;
        }
        Ok(())
    }

    /// The disk space for the page and its large values, with these sizes of `slots`.
    fn room(self, slots: &[u64]) -> io::Result<u64> {
        if self.rows.is_empty() && self.split == 0 {
            return Ok(0);
        }
        let bytes = self.overhead + self.split + compressed(self.rows.into_iter())?;
        // sled compresses the header with the rows, which changes the result a little.
        let bytes = bytes + bytes / 32;
        let slot = slots.iter().copied().filter(|slot| *slot >= bytes && self.split == 0).min();
        // The sizes after a split are unknown. A slot is at most half as large again as its page.
        Ok(self.large + slot.unwrap_or(bytes + bytes / 2))
    }
}

/// The size of `rows` in sled's format.
fn compressed(rows: impl Iterator<Item = (InlineArray, InlineArray)>) -> io::Result<u64> {
    let mut out = BufWriter::new(zstd::Encoder::new(Vec::new(), COMPRESSION_LEVEL)?);
    for bytes in rows.flat_map(|(key, value)| [key, value]) {
        out.write_all(&(bytes.len() as u64).to_le_bytes())?;
        out.write_all(&bytes)?;
    }
    Ok(out.into_inner()?.finish()?.len() as u64)
}
