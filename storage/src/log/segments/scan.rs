//! Reads everything that is intact in the files of a damaged log.
//!
//! `recovery.rs` stops at the first batch that it cannot read. This module goes on: each batch begins
//! at a block and has its own header, so the next one can be found without the damaged one.
//!
//! It corrects one flipped bit in a header. No other server has a copy of a header, and only the last
//! one proves where the log ended.

use std::io;
use std::path::Path;

use super::batch::{BLOCK, HEADER, Header};
use super::disk;
use crate::files::{Remains, is_unreadable};
use crate::fs::{FileSystem, Open};
use crate::log::extent::Extent;
use crate::raft_types::Entry;

/// What the intact header of a batch says.
#[derive(Debug, Clone)]
pub(in crate::log) struct BatchBounds {
    /// The end of the log before the batch.
    pub(in crate::log) from: u64,
    /// The end of the log after the batch.
    pub(in crate::log) to: u64,
    /// The vote and the bounds of the log after the batch.
    pub(in crate::log) extent: Extent,
}

/// Where [`scan`] has met blocks that the disk cannot read.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::log) struct BadBlocks {
    pub(in crate::log) anywhere: bool,
    /// In the last batch that has an intact header.
    pub(in crate::log) in_last_batch: bool,
    /// Where a later batch would begin. The end of the log is then unknown.
    pub(in crate::log) after_last_batch: bool,
}

/// Calls `visit` for each batch in `dir` that has an intact header, oldest first. Among the batch's
/// entries, `None` stands for one or more that cannot be read.
pub(in crate::log) fn scan(
    fs: &dyn FileSystem,
    dir: &Path,
    mut visit: impl FnMut(BatchBounds, Vec<Option<Entry>>),
) -> io::Result<BadBlocks> {
    let numbers = disk::numbers(fs, dir)?;
    let mut bad = BadBlocks::default();
    let mut log = random_number(fs, dir, &numbers)?;
    for number in numbers {
        let Remains { bytes: file, unreadable } = Remains::read(fs, &dir.join(disk::name(number)))?;
        bad.anywhere |= !unreadable.is_empty();
        let mut at = 0;
        // A correction is slow, so it is tried only where the next batch would begin.
        let mut next_batch = 0;
        while at < file.len() {
            let mut header = Header::read(&file[at..]);
            if header.is_none() && at == next_batch {
                header = Header::read_corrected(&file[at..]);
            }
            // A reused file also has the batches that were written under its old number.
            let header = header
                .filter(|header| header.segment == number && header.log == *log.get_or_insert(header.log));
            let Some(header) = header else {
                bad.after_last_batch |= at == next_batch && unreadable.contains(&at);
                at += BLOCK;
                continue;
            };
            let entries = header.intact_entries(&file[at..]);
            next_batch = at + header.batch_length() as usize;
            bad.in_last_batch = unreadable.range(at..next_batch).next().is_some();
            bad.after_last_batch = false;
            at = next_batch;
            visit(BatchBounds { from: header.from, to: header.to, extent: header.extent }, entries);
        }
    }
    Ok(bad)
}

/// The random number of the log, from the beginning of a file, where no client's value can be.
fn random_number(fs: &dyn FileSystem, dir: &Path, numbers: &[u64]) -> io::Result<Option<u64>> {
    for &number in numbers {
        let mut bytes = [0; HEADER];
        match fs.open(&dir.join(disk::name(number)), Open::READ)?.read_exact_at(&mut bytes, 0) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof || is_unreadable(&error) => continue,
            read => read?,
        }
        if let Some(header) = Header::read(&bytes) {
            return Ok(Some(header.log));
        }
    }
    Ok(None)
}
