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
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

/// After this time, the rest of a flush is a burst. On a slow disk, a sync for each page could take minutes.
pub(super) const LIMIT: Duration = Duration::from_secs(2);
/// Smaller pages are not worth a sync each.
const MIN_PAGE_BYTES: u64 = 32 << 10;
/// The burst of a smaller slab delays nobody.
const MIN_SLAB_BYTES: u64 = 2 << 20;

/// Runs a `flush` of the store in `dir`, and paces it for at most `limit`.
pub(super) fn paced<R>(dir: &Path, limit: Duration, flush: impl FnOnce() -> R) -> R {
    let slabs = large_slabs(dir).unwrap_or_default();
    if slabs.is_empty() {
        return flush();
    }
    let set_all = |is_paced| {
        for slab in &slabs {
            if let Err(error) = set_paced(slab, is_paced) {
                tracing::debug!(%error, is_paced, "cannot set the pace of a flush");
            }
        }
    };
    set_all(true);
    thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        let end_pacing = move || {
            // Both the limit and the end of the flush are errors here.
            let _ = ended.recv_timeout(limit);
            set_all(false);
        };
        if thread::Builder::new().name("flush-pace".to_owned()).spawn_scoped(scope, end_pacing).is_err() {
            set_all(false);
        }
        flush()
    })
}

/// Opens the slabs that are worth pacing. The name of each is the size of its slots.
fn large_slabs(dir: &Path) -> io::Result<Vec<File>> {
    let mut slabs = Vec::new();
    for entry in std::fs::read_dir(dir.join("slabs"))? {
        let entry = entry?;
        let page_bytes = entry.file_name().to_str().and_then(|name| name.parse().ok());
        if page_bytes >= Some(MIN_PAGE_BYTES) && entry.metadata()?.len() >= MIN_SLAB_BYTES {
            slabs.push(File::open(entry.path())?);
        }
    }
    Ok(slabs)
}

fn set_paced(slab: &File, is_paced: bool) -> io::Result<()> {
    let mut flags = ioctl_getflags(slab)?;
    flags.set(IFlags::SYNC, is_paced);
    Ok(ioctl_setflags(slab, flags)?)
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;
    use tokio::time::Instant;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(60);
    /// The names and the lengths of three slabs. Only the first is worth pacing.
    const SLABS: [(&str, u64); 3] = [("32768", 2 << 20), ("28672", 64 << 20), ("65536", 1 << 20)];

    /// On a disk, because a file system in memory lacks the attribute.
    fn store() -> TempDir {
        let dir = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        std::fs::create_dir(dir.path().join("slabs")).unwrap();
        for (name, length) in SLABS {
            File::create(dir.path().join("slabs").join(name)).unwrap().set_len(length).unwrap();
        }
        dir
    }

    fn are_paced(dir: &TempDir) -> [bool; 3] {
        let flags = |name| ioctl_getflags(File::open(dir.path().join("slabs").join(name)).unwrap()).unwrap();
        SLABS.map(|(name, _)| flags(name).contains(IFlags::SYNC))
    }

    #[test]
    fn large_slabs_of_large_pages_are_paced_only_during_a_flush() {
        let dir = store();
        assert_eq!(paced(dir.path(), PATIENCE, || are_paced(&dir)), [true, false, false]);
        assert_eq!(are_paced(&dir), [false; 3]);
        assert!(
            std::panic::catch_unwind(|| paced(dir.path(), PATIENCE, || panic!("a damaged page"))).is_err()
        );
        assert_eq!(are_paced(&dir), [false; 3]);
    }

    #[test]
    fn a_slow_flush_goes_on_at_full_speed() {
        let dir = store();
        let begun = Instant::now();
        paced(dir.path(), Duration::from_millis(1), || {
            while are_paced(&dir)[0] {
                assert!(begun.elapsed() < PATIENCE, "the flush is still paced");
                thread::yield_now();
            }
        });
    }
}
