//! Keeps the bursts of a flush out of the log's way.
//!
//! sled writes all changed pages at once, and then syncs them. The disk works through that backlog before it
//! syncs the log again, so no write commits meanwhile. sled offers no pause between two pages. But a file can have
//! the attribute `sync` (`chattr +S`), with which each write waits for the disk. Then the log waits for only a
//! few pages.
//!
//! The attribute changes no bytes and no guarantee. A file system that lacks it just keeps its bursts.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

use super::slabs;

/// A slab is paced only if a sync for each page leaves at least this many bytes a second. So small pages and slow
/// disks keep their speed.
const MIN_RATE: f64 = 32e6;

/// Decides which slabs have the attribute.
#[derive(Default)]
pub(super) struct Pacing {
    /// The fastest sync so far. The slower ones have waited for other writes.
    sync_time: Option<Duration>,
}

impl Pacing {
    /// Adjusts the slabs of the store in `dir` to a disk that has just synced a small write in this `time`.
    pub(super) fn note_sync(&mut self, dir: &Path, time: Duration) {
        if self.sync_time.is_some_and(|fastest| fastest <= time) {
            return;
        }
        self.sync_time = Some(time);
        if let Err(error) = pace_from(dir, (time.as_secs_f64() * MIN_RATE) as u64) {
            tracing::debug!(%error, "flushes are not paced");
        }
    }
}

/// Gives the attribute to exactly the slabs whose slots have at least `min_bytes`.
fn pace_from(dir: &Path, min_bytes: u64) -> io::Result<()> {
    for slot_bytes in slabs::slot_sizes(dir)? {
        let slab = File::open(dir.join("slabs").join(slot_bytes.to_string()))?;
        let flags = ioctl_getflags(&slab)?;
        if flags.contains(IFlags::SYNC) != (slot_bytes >= min_bytes) {
            ioctl_setflags(&slab, flags ^ IFlags::SYNC)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{FlushMeta, SledStore, Store as _};

    /// The slot size of the smallest paced slab. Panics if a larger one is not paced.
    fn smallest_paced(dir: &Path) -> Option<u64> {
        let is_paced = |size: &u64| {
            let slab = File::open(dir.join(format!("slabs/{size}"))).unwrap();
            ioctl_getflags(slab).unwrap().contains(IFlags::SYNC)
        };
        let (paced, others): (Vec<u64>, Vec<u64>) =
            slabs::slot_sizes(dir).unwrap().into_iter().partition(is_paced);
        let smallest = paced.into_iter().min()?;
        assert!(others.iter().all(|size| *size < smallest));
        Some(smallest)
    }

    /// On a disk, because a file system in memory lacks the attribute.
    fn store() -> (tempfile::TempDir, SledStore) {
        let dir = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        let store = SledStore::open(dir.path()).unwrap();
        (dir, store)
    }

    #[test]
    fn a_flush_paces_the_later_ones_but_the_build_of_new_tables_runs_at_full_speed() {
        let (dir, store) = store();
        store.fill(&[(b"key", b"value")]).unwrap();
        store.sync().unwrap();
        assert_eq!(smallest_paced(dir.path()), None);
        store.flush(&mut std::iter::empty(), &FlushMeta::default()).unwrap();
        assert!(smallest_paced(dir.path()).is_some());
    }

    #[test]
    fn the_fastest_sync_since_the_start_decides() {
        let (dir, _store) = store();
        let after = |pacing: &mut Pacing, micros| {
            pacing.note_sync(dir.path(), Duration::from_micros(micros));
            smallest_paced(dir.path())
        };
        let mut pacing = Pacing::default();
        assert_eq!(
            [1_000, 250, 30_000].map(|micros| after(&mut pacing, micros)),
            [32_768, 8_192, 8_192].map(Some)
        );
        // The directory has moved to a slow disk.
        assert_eq!(after(&mut Pacing::default(), 30_000), Some(1 << 20));
    }
}
