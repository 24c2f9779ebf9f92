//! Finds the records in a server's log, in the format of the book's chapter "Disk format".
//!
//! The harness contains no server code, and this reader verifies no checksums. The log must be intact,
//! except that a kill may have torn its last batch.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// A batch begins at a multiple of this.
const BLOCK: usize = 4096;
/// The bytes before the first entry of a batch. The header uses only the first of them.
const HEADER: usize = 256;
/// The bytes before the content of an entry.
const ENTRY: usize = 25;

/// Identifies an entry on all servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EntryId {
    pub(super) term: u64,
    pub(super) index: u64,
}

/// What one sync has written. The ranges are bytes of `file` that a checksum covers.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) file: PathBuf,
    pub(super) header: Range<usize>,
    pub(super) entries: Vec<(EntryId, Range<usize>)>,
    /// The last entry of the log after this batch.
    pub(super) last: Option<EntryId>,
    /// The last purged entry at that time.
    pub(super) purged: Option<EntryId>,
}

/// Returns the batches of the log in the data directory `dir`, oldest first, without purged ones.
pub(super) fn batches(dir: &Path) -> Vec<Batch> {
    let files = fs::read_dir(dir.join("log")).expect("a log").map(|file| file.expect("a file").path());
    let mut files = Vec::from_iter(files.filter_map(|file| Some((number_of(&file)?, file))));
    files.sort();
    let mut batches = Vec::new();
    for (number, file) in files {
        let bytes = fs::read(&file).expect("a file of the log");
        let mut at = 0;
        while let Some((batch, end)) = read_batch(&file, number, &bytes, at) {
            batches.push(batch);
            at = end.next_multiple_of(BLOCK);
        }
    }
    let purged = batches.last().expect("a batch in the documented format").purged;
    batches.retain(|batch| batch.last >= purged);
    batches
}

fn number_of(file: &Path) -> Option<u64> {
    file.file_name()?.to_str()?.strip_suffix(".wal")?.parse().ok()
}

/// Returns the batch at `start`, and its end. `None` for zeros, a torn batch, or the leftovers of a
/// reused file, which had another number.
fn read_batch(file: &Path, number: u64, bytes: &[u8], start: usize) -> Option<(Batch, usize)> {
    let header = start..start + 6 + little_endian(bytes.get(start + 4..start + 6)?) as usize;
    let mut record = Record(bytes.get(start + 6..header.end)?);
    let [_version, _log, segment, _from, _to, length, _digest] = record.numbers()?;
    // A term, an `Option` with the candidate, and whether it has won.
    let _vote = record.optional::<4>()?;
    let last = record.entry_id()?;
    let _committed = record.entry_id()?;
    let purged = record.entry_id()?;
    if segment != number || !record.0.is_empty() {
        return None;
    }

    let end = (start + HEADER).checked_add(length as usize)?;
    let mut entries = Vec::new();
    let mut at = start + HEADER;
    while at < end {
        let entry = bytes.get(at..at + ENTRY)?;
        let length = little_endian(&entry[4..8]) as usize;
        if length < ENTRY || at + length > end {
            return None;
        }
        let id = EntryId { term: little_endian(&entry[8..16]), index: little_endian(&entry[16..24]) };
        entries.push((id, at..at + length));
        at += length;
    }
    Some((Batch { file: file.to_owned(), header, entries, last, purged }, end))
}

fn little_endian(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// The unread rest of a header's record, which is a sequence of bincode's varints.
struct Record<'a>(&'a [u8]);

impl Record<'_> {
    fn number(&mut self) -> Option<u64> {
        match *self.0.split_off_first()? {
            small @ ..251 => Some(small.into()),
            marker @ 251..254 => self.0.split_off(..2 << (marker - 251)).map(little_endian),
            _ => None,
        }
    }

    fn numbers<const N: usize>(&mut self) -> Option<[u64; N]> {
        let mut numbers = [0; N];
        for number in &mut numbers {
            *number = self.number()?;
        }
        Some(numbers)
    }

    /// Reads an `Option` of `N` numbers.
    fn optional<const N: usize>(&mut self) -> Option<Option<[u64; N]>> {
        if self.number()? == 0 { Some(None) } else { self.numbers().map(Some) }
    }

    fn entry_id(&mut self) -> Option<Option<EntryId>> {
        Some(self.optional()?.map(|[term, index]| EntryId { term, index }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A batch of the file `number` with the entry `index` of term 1, in a log that is purged up to entry 2.
    fn block(number: u8, index: u8) -> Vec<u8> {
        let mut block = vec![0; BLOCK];
        let record = [1, 251, 7, 7, number, 0, 0, 30, 0, 1, 1, 1, 1, 1, 1, 1, index, 0, 1, 1, 2];
        block[4] = record.len() as u8;
        block[6..][..record.len()].copy_from_slice(&record);
        block[HEADER + 4] = 30;
        block[HEADER + 8] = 1;
        block[HEADER + 16] = index;
        block
    }

    #[test]
    fn purged_batches_zeros_and_leftovers_are_not_part_of_the_log() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        fs::create_dir(&log).unwrap();
        fs::write(log.join("8.wal"), [block(8, 1), block(8, 3), vec![0; BLOCK]].concat()).unwrap();
        fs::write(log.join("9.wal"), [block(9, 4), block(2, 5)].concat()).unwrap();
        let found = Vec::from_iter(batches(dir.path()).into_iter().map(|it| (it.header, it.entries)));
        let entry = |index, at| vec![(EntryId { term: 1, index }, at..at + 30)];
        assert_eq!(found, [(BLOCK..BLOCK + 27, entry(3, BLOCK + HEADER)), (0..27, entry(4, HEADER))]);
    }
}
