//! Shortens sled's files of pages (*slabs*) after deletes, and corrects flipped bits in them.
//!
//! Each slab has slots of one size, which is its name. sled moves pages to the first slots, but
//! never shortens a slab that has become empty, or that had free slots when it was opened.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::compaction::MIN_WASTE;
use super::{flipped_bit, journal};
use crate::files::tree_size;
use crate::fs::{Os, free_bytes};

/// The number of slabs. The journal names each by its rank in size, from 1.
const SLABS: usize = 78;
/// A slot ends with the CRC-32 of its other bytes, xor this number.
const CHECKSUM_MASK: u32 = 0xAF;

pub(super) struct Slab {
    path: PathBuf,
    slot_bytes: u64,
    length: u64,
    /// The size of the used slots.
    used: u64,
    /// The end of the last used slot.
    end: u64,
}

/// The slabs of the store in `dir`, if they waste much of a disk with `free` bytes. The journal's
/// position must be that of sled's last flush.
pub(super) fn wasteful(dir: &Path, free: u64) -> io::Result<Option<Vec<Slab>>> {
    Ok(read(dir)?.filter(|slabs| {
        let length: u64 = slabs.iter().map(|slab| slab.length).sum();
        let used: u64 = slabs.iter().map(|slab| slab.used).sum();
        // Flushes need free slots for the new versions of pages. A disk with room keeps them.
        length > used + MIN_WASTE + (2 * used).min(free / 16)
    }))
}

/// The slabs of the store in `dir`, if they are longer than [`MIN_WASTE`] in all.
fn read(dir: &Path) -> io::Result<Option<Vec<Slab>>> {
    let mut slabs = list(dir)?;
    let length: u64 = slabs.iter().map(|slab| slab.length).sum();
    if length <= MIN_WASTE || slabs.len() != SLABS {
        return Ok(None);
    }
    for location in journal::pages(dir)?.locations() {
        let (slab, offset) = locate(&mut slabs, location)?;
        slab.used += slab.slot_bytes;
        slab.end = slab.end.max(offset + slab.slot_bytes);
    }
    Ok(Some(slabs))
}

/// The slabs of the store in `dir`, by rank, without their use.
fn list(dir: &Path) -> io::Result<Vec<Slab>> {
    let mut slabs = Vec::new();
    for entry in std::fs::read_dir(dir.join("slabs"))? {
        let entry = entry?;
        let slot_bytes = entry.file_name().to_string_lossy().parse().map_err(|_| mismatch())?;
        slabs.push(Slab { path: entry.path(), slot_bytes, length: entry.metadata()?.len(), used: 0, end: 0 });
    }
    slabs.sort_unstable_by_key(|slab| slab.slot_bytes);
    Ok(slabs)
}

/// The slab, and the offset of the slot in it, for a `location` in the journal.
fn locate(slabs: &mut [Slab], location: u64) -> io::Result<(&mut Slab, u64)> {
    let rank = (location >> 56) as usize;
    let slot = location & (u64::MAX >> 8);
    let slab = rank.checked_sub(1).and_then(|index| slabs.get_mut(index)).ok_or_else(mismatch)?;
    let offset = slot * slab.slot_bytes;
    Ok((slab, offset))
}

fn mismatch() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "slabs/ does not match the journal")
}

/// Corrects one flipped bit in each used slot of the closed store in `dir`. Returns whether it has
/// corrected any. Only the state hash can confirm the result.
pub(super) fn correct(dir: &Path) -> io::Result<bool> {
    let pages = journal::pages(dir)?;
    let mut slabs = match list(dir) {
        Ok(slabs) if slabs.len() == SLABS => slabs,
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => return Err(mismatch()),
    };
    let mut is_corrected = false;
    for location in pages.locations() {
        let (slab, offset) = locate(&mut slabs, location)?;
        is_corrected |= slab.correct(offset)?;
    }
    Ok(is_corrected)
}

/// The size of the slots of each slab.
pub(super) fn slot_sizes(dir: &Path) -> io::Result<Vec<u64>> {
    let entries = std::fs::read_dir(dir.join("slabs"))?.collect::<io::Result<Vec<_>>>()?;
    Ok(entries.iter().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
}

/// Frees the space of a flush that has failed or was interrupted. The store in `dir` must be closed.
pub(super) fn trim_closed(dir: &Path) -> io::Result<()> {
    // If the slabs cannot be read, sled reports that better.
    let Ok(Some(slabs)) = wasteful(dir, free_bytes(dir)?) else { return Ok(()) };
    // After a power cut, an older journal could point to the slots that are cut off.
    journal::sync(dir)?;
    slabs.iter().try_for_each(Slab::trim)
}

/// Whether a copy of all slabs might not fit into `free` bytes.
pub(super) fn are_cramped(dir: &Path, free: u64) -> io::Result<bool> {
    Ok(free / 2 <= tree_size(&Os, &dir.join("slabs"))?.len)
}

impl Slab {
    /// Corrects one flipped bit in the slot at `offset`. Returns whether it had one.
    fn correct(&self, offset: u64) -> io::Result<bool> {
        let mut slot = vec![0; self.slot_bytes as usize];
        if File::open(&self.path)?.read_exact_at(&mut slot, offset).is_err() {
            // That page is lost, which sled reports.
            return Ok(false);
        }
        if !flipped_bit::correct_record(&mut slot, CHECKSUM_MASK) {
            return Ok(false);
        }
        let file = File::options().write(true).open(&self.path)?;
        file.write_all_at(&slot, offset)?;
        file.sync_data()?;
        Ok(true)
    }

    /// Cuts off the free slots at the end. No read of them may be running.
    pub(super) fn trim(&self) -> io::Result<()> {
        if self.end < self.length {
            File::options().write(true).open(&self.path)?.set_len(self.end)?;
        }
        Ok(())
    }
}
