//! How much disk space a replica needs to flush its tables and to write a snapshot of them.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::State;
use crate::files::tree_size;
use crate::rows::Changes;

/// How often a waiting flush looks at the disk.
const POLL: Duration = Duration::from_millis(250);
/// The log grows during a flush. So a flush leaves it a quarter of its own need, up to this many bytes.
const MAX_MARGIN: u64 = 32 << 20;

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
            if free < needed && self.shared.is_closing.load(Ordering::Relaxed) {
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
