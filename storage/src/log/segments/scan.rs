//! Reads everything that is intact in the files of a damaged log.
//!
//! `recovery.rs` stops at the first batch that it cannot read. This module goes on: each batch begins
//! at a block and has its own header, so the next one can be found without the damaged one.

use std::io;
use std::path::Path;

use super::batch::{BLOCK, HEADER, Header};
use super::disk;
use crate::fs::{FileSystem, Open};
use crate::log::extent::Extent;
use crate::raft_types::Entry;

/// Which headers count as intact.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Headers {
    /// Only those that match their checksum.
    AsFound,
    /// Also those that do after the correction of one bit. No other server has a copy of a header, and
    /// only the last one proves where the log ended.
    Corrected,
}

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

/// Calls `visit` for each batch in `dir` that has an intact header, oldest first. Among the batch's
/// entries, `None` stands for one or more that cannot be read.
pub(in crate::log) fn scan(
    fs: &dyn FileSystem,
    dir: &Path,
    headers: Headers,
    mut visit: impl FnMut(BatchBounds, Vec<Option<Entry>>),
) -> io::Result<()> {
    let numbers = disk::numbers(fs, dir)?;
    let mut log = random_number(fs, dir, &numbers)?;
    for number in numbers {
        let file = fs.read(&dir.join(disk::name(number)))?;
        let mut at = 0;
        // A correction is slow, so it is tried only where the next batch would begin.
        let mut next_batch = 0;
        while at < file.len() {
            let mut header = Header::read(&file[at..]);
            if header.is_none() && headers == Headers::Corrected && at == next_batch {
                header = Header::read_corrected(&file[at..]);
            }
            // A reused file also has the batches that were written under its old number.
            let header = header
                .filter(|header| header.segment == number && header.log == *log.get_or_insert(header.log));
            let Some(header) = header else {
                at += BLOCK;
                continue;
            };
            let entries = header.intact_entries(&file[at..]);
            at += header.batch_length() as usize;
            next_batch = at;
            visit(BatchBounds { from: header.from, to: header.to, extent: header.extent }, entries);
        }
    }
    Ok(())
}

/// The random number of the log, from the beginning of a file, where no client's value can be.
fn random_number(fs: &dyn FileSystem, dir: &Path, numbers: &[u64]) -> io::Result<Option<u64>> {
    for &number in numbers {
        let mut bytes = [0; HEADER];
        match fs.open(&dir.join(disk::name(number)), Open::READ)?.read_exact_at(&mut bytes, 0) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => continue,
            read => read?,
        }
        if let Some(header) = Header::read(&bytes) {
            return Ok(Some(header.log));
        }
    }
    Ok(None)
}
