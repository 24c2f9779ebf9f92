//! Helpers for files and directories: atomic writes, syncs, locks and remedies for errors.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use rustix::io::Errno;

use crate::fs::{File, FileSystem, Open};

/// Maximum number of syncs that [`sync_each`] runs at once. Each one needs a thread and a descriptor.
const CONCURRENT_SYNCS: usize = 16;

/// Writes `content` to `path` atomically and durably: temporary file, fsync, rename, fsync of the
/// directory.
///
/// # Errors
/// I/O errors.
pub fn write_atomically(fs: &dyn FileSystem, path: &Path, content: &[u8]) -> io::Result<()> {
    let temp = path.with_extension("tmp");
    let mut file = fs.open(&temp, Open::REPLACE)?;
    file.write_all(content)?;
    file.sync_all()?;
    drop(file);
    fs.rename(&temp, path)?;
    sync_parent(fs, path)
}

/// Like [`write_atomically`], and first creates the file's directory if that is missing.
///
/// # Errors
/// I/O errors.
pub fn write_with_parent(fs: &dyn FileSystem, path: &Path, content: &[u8]) -> io::Result<()> {
    if let Some(dir) = path.parent() {
        fs.create_dirs(dir, 0o700)?;
        sync_parent(fs, dir)?;
    }
    write_atomically(fs, path, content)
}

/// The remedy for an I/O error at `path`, to append to its message; empty if none is known.
pub(crate) fn remedy(path: &Path, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            let owner = path.metadata().map_or_else(
                |_| String::new(),
                |metadata| {
                    format!(
                        ", but it belongs to user {} (mode {:o})",
                        metadata.uid(),
                        metadata.mode() & 0o7777
                    )
                },
            );
            let us = rustix::process::geteuid().as_raw();
            format!(
                ". This process runs as user {us}{owner}. Change the owner of the directory with chown -R, \
                 or run the server as its owner"
            )
        }
        io::ErrorKind::ReadOnlyFilesystem => {
            ". The file system is mounted read-only. If dmesg shows no disk error, mount it for writing"
                .to_owned()
        }
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            ". Free some space on that disk, then start the server again".to_owned()
        }
        io::ErrorKind::NotADirectory => ". A file exists in place of a directory: move it away".to_owned(),
        _ if is_unreadable(error) => {
            ". Check the disk. If the error repeats, `quorate recover plan DIR…` shows the next step"
                .to_owned()
        }
        _ => String::new(),
    }
}

/// Syncs the directory that contains `path`, after a rename, creation or removal.
///
/// # Errors
/// I/O errors.
pub fn sync_parent(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    parent_of(path).map_or(Ok(()), |parent| sync_dir(fs, parent))
}

/// The directory that contains `path`; `None` for the root.
pub fn parent_of(path: &Path) -> Option<&Path> {
    // The parent of a relative path with a single component is empty.
    path.parent().map(|parent| if parent.as_os_str().is_empty() { Path::new(".") } else { parent })
}

/// Syncs a directory.
///
/// # Errors
/// I/O errors.
pub fn sync_dir(fs: &dyn FileSystem, dir: &Path) -> io::Result<()> {
    fs.open(dir, Open::READ)?.sync_all()
}

/// Points the symbolic link `link` at `target` atomically and durably.
pub(crate) fn point(fs: &dyn FileSystem, link: &Path, target: &str) -> io::Result<()> {
    let temp = link.with_extension("tmp");
    match fs.remove_file(&temp) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    fs.symlink(Path::new(target), &temp)?;
    fs.rename(&temp, link)?;
    sync_parent(fs, link)
}

/// Calls `sync` for all `items` concurrently, so that a slow disk costs the time of one sync. A crash can
/// leave any of them undone, so none may depend on another. A simulated disk gets them in order.
pub(crate) fn sync_each<T: Sync>(
    fs: &dyn FileSystem,
    items: &[T],
    sync: impl Fn(&T) -> io::Result<()> + Sync,
) -> io::Result<()> {
    if fs.is_simulated() {
        return items.iter().try_for_each(sync);
    }
    let next = AtomicUsize::new(0);
    let take = || items.get(next.fetch_add(1, Ordering::Relaxed));
    let work = || std::iter::from_fn(take).try_for_each(&sync);
    thread::scope(|scope| {
        // If a thread cannot start, the others do its share.
        let spawn = |_| thread::Builder::new().name("sync".to_owned()).spawn_scoped(scope, work).ok();
        let helpers = Vec::from_iter((1..items.len().min(CONCURRENT_SYNCS)).map_while(spawn));
        let mut result = work();
        for helper in helpers {
            result = result.and(helper.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        }
        result
    })
}

/// Syncs files and directories concurrently, in any order.
///
/// # Errors
/// I/O errors.
pub fn sync_paths<P: AsRef<Path> + Sync>(fs: &dyn FileSystem, paths: &[P]) -> io::Result<()> {
    sync_each(fs, paths, |path| fs.open(path.as_ref(), Open::READ)?.sync_all())
}

/// Syncs an open `file` and its directory `dir` concurrently.
pub(crate) fn sync_with_dir(fs: &dyn FileSystem, file: &dyn File, dir: &Path) -> io::Result<()> {
    sync_each(fs, &[file, &*fs.open(dir, Open::READ)?], |file| file.sync_all())
}

/// Lists the real directory `dir`, and all files and directories in it.
pub(crate) fn list_tree(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            paths.extend(list_tree(&entry.path())?);
        } else {
            paths.push(entry.path());
        }
    }
    paths.push(dir.to_owned());
    Ok(paths)
}

/// Syncs `dir` and the files in it, but not its subdirectories. Skips files of other users.
pub(crate) fn sync_files(fs: &dyn FileSystem, dir: &Path) -> io::Result<()> {
    let mut paths = fs.file_names(dir)?.map(|name| Ok(dir.join(name?))).collect::<io::Result<Vec<_>>>()?;
    paths.push(dir.to_owned());
    sync_each(fs, &paths, |path| match fs.open(path, Open::READ) {
        Err(e)
            if path != dir
                && matches!(e.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::NotFound) =>
        {
            Ok(())
        }
        file => file?.sync_all(),
    })
}

/// Truncates all files in the real directory `dir` to length 0.
pub(crate) fn empty_tree(dir: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            empty_tree(&entry.path())?;
        } else {
            std::fs::File::options().write(true).truncate(true).open(entry.path())?;
        }
    }
    Ok(())
}

/// Locks a server's directory until the result is dropped. `WouldBlock` if another process has the lock.
pub(crate) fn lock(fs: &dyn FileSystem, dir: &Path) -> io::Result<Box<dyn File>> {
    when_unlocked(|| {
        let dir = fs.open(dir, Open::READ)?;
        dir.try_lock()?;
        Ok(dir)
    })
}

/// Calls `open`, and retries for about a second while it returns `WouldBlock`.
///
/// Between fork and exec, a child of this process holds the locks of all files that this process
/// has open or has just closed. sled starts one whenever it opens a store.
pub(crate) fn when_unlocked<R>(mut open: impl FnMut() -> io::Result<R>) -> io::Result<R> {
    const ATTEMPTS: u32 = 100;
    const PAUSE: Duration = Duration::from_millis(10);
    for _ in 1..ATTEMPTS {
        match open() {
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => thread::sleep(PAUSE),
            opened => return opened,
        }
    }
    open()
}

/// Whether `error` shows that a file has wrong contents. An unknown error does not: a server that takes
/// intact files for damaged gives up its vote, and sets them aside.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

/// Whether the disk could not read the data, as with a bad sector, or a wrong checksum in btrfs or ZFS.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::IO)
}

/// A file that was read despite bad sectors.
pub(crate) struct Remains {
    /// Its contents, with zeros in the place of the unreadable blocks.
    pub(crate) bytes: Vec<u8>,
    /// The offsets of those blocks.
    pub(crate) unreadable: BTreeSet<usize>,
}

impl Remains {
    /// A bad sector makes a whole page of the kernel's cache unreadable.
    const BLOCK: usize = 4096;

    /// Reads the file at once, or else block by block.
    pub(crate) fn read(fs: &dyn FileSystem, path: &Path) -> io::Result<Self> {
        let mut unreadable = BTreeSet::new();
        match fs.read(path) {
            Err(error) if is_unreadable(&error) => {}
            read => return Ok(Self { bytes: read?, unreadable }),
        }
        let file = fs.open(path, Open::READ)?;
        let mut bytes = vec![0; file.size()? as usize];
        for (offset, part) in (0..).step_by(Self::BLOCK).zip(bytes.chunks_mut(Self::BLOCK)) {
            match file.read_exact_at(part, offset as u64) {
                Err(error) if is_unreadable(&error) => {
                    part.fill(0);
                    unreadable.insert(offset);
                }
                read => read?,
            }
        }
        Ok(Self { bytes, unreadable })
    }
}

/// The error for a thread that cannot start. The operating system's own has the kind `WouldBlock`, which
/// here means that another process has the lock.
pub(crate) fn no_thread(error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!(
        "cannot start a thread: {error}. Raise the limit on threads, such as `TasksMax` or `--pids-limit`"
    ))
}

/// The size of some files, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct TreeSize {
    /// The sum of their lengths.
    pub len: u64,
    /// What they take on the disk.
    pub allocated: u64,
}

/// Measures the files below `path`. Those that are removed meanwhile count as empty.
///
/// # Errors
/// I/O errors.
pub fn tree_size(fs: &dyn FileSystem, path: &Path) -> io::Result<TreeSize> {
    match fs.metadata(path) {
        Ok(found) if found.is_dir => fs.names(path)?.try_fold(TreeSize::default(), |sum, name| {
            let TreeSize { len, allocated } = tree_size(fs, &path.join(name?))?;
            Ok(TreeSize { len: sum.len + len, allocated: sum.allocated + allocated })
        }),
        Ok(found) => Ok(TreeSize { len: found.len, allocated: found.allocated }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(TreeSize::default()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::{Condvar, Mutex};

    use super::*;
    use crate::fs::Os;

    #[test]
    fn syncs_overlap() {
        let begun = Mutex::new(0);
        let changed = Condvar::new();
        let wait_for_the_others = |(): &()| {
            let mut begun = begun.lock();
            *begun += 1;
            changed.notify_all();
            let waited =
                changed.wait_while_for(&mut begun, |n| *n < CONCURRENT_SYNCS, Duration::from_secs(60));
            if waited.timed_out() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
        };
        sync_each(&Os, &[(); 3 * CONCURRENT_SYNCS], wait_for_the_others).unwrap();
        assert_eq!(*begun.lock(), 3 * CONCURRENT_SYNCS);
    }

    #[test]
    fn any_failed_sync_fails_all() {
        let items = Vec::from_iter(0..2 * CONCURRENT_SYNCS);
        for failing in &items {
            let sync = |item: &usize| if item == failing { Err(Errno::IO.into()) } else { Ok(()) };
            assert!(sync_each(&Os, &items, sync).is_err_and(|error| is_unreadable(&error)), "{failing}");
        }
    }
}
