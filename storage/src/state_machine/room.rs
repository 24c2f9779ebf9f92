//! How much disk space a replica needs to flush its tables and to write a snapshot of them.

use std::io;

use super::State;
use crate::files::tree_size;

/// What the tables and one snapshot may take on the disk, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Peak {
    tables: u64,
    snapshot: u64,
}

impl Peak {
    /// The space for both.
    pub fn total(self) -> u64 {
        self.tables + self.snapshot
    }
}

impl State {
    /// Estimates the peak for the current rows. Does not use the disk.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn peak(&self) -> io::Result<Peak> {
        let replica = self.replica()?;
        let (size, dirty) = (replica.size(), replica.rows().dirty_bytes() as u64);
        let apart = if replica.rows().store().separates_values() { size.large } else { 0 };
        let paged = size.snapshot_bytes() - apart;
        // A page's slot is up to a quarter larger than the page, and a flush may copy every page. A changed
        // value also exists twice until its flush has ended.
        let tables = 2 * (paged + paged / 4) + apart + dirty.min(apart);
        Ok(Peak { tables, snapshot: size.snapshot_bytes() })
    }

    /// The part of the `peak` that the files do not have yet. A flush or a snapshot reuses or frees the
    /// space of its predecessor, so neither changes the sum of this and the used space.
    ///
    /// # Errors
    /// I/O errors.
    pub fn missing_for(&self, peak: Peak) -> io::Result<u64> {
        let fs = &**self.fs();
        let tables = tree_size(fs, &self.dir().join("state"))?.allocated;
        let snapshots = tree_size(fs, &self.snapshots_dir())?.allocated;
        Ok(peak.tables.saturating_sub(tables) + peak.snapshot.saturating_sub(snapshots))
    }
}
