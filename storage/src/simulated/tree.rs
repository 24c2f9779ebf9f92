//! The directories of a simulated disk, and the changes of names that are not durable yet.
//!
//! A change, such as a rename, is atomic. The changes of one directory reach the disk in their
//! order, and those of different directories in any order. Only the sync of a directory makes its
//! changes durable; the sync of a file does not make its name durable.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rand::RngExt as _;
use rand::rngs::SmallRng;
use rustix::io::Errno;

use super::contents::Contents;

/// A file, a directory or a symbolic link. It exists as long as it has a name or is open.
#[derive(Debug)]
pub(super) struct Inode {
    /// Later inodes have higher numbers.
    pub(super) number: u64,
    pub(super) kind: Kind,
}

#[derive(Debug)]
pub(super) enum Kind {
    File(Mutex<Contents>),
    Directory(Mutex<Directory>),
    Link(PathBuf),
}

#[derive(Debug, Default)]
pub(super) struct Directory {
    pub(super) cached: Entries,
    durable: Entries,
}

type Entries = BTreeMap<OsString, Arc<Inode>>;

impl Inode {
    pub(super) fn file(&self) -> io::Result<MutexGuard<'_, Contents>> {
        let Kind::File(contents) = &self.kind else { return Err(Errno::ISDIR.into()) };
        Ok(contents.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn directory(&self) -> io::Result<MutexGuard<'_, Directory>> {
        let Kind::Directory(directory) = &self.kind else { return Err(Errno::NOTDIR.into()) };
        Ok(directory.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn is_dir(&self) -> bool {
        matches!(self.kind, Kind::Directory(_))
    }
}

/// A name in a directory. It need not exist.
#[derive(Debug)]
pub(super) struct Name {
    dir: Arc<Inode>,
    name: OsString,
}

impl Name {
    /// What has this name. Does not follow a symbolic link.
    pub(super) fn inode(&self) -> io::Result<Arc<Inode>> {
        Ok(self.dir.directory()?.cached.get(&self.name).cloned().ok_or(Errno::NOENT)?)
    }
}

/// Names, and what has each of them afterwards.
pub(super) type Change = Vec<(Name, Option<Arc<Inode>>)>;

fn apply(change: &Change, entries: fn(&mut Directory) -> &mut Entries) {
    for (Name { dir, name }, inode) in change {
        let mut directory = dir.directory().expect("a name is in a directory");
        match inode {
            Some(inode) => entries(&mut directory).insert(name.clone(), Arc::clone(inode)),
            None => entries(&mut directory).remove(name),
        };
    }
}

/// All files and directories of a disk.
#[derive(Debug)]
pub(super) struct Tree {
    root: Arc<Inode>,
    last_number: u64,
    /// Oldest first.
    unsynced: Vec<Change>,
}

impl Default for Tree {
    fn default() -> Self {
        let root = Arc::new(Inode { number: 0, kind: Kind::Directory(Mutex::default()) });
        Self { root, last_number: 0, unsynced: Vec::new() }
    }
}

impl Tree {
    /// What is at `path`. Follows symbolic links. A relative path begins at the root.
    pub(super) fn find(&self, path: &Path) -> io::Result<Arc<Inode>> {
        self.find_from(&self.root, path)
    }

    fn find_from(&self, dir: &Arc<Inode>, path: &Path) -> io::Result<Arc<Inode>> {
        path.components().try_fold(Arc::clone(dir), |dir, part| match part {
            Component::RootDir => Ok(Arc::clone(&self.root)),
            Component::CurDir => Ok(dir),
            _ => {
                let next = dir.directory()?.cached.get(part.as_os_str()).cloned().ok_or(Errno::NOENT)?;
                match &next.kind {
                    Kind::Link(target) => self.find_from(&dir, target),
                    _ => Ok(next),
                }
            }
        })
    }

    /// The last part of `path`, in its directory.
    pub(super) fn name(&self, path: &Path) -> io::Result<Name> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::INVAL)?;
        let dir = Some(self.find(parent)?).filter(|dir| dir.is_dir()).ok_or(Errno::NOTDIR)?;
        Ok(Name { dir, name: name.to_owned() })
    }

    /// All regular files, with their paths.
    pub(super) fn files(&self) -> Vec<(PathBuf, Arc<Inode>)> {
        let mut files = Vec::new();
        let mut rest = vec![(PathBuf::from("/"), Arc::clone(&self.root))];
        while let Some((path, inode)) = rest.pop() {
            if let Ok(directory) = inode.directory() {
                rest.extend(directory.cached.iter().map(|(name, inode)| (path.join(name), inode.clone())));
            } else if matches!(inode.kind, Kind::File(_)) {
                files.push((path, Arc::clone(&inode)));
            }
        }
        files
    }

    /// A durable copy of what reads see. The names of a hard link become separate files.
    pub(super) fn copy(&self) -> Self {
        let mut copy = Self::default();
        copy.root = copy.copy_of(&self.root);
        copy
    }

    fn copy_of(&mut self, inode: &Inode) -> Arc<Inode> {
        let kind = match &inode.kind {
            Kind::File(_) => Kind::File(Mutex::new(inode.file().expect("it is a file").copy())),
            Kind::Directory(_) => {
                let mut cached = inode.directory().expect("it is a directory").cached.clone();
                for entry in cached.values_mut() {
                    *entry = self.copy_of(entry);
                }
                Kind::Directory(Mutex::new(Directory { durable: cached.clone(), cached }))
            }
            Kind::Link(target) => Kind::Link(target.clone()),
        };
        self.allocate(kind)
    }

    /// Creates an inode without a name.
    pub(super) fn allocate(&mut self, kind: Kind) -> Arc<Inode> {
        self.last_number += 1;
        Arc::new(Inode { number: self.last_number, kind })
    }

    pub(super) fn change(&mut self, change: Change) {
        apply(&change, |directory| &mut directory.cached);
        self.unsynced.push(change);
    }

    pub(super) fn sync_dir(&mut self, dir: &Inode) {
        self.persist(|name| name.dir.number == dir.number);
    }

    /// Makes all names and all contents durable.
    pub(super) fn sync_everything(&mut self) {
        self.persist(|_| true);
        self.files().iter().flat_map(|(_, inode)| inode.file()).for_each(|mut contents| contents.sync());
    }

    /// Loses the page cache, after a random part of it has reached the disk.
    pub(super) fn power_cut(&mut self, rng: &mut SmallRng) {
        let share = [0.0, 0.2, 0.7][rng.random_range(0..3)];
        self.persist(|_| rng.random_bool(share));
        for (Name { dir, .. }, _) in std::mem::take(&mut self.unsynced).into_iter().flatten() {
            let mut directory = dir.directory().expect("a name is in a directory");
            directory.cached = directory.durable.clone();
        }
        self.files().iter().flat_map(|(_, inode)| inode.file()).for_each(|mut contents| contents.tear(rng));
    }

    /// Makes the changes of the `chosen` names durable, and all earlier ones of their directories.
    fn persist(&mut self, mut chosen: impl FnMut(&Name) -> bool) {
        let mut dirs = BTreeSet::new();
        let mut durable = Vec::new();
        let mut rest = Vec::new();
        for change in self.unsynced.drain(..).rev() {
            if change.iter().any(|(name, _)| dirs.contains(&name.dir.number) || chosen(name)) {
                dirs.extend(change.iter().map(|(name, _)| name.dir.number));
                durable.push(change);
            } else {
                rest.push(change);
            }
        }
        durable.iter().rev().for_each(|change| apply(change, |directory| &mut directory.durable));
        self.unsynced.extend(rest.into_iter().rev());
    }
}
