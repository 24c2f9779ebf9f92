//! The fence of a server that must not use its directory again: `DIR/fenced.json`.
//!
//! If a server loses log entries that it had acknowledged, majorities may have counted its copy of
//! them. So it never starts again as the same node. All its files are moved to
//! `DIR/set-aside/node-N`, and the server rejoins under a new node id.
//!
//! A fence also stops a server that still has entries which all other servers lost
//! ([`Fence::only_copy`]). Such a directory is never set aside automatically: a person must decide.
//! The same holds after a recovery of its cluster, and after `quorate cluster remove`.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::files;
use crate::fs::{FileSystem, Os};
use crate::raft_types::NodeId;

/// The name of the fence file, in a server's directory.
pub const FILE: &str = "fenced.json";
/// The name of the directory for fenced replicas, in a server's directory.
pub const SET_ASIDE: &str = "set-aside";
/// A file in a server's directory with which its local fault detector records that an operator
/// holds the server down. Servers ignore it.
pub const HELD: &str = "held";
/// The directory, in a server's directory, in which `quorate node` keeps its own files. Servers ignore
/// it.
pub const NODE: &str = "node";

/// The cause in the fence while a recovery replaces the files.
pub(crate) const INTERRUPTED: &str =
    "a recovery was interrupted; run the same `quorate recover apply` again to finish it";
/// The token of the first administrator, which `quorate cluster init` writes.
pub const ADMIN_TOKEN: &str = "admin.token";
/// The certificate of the cluster's authority, for callers.
pub const AUTHORITY: &str = "ca.pem";
/// Files of the server that are not part of its replica, with their temporary names. A replica that
/// replaces this one joins with the keys in `secrets`.
const OF_SERVER: [&str; 6] = ["secrets", "secrets.tmp", ADMIN_TOKEN, "admin.tmp", AUTHORITY, "ca.tmp"];

/// Whether the entry `name` of a server's directory is part of the current replica.
pub(crate) fn is_of_replica(name: &OsStr) -> bool {
    let others = [SET_ASIDE, HELD, NODE, "lost+found"];
    others.iter().chain(&OF_SERVER).all(|other| name != *other)
}

/// Why a server's directory is fenced, and what the server needs to rejoin.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// The node id that must not be used again.
    pub node_id: NodeId,
    /// The evidence, as text for people.
    pub cause: String,
    /// Peer addresses of the other members at the time of the fence.
    #[serde(default)]
    pub peers: Vec<String>,
    /// The other servers lost committed entries, and this directory may have the only copy of them.
    #[serde(default)]
    pub only_copy: bool,
    /// A recovery has replaced this server's cluster. `only_copy` is then set, too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub superseded: bool,
    /// A person has removed this replica from its cluster for good. `only_copy` is then set, too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
}

impl Fence {
    /// Writes the fence file and syncs it. An existing fence is kept, because it has the first
    /// evidence.
    ///
    /// # Errors
    /// I/O errors.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        self.write_on(&Os, dir)
    }

    /// [`Self::write`] on the file system `fs`.
    ///
    /// # Errors
    /// I/O errors.
    pub fn write_on(&self, fs: &dyn FileSystem, dir: &Path) -> io::Result<()> {
        let path = dir.join(FILE);
        if fs.exists(&path)? {
            return Ok(());
        }
        files::write_atomically(fs, &path, &serde_json::to_vec_pretty(self).map_err(io::Error::other)?)
    }

    /// Reads the fence in `dir`; `None` if the directory is not fenced. A damaged file also fences
    /// the directory, and is treated as [`Fence::only_copy`].
    ///
    /// # Errors
    /// If the file exists but cannot be read.
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        Self::read_on(&Os, dir)
    }

    /// [`Self::read`] on the file system `fs`.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_on(fs: &dyn FileSystem, dir: &Path) -> io::Result<Option<Self>> {
        let unreadable = |e: &dyn std::error::Error| Self {
            cause: format!("{FILE} is damaged: {e}"),
            only_copy: true,
            ..Self::default()
        };
        match fs.read_text(&dir.join(FILE)) {
            Ok(text) => Ok(Some(serde_json::from_str(&text).unwrap_or_else(|e| unreadable(&e)))),
            Err(e) if e.kind() == io::ErrorKind::InvalidData => Ok(Some(unreadable(&e))),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// The fence of the replica that was set aside last. A server uses it to rejoin if a crash
    /// interrupted the first attempt.
    ///
    /// # Errors
    /// If a file exists but cannot be read.
    pub fn of_set_aside(fs: &dyn FileSystem, dir: &Path) -> io::Result<Option<Self>> {
        let marked = |kept: PathBuf| Some((fs.metadata(&kept.join(FILE)).ok()?.modified, kept));
        match kept(fs, dir)?.into_iter().filter_map(marked).max() {
            Some((_, last)) => Self::read_on(fs, &last),
            None => Ok(None),
        }
    }

    /// Moves all files of the fenced directory `dir` to `DIR/set-aside/node-N`, and returns that
    /// path. The fence moves last, so that the next start can finish after a crash. Replicas that
    /// were set aside earlier are kept, because they may contain entries that others lost.
    ///
    /// # Errors
    /// I/O errors. No data is lost, and the caller can retry.
    pub fn set_aside(&self, fs: &dyn FileSystem, dir: &Path) -> io::Result<PathBuf> {
        let destination = self.destination(fs, dir)?;
        let earlier = kept(fs, dir)?.iter().filter(|kept| **kept != destination).count();
        if earlier > 0 {
            tracing::warn!(
                earlier,
                dir = %dir.join(SET_ASIDE).display(),
                "replicas set aside earlier still use disk space"
            );
        }
        fs.create_dir_all(&destination)?;
        files::sync_dir(fs, &dir.join(SET_ASIDE))?;
        for name in fs.names(dir)? {
            let name = name?;
            if name != FILE && is_of_replica(&name) {
                fs.rename(&dir.join(&name), &destination.join(&name))?;
            }
        }
        files::sync_dir(fs, &destination)?;
        files::sync_dir(fs, dir)?;
        fs.rename(&dir.join(FILE), &destination.join(FILE))?;
        files::sync_dir(fs, &destination)?;
        files::sync_dir(fs, dir)?;
        Ok(destination)
    }

    /// The path for the replica: an unused one, or one that an interrupted call has begun to fill.
    fn destination(&self, fs: &dyn FileSystem, dir: &Path) -> io::Result<PathBuf> {
        let name = format!("node-{}", self.node_id);
        let mut destination = dir.join(SET_ASIDE).join(&name);
        let mut number = 1;
        // Used by a node of another cluster with the same id, or by one with a damaged fence.
        while fs.exists(&destination.join(FILE))? {
            number += 1;
            destination = dir.join(SET_ASIDE).join(format!("{name}-{number}"));
        }
        Ok(destination)
    }
}

/// The directories of the replicas that were set aside in `dir`. One may be incomplete.
fn kept(fs: &dyn FileSystem, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let aside = dir.join(SET_ASIDE);
    match fs.names(&aside) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => names?.map(|name| Ok(aside.join(name?))).collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn fence(node_id: NodeId) -> Fence {
        let peers = vec!["127.0.0.1:9001".to_owned()];
        Fence { node_id, cause: "it lacks an entry".to_owned(), peers, ..Fence::default() }
    }

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<_> = fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn the_first_evidence_is_kept_and_a_damaged_fence_still_fences() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Fence::read(dir.path()).unwrap(), None);
        fence(3).write(dir.path()).unwrap();
        fence(4).write(dir.path()).unwrap();
        assert_eq!(Fence::read(dir.path()).unwrap(), Some(fence(3)));
        fs::write(dir.path().join(FILE), "{").unwrap();
        let damaged = Fence::read(dir.path()).unwrap().unwrap();
        assert!(damaged.cause.contains("is damaged") && damaged.only_copy, "{damaged:?}");
    }

    #[test]
    fn all_files_are_set_aside_and_earlier_replicas_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let mut all = Vec::new();
        // The last one belongs to another cluster.
        for (id, name) in [(3, "node-3"), (7, "node-7"), (3, "node-3-2")] {
            fs::create_dir(dir.path().join("log")).unwrap();
            fs::write(dir.path().join("identity.json"), id.to_string()).unwrap();
            fence(id).write(dir.path()).unwrap();
            // After a crash halfway, the fence still exists.
            let destination = dir.path().join(SET_ASIDE).join(name);
            fs::create_dir_all(&destination).unwrap();
            fs::rename(dir.path().join("log"), destination.join("log")).unwrap();
            fs::write(dir.path().join(HELD), "").unwrap();
            fs::create_dir_all(dir.path().join(NODE)).unwrap();
            assert_eq!(fence(id).set_aside(&Os, dir.path()).unwrap(), destination);
            assert_eq!(names(dir.path()), [HELD, NODE, SET_ASIDE], "only the replica has moved");
            all.push(name.to_owned());
            all.sort();
            assert_eq!(names(&dir.path().join(SET_ASIDE)), all);
            for kept in &all {
                assert_eq!(names(&dir.path().join(SET_ASIDE).join(kept)), [FILE, "identity.json", "log"]);
            }
            assert_eq!(Fence::of_set_aside(&Os, dir.path()).unwrap(), Some(fence(id)));
        }
    }
}
