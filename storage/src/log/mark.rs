//! The log mark: the end of the log on disk, kept in a separate file.
//!
//! A log that ends early can be the result of an interrupted write or of lost acknowledged records.
//! The log itself cannot distinguish them. So after each sync, and before the writes are
//! acknowledged, the end of the log is written to this file (Alagappan et al., "Protocol-Aware
//! Recovery for Consensus-Based Storage", FAST '18).
//!
//! Invariants:
//! - The mark is never ahead of the synced log, so a log that ends before it has lost records.
//! - The mark is not synced. After a kill of the process it is exact; after a power cut it may be
//!   older.
//! - Writes alternate between two slots in separate blocks, so a torn write damages only one mark.
//!
//! A slot contains a checksum of the rest (4 bytes), the length of the record (2 bytes), and the
//! record: an increasing number and the [`LogMark`]. All integers are little-endian.

use std::io;
use std::path::Path;

use quorate_service::codec;
use rustix::fs::OFlags;

use super::LogMark;
use crate::files;
use crate::fs::{File, FileSystem, Open};

/// The name of the file, in the server's directory.
pub(crate) const FILE: &str = "log-mark";

/// Each slot has its own block, so damage to one block leaves the other slot intact.
const SLOT_BYTES: u64 = 4096;
const SLOTS: u64 = 2;
const HEADER: usize = 6;
/// Maximum size of a record. A slot fits into one sector, which disks write atomically.
const MAX_RECORD: usize = 512 - HEADER;

/// The open file. One writer at a time.
#[derive(Debug)]
pub(super) struct MarkFile {
    file: Box<dyn File>,
    /// The number of the last written mark. Its parity selects the slot.
    number: u64,
    record: Vec<u8>,
    /// The last mark could not be written. Logged once. Until a mark is written, a lost end of the
    /// log may go undetected.
    failed: bool,
}

impl MarkFile {
    /// Reads the newest intact mark in `dir`, and its number. `None` if the file is missing or
    /// damaged, or if a crash interrupted its creation. `identity.json` distinguishes these cases
    /// ([`crate::identity::Stored`]).
    pub(super) fn read(fs: &dyn FileSystem, dir: &Path) -> io::Result<Option<(u64, LogMark)>> {
        let file = match fs.open(&dir.join(FILE), Open::READ) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let slots = (0..SLOTS).map(|slot| read_slot(&*file, slot)).collect::<io::Result<Vec<_>>>()?;
        Ok(slots.into_iter().flatten().max_by_key(|(number, _)| *number))
    }

    /// Opens or creates the file in `dir`, writes `mark` to both slots and syncs them. `number` is
    /// that of the newest mark so far.
    pub(super) fn begin(fs: &dyn FileSystem, dir: &Path, number: u64, mark: &LogMark) -> io::Result<Self> {
        let file = fs.open(&dir.join(FILE), Open { flags: OFlags::RDWR | OFlags::CREATE, mode: 0o600 })?;
        // Allocates the blocks, so that later writes need no free space. A file that was cut keeps
        // its contents: they may have the only intact mark.
        let length = file.size()?;
        file.write_all_at(&vec![0; (SLOTS * SLOT_BYTES).saturating_sub(length) as usize], length)?;
        let mut begun = Self { file, number, record: Vec::new(), failed: false };
        for _ in 0..SLOTS {
            begun.write(mark)?;
        }
        files::sync_with_dir(fs, &*begun.file, dir)?;
        Ok(begun)
    }

    /// Records `mark` as the end of the log on disk, after a sync. An error does not stop the log.
    pub(super) fn note(&mut self, mark: &LogMark) {
        match self.write(mark) {
            Ok(()) => self.failed = false,
            Err(error) if !self.failed => {
                self.failed = true;
                tracing::warn!(%error, file = FILE, "log mark not written");
            }
            Err(_) => {}
        }
    }

    fn write(&mut self, mark: &LogMark) -> io::Result<()> {
        self.number += 1;
        self.record.clear();
        self.record.extend([0; HEADER]);
        codec::encode_into(&(self.number, mark), &mut self.record);
        let length = self.record.len() - HEADER;
        assert!(length <= MAX_RECORD, "a mark of {length} bytes");
        self.record[4..HEADER].copy_from_slice(&(length as u16).to_le_bytes());
        let checksum = crc32fast::hash(&self.record[4..]);
        self.record[..4].copy_from_slice(&checksum.to_le_bytes());
        self.file.write_all_at(&self.record, self.number % SLOTS * SLOT_BYTES)
    }
}

/// Reads the number and the mark in a slot; `None` if they are damaged.
fn read_slot(file: &dyn File, slot: u64) -> io::Result<Option<(u64, LogMark)>> {
    let mut bytes = [0; HEADER + MAX_RECORD];
    match file.read_exact_at(&mut bytes, slot * SLOT_BYTES) {
        Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    }
    let length = usize::from(u16::from_le_bytes([bytes[4], bytes[5]]));
    let Some(record) = bytes.get(HEADER..HEADER + length) else { return Ok(None) };
    if crc32fast::hash(&bytes[4..HEADER + length]).to_le_bytes() != bytes[..4] {
        return Ok(None);
    }
    Ok(codec::decode(record).ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::Os;
    use crate::raft_types::log_id;

    fn mark(end: u64) -> LogMark {
        LogMark { last: Some(log_id(1, end / 10)), vote: None, end }
    }

    fn found(dir: &Path) -> Option<LogMark> {
        MarkFile::read(&Os, dir).unwrap().map(|(_, mark)| mark)
    }

    #[test]
    fn the_newest_intact_mark_is_found() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(found(dir.path()), None);
        let mut file = MarkFile::begin(&Os, dir.path(), 0, &mark(10)).unwrap();
        for end in [20, 30, 40] {
            file.note(&mark(end));
            assert_eq!(found(dir.path()), Some(mark(end)));
        }
        let path = dir.path().join(FILE);
        let whole = std::fs::read(&path).unwrap();
        let mut ends = std::collections::BTreeSet::new();
        for at in (0..64).chain(SLOT_BYTES as usize..SLOT_BYTES as usize + 64) {
            let mut bytes = whole.clone();
            bytes[at] ^= 4;
            std::fs::write(&path, &bytes).unwrap();
            let Some(mark) = found(dir.path()) else { panic!("damage to byte {at} affects both slots") };
            ends.insert(mark.end);
        }
        assert_eq!(ends.into_iter().collect::<Vec<_>>(), [30, 40]);
    }
}
