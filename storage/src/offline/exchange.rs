//! Replaces the files of a surviving server with those of its successor, and keeps the old ones.
//!
//! The directory may be a mount point, so its files move one by one:
//!
//! 1. The caller creates the successor in `set-aside/successor`.
//! 2. A fence keeps servers from starting. From here on, the exchange can only be finished.
//! 3. The old files move to `set-aside/leaving`, which then becomes `set-aside/cluster-ID`.
//! 4. The new files move in, and the fence is removed.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use quorate_service::Millis;
use serde::{Deserialize, Serialize};

use crate::fence::{self, Fence, HELD, INTERRUPTED, NODE, SET_ASIDE};
use crate::files;
use crate::fs::{FileSystem, Os};
use crate::raft_types::NodeId;

const FILE: &str = "predecessor.json";

/// What the survivor of a recovery needs to stop the other servers of its old cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldCluster {
    /// The id of the old cluster.
    pub cluster_id: String,
    /// The survivor's node id in it.
    pub node_id: NodeId,
    /// The peer addresses of its other members.
    pub peers: BTreeMap<NodeId, String>,
    /// The wall-clock time of the recovery.
    pub recovered_ms: Millis,
}

impl OldCluster {
    /// Reads the file in a server's directory; `None` if the server is not a survivor.
    ///
    /// # Errors
    /// If the file is damaged or cannot be read.
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        Self::read_on(&Os, dir)
    }

    /// [`Self::read`] on the file system `fs`.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_on(fs: &dyn FileSystem, dir: &Path) -> io::Result<Option<Self>> {
        match fs.read_text(&dir.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            text => Ok(Some(serde_json::from_str(&text?)?)),
        }
    }

    /// Where the survivor with the directory `dir` keeps its old files.
    pub fn kept_in(&self, dir: &Path) -> PathBuf {
        dir.join(SET_ASIDE).join(format!("cluster-{}", self.cluster_id))
    }
}

/// The exchange in one server's directory. All methods fail only with I/O errors.
pub struct Exchange {
    dir: PathBuf,
    successor: PathBuf,
    leaving: PathBuf,
}

impl Exchange {
    /// Names the directory. Changes nothing yet.
    pub fn new(dir: &Path) -> Self {
        let aside = dir.join(SET_ASIDE);
        Self { dir: dir.to_owned(), successor: aside.join("successor"), leaving: aside.join("leaving") }
    }

    /// Whether [`Self::commit`] was called, but [`Self::finish`] did not succeed.
    pub fn is_committed(&self) -> io::Result<bool> {
        Ok(Fence::read(&self.dir)?.is_some_and(|fence| fence.cause == INTERRUPTED))
    }

    /// Returns the path at which the caller creates the successor. Removes an earlier attempt.
    pub fn prepare(&self) -> io::Result<&Path> {
        if self.successor.try_exists()? {
            fs::remove_dir_all(&self.successor)?;
        }
        Ok(&self.successor)
    }

    /// Decides for the successor.
    pub fn commit(&self, old: &OldCluster) -> io::Result<()> {
        files::write_atomically(&Os, &self.successor.join(FILE), &serde_json::to_vec_pretty(old)?)?;
        fs::create_dir_all(&self.leaving)?;
        let cause = Fence::read(&self.dir)?
            .map_or("a recovery has replaced its cluster".to_owned(), |fence| fence.cause);
        let kept =
            Fence { node_id: old.node_id, cause, only_copy: true, superseded: true, ..Fence::default() };
        kept.write(&self.leaving)?;
        files::sync_parent(&Os, &self.leaving)?;
        let fence = Fence { cause: INTERRUPTED.to_owned(), superseded: false, ..kept };
        files::write_atomically(&Os, &self.dir.join(fence::FILE), &serde_json::to_vec_pretty(&fence)?)
    }

    /// Moves the files. After a crash, call it again.
    pub fn finish(&self) -> io::Result<()> {
        let _lock = files::lock(&Os, &self.dir)?;
        while self.step()? {}
        Ok(())
    }

    /// Makes the next change, and syncs it. Returns false after the last one.
    fn step(&self) -> io::Result<bool> {
        if self.leaving.try_exists()? {
            if !move_one(&self.dir, &self.leaving)? {
                let old = OldCluster::read(&self.successor)?.ok_or(io::ErrorKind::NotFound)?;
                fs::rename(&self.leaving, old.kept_in(&self.dir))?;
                files::sync_parent(&Os, &self.leaving)?;
            }
        } else if self.successor.try_exists()? {
            if !move_one(&self.successor, &self.dir)? {
                fs::remove_dir(&self.successor)?;
            }
        } else {
            fs::remove_file(self.dir.join(fence::FILE))?;
            return files::sync_dir(&Os, &self.dir).map(|()| false);
        }
        Ok(true)
    }
}

/// Moves one of a server's files. Returns false if none is left.
fn move_one(from: &Path, to: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        if [SET_ASIDE, HELD, NODE, "lost+found", fence::FILE].iter().all(|stays| name != *stays) {
            fs::rename(from.join(&name), to.join(&name))?;
            files::sync_dir(&Os, to)?;
            return files::sync_dir(&Os, from).map(|()| true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_each_step_the_directory_is_fenced_and_another_process_can_continue() {
        let dir = tempfile::tempdir().unwrap();
        let old = OldCluster::default();
        let exchange = || Exchange::new(dir.path());
        let successor = exchange().prepare().unwrap().to_owned();
        fs::create_dir_all(&successor).unwrap();
        for name in ["log", "secrets"] {
            fs::write(dir.path().join(name), "old").unwrap();
            fs::write(successor.join(name), "new").unwrap();
        }
        exchange().commit(&old).unwrap();
        while exchange().step().unwrap() {
            assert!(exchange().is_committed().unwrap());
        }
        for name in ["log", "secrets"] {
            assert_eq!(fs::read(dir.path().join(name)).unwrap(), b"new");
            assert_eq!(fs::read(old.kept_in(dir.path()).join(name)).unwrap(), b"old");
        }
        assert_eq!(Fence::read(dir.path()).unwrap(), None);
    }
}
