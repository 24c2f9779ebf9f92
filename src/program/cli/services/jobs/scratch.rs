//! The temporary directory of a worker, for the files through which its commands report.
//!
//! A worker locks its directory, and the lock ends with its process. So a directory without a lock
//! is left over from a killed worker, and the next worker deletes it.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use tempfile::TempDir;

const PREFIX: &str = "quorate-worker-";
/// Number of attempts to create a directory. Another worker that starts may delete a new directory
/// before it is locked.
const ATTEMPTS: usize = 10;

/// The locked directory of one worker. It is deleted when this is dropped.
#[derive(Debug)]
pub(super) struct Scratch {
    dir: TempDir,
    lock: File,
}

impl Scratch {
    /// Creates a directory in `parent`. First deletes the directories that killed workers left
    /// there.
    ///
    /// # Errors
    /// If no directory can be created or locked.
    pub(super) fn make(parent: &Path) -> io::Result<Self> {
        remove_leftovers(parent);
        for _ in 0..ATTEMPTS {
            let dir = tempfile::Builder::new().prefix(PREFIX).tempdir_in(parent)?;
            if let Some(lock) = locked(dir.path())? {
                return Ok(Self { dir, lock });
            }
        }
        Err(io::Error::other("other programs delete or lock new directories there"))
    }

    /// Returns the directory. Replaces it first if it is gone, as after a cleaning of `/tmp`.
    pub(super) fn renewed(&mut self) -> io::Result<&Path> {
        if !is_at(&self.lock, self.path())? {
            let parent = self.path().parent().ok_or(io::ErrorKind::NotFound)?;
            fs::create_dir_all(parent)?;
            *self = Self::make(parent)?;
        }
        Ok(self.path())
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }
}

/// Locks a directory. Returns `None` if another process has the lock or has deleted the directory.
fn locked(path: &Path) -> io::Result<Option<File>> {
    let dir = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        dir => dir?,
    };
    match dir.try_lock() {
        Ok(()) => {}
        Err(fs::TryLockError::WouldBlock) => return Ok(None),
        Err(fs::TryLockError::Error(error)) => return Err(error),
    }
    Ok(is_at(&dir, path)?.then_some(dir))
}

fn is_at(dir: &File, path: &Path) -> io::Result<bool> {
    let held = dir.metadata()?;
    Ok(fs::symlink_metadata(path).is_ok_and(|there| (there.dev(), there.ino()) == (held.dev(), held.ino())))
}

/// Deletes the directories of killed workers. Ignores errors, for example for directories of other
/// users.
fn remove_leftovers(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let ours = entry.file_name().to_str().is_some_and(|name| name.starts_with(PREFIX));
        if !ours || !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            continue;
        }
        if let Ok(Some(_lock)) = locked(&entry.path())
            && let Err(error) = fs::remove_dir_all(entry.path())
        {
            let path = entry.path();
            tracing::debug!(%error, path = %path.display(), "cannot delete the directory of a killed worker");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_directory_is_replaced() {
        let parent = tempfile::tempdir().unwrap();
        let mut scratch = Scratch::make(parent.path()).unwrap();
        let first = scratch.path().to_owned();
        assert_eq!(scratch.renewed().unwrap(), first);
        fs::remove_dir_all(parent.path()).unwrap();
        assert!(scratch.renewed().unwrap().is_dir());
    }

    #[test]
    fn deletes_only_the_directories_of_killed_workers() {
        let parent = tempfile::tempdir().unwrap();
        let alive = Scratch::make(parent.path()).unwrap();
        fs::write(alive.path().join("progress-1"), "half").unwrap();
        let left = parent.path().join("quorate-worker-dead");
        fs::create_dir(&left).unwrap();
        fs::write(left.join("progress-2"), "half").unwrap();
        for other in ["quorate-other", "worker"] {
            fs::create_dir(parent.path().join(other)).unwrap();
        }
        fs::write(parent.path().join("quorate-worker-file"), "").unwrap();
        let second = Scratch::make(parent.path()).unwrap();
        assert!(!left.exists(), "its worker no longer runs");
        assert!(alive.path().join("progress-1").exists() && second.path().exists());
        assert!(
            parent.path().join("quorate-other").exists()
                && parent.path().join("quorate-worker-file").exists()
        );
        let path = alive.path().to_owned();
        drop(alive);
        assert!(!path.exists());
    }
}
