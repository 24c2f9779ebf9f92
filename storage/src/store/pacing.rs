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
/// A flush may take this much longer than [`MIN_RATE`] allows. Beyond that, the disk has become slower.
const MARGIN: Duration = Duration::from_secs(1);

/// What the disk has shown in one flush of sled.
#[derive(Debug, Clone, Copy)]
pub(super) struct Timing {
    /// The size of the pages, and how long it took to write and sync them.
    pub(super) bytes: u64,
    pub(super) write_time: Duration,
    /// How long a small write to the journal took to sync.
    pub(super) sync_time: Duration,
}

/// Decides which slabs have the attribute.
#[derive(Default)]
pub(super) struct Pacing {
    /// The fastest sync since the last slow flush. The others have waited for other writes.
    sync_time: Option<Duration>,
}

impl Pacing {
    /// Adjusts the slabs of the store in `dir` after a flush.
    pub(super) fn adjust(&mut self, dir: &Path, Timing { bytes, write_time, sync_time }: Timing) {
        let is_slow = write_time > MARGIN + Duration::from_secs_f64(bytes as f64 / MIN_RATE);
        if is_slow || self.sync_time.is_none_or(|fastest| sync_time < fastest) {
            self.sync_time = Some(sync_time);
            pace_from(dir, (sync_time.as_secs_f64() * MIN_RATE) as u64);
        }
    }

    /// Removes the attribute. The next start may have another disk, or a release that does not know it.
    pub(super) fn end(&mut self, dir: &Path) {
        if self.sync_time.take().is_some() {
            pace_from(dir, u64::MAX);
        }
    }
}

/// Gives the attribute to exactly the slabs whose slots have at least `min_bytes`.
fn pace_from(dir: &Path, min_bytes: u64) {
    let adjust = |slot_bytes: u64| -> io::Result<()> {
        let slab = File::open(dir.join("slabs").join(slot_bytes.to_string()))?;
        let flags = ioctl_getflags(&slab)?;
        if flags.contains(IFlags::SYNC) != (slot_bytes >= min_bytes) {
            ioctl_setflags(&slab, flags ^ IFlags::SYNC)?;
        }
        Ok(())
    };
    if let Err(error) = slabs::slot_sizes(dir).and_then(|sizes| sizes.into_iter().try_for_each(adjust)) {
        tracing::debug!(%error, "cannot set the pace of flushes");
    }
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
    fn only_the_tables_of_a_running_server_are_paced() {
        let (dir, store) = store();
        store.fill(&[(b"key", b"value")]).unwrap();
        store.sync().unwrap();
        assert_eq!(smallest_paced(dir.path()), None);
        store.flush(&mut std::iter::empty(), &FlushMeta::default()).unwrap();
        assert!(smallest_paced(dir.path()).is_some());
        store.settle().unwrap();
        assert_eq!(smallest_paced(dir.path()), None);
    }

    #[test]
    fn the_fastest_sync_since_the_last_slow_flush_decides() {
        let (dir, _store) = store();
        let mut pacing = Pacing::default();
        let mut after = |sync_us, write_secs| {
            let sync_time = Duration::from_micros(sync_us);
            let timing = Timing { bytes: 100 << 20, write_time: Duration::from_secs(write_secs), sync_time };
            pacing.adjust(dir.path(), timing);
            smallest_paced(dir.path()).unwrap()
        };
        assert_eq!([after(1_000, 1), after(250, 1), after(30_000, 4)], [32_768, 8_192, 8_192]);
        // The disk becomes slow, and recovers.
        assert_eq!([after(30_000, 40), after(40_000, 2), after(250, 1)], [1 << 20, 1 << 20, 8_192]);
    }
}
