//! How much disk space a replica needs to flush its tables, and to write or install a snapshot of them.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::State;
use crate::files::tree_size;
use crate::fs::Open;
use crate::rows::Changes;
use crate::{identity, snapshot};

/// How often a waiting flush checks the disk.
const POLL: Duration = Duration::from_millis(250);
/// The log grows during a flush. So a flush leaves it a quarter of its own need, up to this many bytes.
const MAX_MARGIN: u64 = 32 << 20;

/// What the tables and one snapshot may take on the disk, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Peak {
    tables: u64,
    snapshot: u64,
    /// The part of the snapshot that goes into pages.
    paged: u64,
}

impl Peak {
    /// The space for both.
    pub fn total(self) -> u64 {
        self.tables + self.snapshot
    }
}

/// What is known about the disk.
#[derive(Default)]
pub(super) struct Space {
    /// Bytes that snapshots must leave free.
    reserve: AtomicU64,
    /// Whether the file system has no sparse files, once that has mattered.
    lacks_holes: OnceLock<bool>,
}

impl State {
    /// Sets how many bytes snapshots must leave free on the disk, for the log.
    pub fn keep_free(&self, bytes: u64) {
        self.shared.space.reserve.store(bytes, Ordering::Relaxed);
    }

    /// How many bytes snapshots must leave free on the disk.
    pub fn reserve(&self) -> u64 {
        self.shared.space.reserve.load(Ordering::Relaxed)
    }

    /// Estimates the peak for the current rows. Does not use the disk.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn peak(&self) -> io::Result<Peak> {
        let replica = self.replica()?;
        let size = replica.size();
        let dirty = replica.rows().dirty_bytes() as u64;
        let apart = if replica.rows().store().separates_values() { size.large } else { 0 };
        let paged = size.snapshot_bytes() - apart;
        // A page's slot is up to a quarter larger than the page, and a flush may copy every page. A changed
        // value also exists twice until its flush has ended.
        let tables = 2 * (paged + paged / 4) + apart + dirty.min(apart);
        Ok(Peak { tables, snapshot: size.snapshot_bytes(), paged })
    }

    /// Waits until the disk has room for the `changes`. A flush that fails would stop the server, also at each
    /// start.
    pub(super) async fn await_room(&self, mut changes: Changes) -> io::Result<Changes> {
        let for_pages = self.free_bytes().saturating_sub(2 * self.dirty_bytes()? as u64 + MAX_MARGIN);
        let store = self.store()?;
        let checking = move || Ok(store.is_cramped(for_pages).then_some(store));
        let Some(store) = self.run_now(checking).await? else { return Ok(changes) };
        let preparing = move || {
            // If the calculation fails, the flush just tries. It also reports a write that has failed here.
            let needed = store.prepare_flush(&mut changes.sorted()).unwrap_or(0);
            Ok((changes, needed))
        };
        let (changes, needed) = self.run(preparing).await?;
        self.await_free(needed).await.map(|()| changes)
    }

    async fn await_free(&self, needed: u64) -> io::Result<()> {
        let mut free = self.free_bytes();
        let mut is_reported = false;
        while free < needed + MAX_MARGIN.min(needed / 4) {
            if free < needed && !std::mem::replace(&mut is_reported, true) {
                tracing::error!(needed, free, "flush waits for disk space, free some");
            }
            if free < needed && self.shared.flushes.is_closing.load(Ordering::Relaxed) {
                return Err(io::Error::new(
                    io::ErrorKind::StorageFull,
                    "the disk has no room for the last flush",
                ));
            }
            tokio::time::sleep(POLL).await;
            let before = std::mem::replace(&mut free, self.free_bytes());
            if free >= needed.max(before) {
                // Nothing takes space now, so the flush needs no margin.
                break;
            }
        }
        Ok(())
    }

    /// If the free space is unknown, a flush just tries.
    fn free_bytes(&self) -> u64 {
        self.fs().free_bytes(self.dir()).unwrap_or(u64::MAX)
    }

    /// The free space that a snapshot and a flush, or a snapshot and the build of its tables, still need. The
    /// build may take `borrowed` bytes from elsewhere. The result is at most [`Peak::total`].
    ///
    /// A flush or a snapshot reuses or frees the space of its predecessor. A build writes new files, so the
    /// spare slots and the gaps of the current tables are of no use to it. No flush runs during a build.
    ///
    /// # Errors
    /// I/O errors.
    pub fn missing_for(&self, peak: Peak, borrowed: u64) -> io::Result<u64> {
        let fs = &**self.fs();
        let tables = tree_size(fs, &self.dir().join("state"))?.allocated;
        let scratch = self.reading().old_rows.upgrade().map_or(0, |old_rows| old_rows.saved_bytes());
        let snapshots = tree_size(fs, &self.snapshots_dir())?.allocated + scratch;
        let least = snapshot::room_with_holes(peak.snapshot, peak.paged);
        let build = if least < peak.snapshot && self.lacks_holes() { peak.snapshot } else { least };
        let for_tables = peak.tables.saturating_sub(tables).max(build.saturating_sub(borrowed));
        Ok(for_tables + peak.snapshot.saturating_sub(snapshots))
    }

    /// Whether the file system cannot free a part of a file. The probe is beyond the end of one that never grows.
    fn lacks_holes(&self) -> bool {
        *self.shared.space.lacks_holes.get_or_init(|| {
            let file = self.fs().open(&self.dir().join(identity::FILE), Open::WRITE);
            let punched = file.and_then(|file| file.punch_hole(file.size()?, 1));
            punched.is_err_and(|error| error.kind() == io::ErrorKind::Unsupported)
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_machine::Registry;

    use super::*;
    use crate::log::LogOptions;
    use crate::node_disk;
    use crate::state_machine::tests::create;

    #[tokio::test]
    async fn tables_that_have_room_for_a_flush_have_none_for_a_build() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("data");
        create(&dir).await;
        let disk = node_disk::open(&dir, Registry::new(), &LogOptions::default()).unwrap();
        // Even the files of empty tables are larger than this.
        let peak = Peak { tables: 250, snapshot: 100, paged: 100 };
        assert_eq!(disk.state.missing_for(peak, 0).unwrap(), 200);
        assert_eq!(disk.state.missing_for(peak, 30).unwrap(), 170);
    }
}
