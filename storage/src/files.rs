//! Helpers for files and directories: atomic writes, syncs, permissions and remedies for errors.

use std::fs::{File, Metadata, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::Duration;

/// Writes `content` to `path` atomically and durably: temporary file, fsync, rename, fsync of the
/// directory.
pub(crate) fn write_atomically(path: &Path, content: &[u8]) -> io::Result<()> {
    let temp = path.with_extension("tmp");
    let mut file = File::create(&temp)?;
    file.write_all(content)?;
    file.sync_all()?;
    drop(file);
    std::fs::rename(&temp, path)?;
    sync_parent(path)
}

/// Removes all permissions of other users from `dir` and everything in it. The files contain data
/// of clients, such as chats.
///
/// What belongs to another user keeps its mode, because only its owner may change that: a volume
/// that root shares with the server's group, and `lost+found`.
pub(crate) fn make_private(dir: &Path) -> io::Result<()> {
    restrict(dir, &dir.metadata()?)?;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() && entry.file_name() != "lost+found" {
            make_private(&entry.path())?;
        } else if kind.is_file() {
            restrict(&entry.path(), &entry.metadata()?)?;
        }
    }
    Ok(())
}

fn restrict(path: &Path, metadata: &Metadata) -> io::Result<()> {
    const OTHERS: u32 = 0o077;
    let user = rustix::process::geteuid();
    if metadata.mode() & OTHERS == 0 || !(user.is_root() || user.as_raw() == metadata.uid()) {
        return Ok(());
    }
    std::fs::set_permissions(path, Permissions::from_mode(metadata.mode() & !OTHERS))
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
        _ => String::new(),
    }
}

/// Syncs the directory that contains `path`, after a rename, creation or removal.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    match path.parent() {
        // A relative path with a single component.
        Some(parent) if parent.as_os_str().is_empty() => sync_dir(Path::new(".")),
        Some(parent) => sync_dir(parent),
        None => Ok(()),
    }
}

/// Syncs a directory.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Points the symbolic link `link` at `target` atomically and durably.
pub(crate) fn point(link: &Path, target: &str) -> io::Result<()> {
    let temp = link.with_extension("tmp");
    match std::fs::remove_file(&temp) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    std::os::unix::fs::symlink(target, &temp)?;
    std::fs::rename(&temp, link)?;
    sync_parent(link)
}

/// Syncs `dir` and all files and directories in it.
pub(crate) fn sync_tree(dir: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_tree(&entry.path())?;
        } else {
            File::open(entry.path())?.sync_all()?;
        }
    }
    sync_dir(dir)
}

/// Syncs `dir` and the files in it, but not its subdirectories. Skips files of other users.
pub(crate) fn sync_files(dir: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            match File::open(entry.path()) {
                Err(e) if matches!(e.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::NotFound) => {}
                file => file?.sync_all()?,
            }
        }
    }
    sync_dir(dir)
}

/// Truncates all files in `dir` to length 0.
pub(crate) fn empty_tree(dir: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            empty_tree(&entry.path())?;
        } else {
            File::options().write(true).truncate(true).open(entry.path())?;
        }
    }
    Ok(())
}

/// Locks a server's directory until the result is dropped. `WouldBlock` if another process has the lock.
pub(crate) fn lock(dir: &Path) -> io::Result<File> {
    when_unlocked(|| {
        let dir = File::open(dir)?;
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
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => std::thread::sleep(PAUSE),
            opened => return opened,
        }
    }
    open()
}

/// The free space on the file system of `dir` that this process can use, in bytes.
///
/// # Errors
/// I/O errors.
pub fn free_bytes(dir: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(dir)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}
