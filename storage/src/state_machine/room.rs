//! How much disk space a replica needs to flush its tables and to write a snapshot of them.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::State;
use crate::files::tree_size;

/// How often a waiting flush looks at the disk.
const POLL: Duration = Duration::from_millis(250);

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

    /// Whether other files have taken the room of the next flush.
    pub(super) fn may_lack_room(&self) -> io::Result<bool> {
        let (peak, free) = (self.peak()?, self.free_bytes());
        Ok(free < peak.total() && self.missing_for(peak).is_ok_and(|missing| free < missing))
    }

    /// Waits until this many bytes are free. A flush that fails would stop the server, also at each start.
    pub(super) async fn await_room(&self, needed: u64) -> io::Result<()> {
        if self.free_bytes() < needed {
            tracing::error!(needed, free = self.free_bytes(), "flush waits for disk space, free some");
        }
        while self.free_bytes() < needed {
            if self.shared.is_closing.load(Ordering::Relaxed) {
                return Err(io::Error::new(
                    io::ErrorKind::StorageFull,
                    "the disk has no room for the last flush",
                ));
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    /// If the free space is unknown, a flush just tries.
    fn free_bytes(&self) -> u64 {
        self.fs().free_bytes(self.dir()).unwrap_or(u64::MAX)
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
