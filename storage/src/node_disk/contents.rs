//! Finds out what a directory contains: a server, nothing, the remains of an interrupted creation, or
//! other files.

use std::io;
use std::path::Path;

use super::error::{DiskError, unreadable};
use crate::fs::{FileSystem, Os};
use crate::identity::Identity;
use crate::log::MARK_FILE;
use crate::{fence, files};

/// The marker file that exists while the directory is being created.
pub(super) const INCOMPLETE: &str = "incomplete";

/// Checks that `dir` can be used for a new server.
///
/// # Errors
/// [`DiskError`].
pub fn check_new(dir: &Path) -> Result<(), DiskError> {
    check_new_on(&Os, dir)
}

/// [`check_new`] on the file system `fs`.
///
/// # Errors
/// [`DiskError`].
pub fn check_new_on(fs: &dyn FileSystem, dir: &Path) -> Result<(), DiskError> {
    if inhabited_on(fs, dir)? { Err(occupied(fs, dir)) } else { Ok(()) }
}

/// Whether `dir` belongs to a server, that is, has an identity or a fence. False if `dir` is
/// missing or empty.
///
/// # Errors
/// [`DiskError`] if the directory contains other files.
pub fn inhabited(dir: &Path) -> Result<bool, DiskError> {
    inhabited_on(&Os, dir)
}

/// [`inhabited`] on the file system `fs`.
///
/// # Errors
/// As [`inhabited`].
pub fn inhabited_on(fs: &dyn FileSystem, dir: &Path) -> Result<bool, DiskError> {
    let io = |error| DiskError::Io { path: dir.to_owned(), error };
    if !fs.exists(dir).map_err(io)? {
        // Fail before the server joins a cluster, not when it creates the directory.
        let parent = dir.ancestors().skip(1).find(|parent| fs.metadata(parent).is_ok());
        return parent.map_or(Ok(()), |parent| check_access(fs, parent)).map(|()| false);
    }
    check_access(fs, dir)?;
    // Setting a replica aside moves the fence last, so a crash can leave a fence without an
    // identity.
    for file in [crate::identity::FILE, fence::FILE] {
        if fs.exists(&dir.join(file)).map_err(io)? {
            return Ok(true);
        }
    }
    sweep_incomplete(fs, dir).map_err(io)?;
    if is_empty(fs, dir).map_err(io)? { Ok(false) } else { Err(occupied(fs, dir)) }
}

/// Removes the files of an interrupted creation. Without an identity, the server never joined a
/// cluster.
pub(super) fn sweep_incomplete(fs: &dyn FileSystem, dir: &Path) -> io::Result<()> {
    let marker = dir.join(INCOMPLETE);
    if !fs.exists(&marker)? || fs.exists(&dir.join(crate::identity::FILE))? {
        return Ok(());
    }
    for name in ["log", "state-1"] {
        ignore_absent(fs.remove_dir_all(&dir.join(name)))?;
    }
    for name in ["state", "state.tmp", "identity.tmp", MARK_FILE, INCOMPLETE] {
        ignore_absent(fs.remove_file(&dir.join(name)))?;
    }
    files::sync_dir(fs, dir)
}

pub(super) fn ignore_absent(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Checks that `dir` is a directory that this process can read and write.
pub(super) fn check_access(fs: &dyn FileSystem, dir: &Path) -> Result<(), DiskError> {
    let io = |error| DiskError::Io { path: dir.to_owned(), error };
    if !fs.metadata(dir).map_err(io)?.is_dir {
        return Err(DiskError::NotADirectory(dir.to_owned()));
    }
    fs.check_access(dir).map_err(io)
}

/// Explains why the non-empty `dir` cannot be used for a new server, or cannot be opened.
pub(super) fn occupied(fs: &dyn FileSystem, dir: &Path) -> DiskError {
    match Identity::read_on(fs, dir) {
        Ok(Some(identity)) => {
            return DiskError::Inhabited {
                dir: dir.to_owned(),
                name: identity.name,
                cluster: identity.cluster_id,
            };
        }
        Ok(None) => {}
        Err(error) => return unreadable(dir, error),
    }
    let mut names: Vec<String> = match fs.names(dir) {
        Ok(names) => names.flatten().map(|name| name.to_string_lossy().into_owned()).collect(),
        Err(error) => return DiskError::Io { path: dir.to_owned(), error },
    };
    names.sort();
    let ours = |name: &&String| *name == "log" || name.starts_with("state");
    let parts: Vec<&str> = names.iter().filter(ours).map(String::as_str).collect();
    match parts[..] {
        [] => {
            const SHOWN: usize = 3;
            let more = if names.len() > SHOWN { ", …" } else { "" };
            names.truncate(SHOWN);
            DiskError::NotEmpty { dir: dir.to_owned(), holds: names.join(", ") + more }
        }
        _ => DiskError::NoIdentity { dir: dir.to_owned(), holds: parts.join(", ") },
    }
}

/// Whether `dir` can be used for a new server. It may contain files that are not part of a replica,
/// such as `lost+found` and replicas that were set aside.
pub(super) fn is_empty(fs: &dyn FileSystem, dir: &Path) -> io::Result<bool> {
    for name in fs.names(dir)? {
        if fence::is_of_replica(&name?) {
            return Ok(false);
        }
    }
    Ok(true)
}
