//! Checks that the open files of a running server are still those in its directory.
//!
//! If somebody deletes or moves the files, or mounts another file system over them, the process can
//! still write to them, and syncs succeed. But the next start cannot open these files, so all data
//! acknowledged since then would be lost. The system reports no error, so the server must check
//! regularly.
//!
//! The server also replaces some of its own files. No check depends on how long that takes.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::fs::{FileId, FileSystem};
use crate::identity::{self, Identity};
use crate::log;
use crate::state_machine::State;
use crate::store::Store;

/// The files of a running server, as of the first check.
pub struct Presence {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    state: State,
    root: FileId,
    /// The contents of the identity file, and its contents after a change of the format.
    identity: [Vec<u8>; 2],
    log_dir: FileId,
    mark: FileId,
    log: BTreeMap<PathBuf, FileId>,
    tables: Tables,
}

/// The files of the current tables.
#[derive(Default)]
struct Tables {
    dir: PathBuf,
    files: BTreeMap<PathBuf, FileId>,
}

impl Presence {
    /// Records the files of the server's directory `dir`, which has just been opened with `state`.
    ///
    /// # Errors
    /// I/O errors.
    pub fn new(dir: &Path, state: State) -> io::Result<Self> {
        let fs = Arc::clone(state.fs());
        let id = |path: &Path| fs.metadata(path).map(|metadata| metadata.id);
        let mut presence = Self {
            root: id(dir)?,
            identity: [fs.read(&dir.join(identity::FILE))?, Identity::raised(&*fs, dir)?],
            log_dir: id(&dir.join("log"))?,
            mark: id(&dir.join(log::MARK_FILE))?,
            dir: dir.to_owned(),
            fs,
            state,
            log: BTreeMap::new(),
            tables: Tables::default(),
        };
        match presence.lost() {
            Some(lost) => Err(io::Error::new(io::ErrorKind::NotFound, lost)),
            None => Ok(presence),
        }
    }

    /// Checks the files again. Returns a description of the first missing or replaced file, if any.
    /// Blocks until the disk answers.
    ///
    /// I/O errors do not count as a loss, because the server detects a failed disk in other ways.
    pub fn lost(&mut self) -> Option<String> {
        // The log and the tables stop listing a file before they delete it. So if they deleted one
        // during a check, the next check does not expect it.
        let mut lost = self.check()?;
        loop {
            let again = self.check()?;
            if again == lost {
                return Some(lost);
            }
            lost = again;
        }
    }

    fn check(&mut self) -> Option<String> {
        let dir = self.dir.display().to_string();
        if let Some(change) = changed(&*self.fs, &self.dir, self.root) {
            return Some(format!("its directory {dir} {change}"));
        }
        let identity = self.dir.join(identity::FILE);
        match self.fs.read(&identity) {
            Ok(now) if !self.identity.contains(&now) => {
                return Some(format!("{} was replaced by another one", identity.display()));
            }
            Err(e) if is_absence(&e) => return Some(format!("{} was deleted", identity.display())),
            _ => {}
        }
        // Without the mark, a later loss of the end of the log would go undetected.
        let mark = self.dir.join(log::MARK_FILE);
        if let Some(change) = changed(&*self.fs, &mark, self.mark) {
            return Some(format!("{} {change}", mark.display()));
        }
        self.check_log().or_else(|| self.state.clone().unless_switching(|| self.check_tables()))
    }

    fn check_log(&mut self) -> Option<String> {
        let dir = self.dir.join("log");
        if let Some(change) = changed(&*self.fs, &dir, self.log_dir) {
            return Some(format!("{} {change}", dir.display()));
        }
        let files: Vec<PathBuf> = self.state.log().files().into_iter().map(|name| dir.join(name)).collect();
        self.log.retain(|file, _| files.contains(file));
        files.iter().find_map(|file| check_file(&*self.fs, &mut self.log, file))
    }

    fn check_tables(&mut self) -> Option<String> {
        // If the state is unusable, the server stops anyway.
        let store = self.state.store().ok()?;
        let tables = store.dir();
        if self.tables.dir != tables {
            match Tables::new(&*self.fs, &*store) {
                Ok(first) => self.tables = first,
                Err(e) if is_absence(&e) => {
                    return Some(format!("a part of {} was deleted: {e}", tables.display()));
                }
                Err(_) => return None,
            }
        }
        let files = &self.tables.files;
        let link = self.dir.join("state");
        match self.fs.metadata(&link) {
            Ok(now) if Some(&now.id) != files.get(tables) => {
                return Some(format!("{} no longer points to the current tables", link.display()));
            }
            Err(e) if is_absence(&e) => return Some(format!("{} was deleted", link.display())),
            _ => {}
        }
        let gone = files
            .iter()
            .find_map(|(path, id)| Some(format!("{} {}", path.display(), changed(&*self.fs, path, *id)?)));
        gone.or_else(|| match store.missing() {
            Ok(missing) => missing.map(|path| format!("{} was deleted", path.display())),
            Err(e) if is_absence(&e) => Some(format!("a part of {} was deleted: {e}", tables.display())),
            Err(_) => None,
        })
    }
}

impl Tables {
    fn new(fs: &dyn FileSystem, store: &dyn Store) -> io::Result<Self> {
        let dir = store.dir();
        let paths = store.files()?.into_iter().chain([dir.to_owned()]);
        let files = paths.map(|path| fs.metadata(&path).map(|metadata| (path, metadata.id)));
        Ok(Self { dir: dir.to_owned(), files: files.collect::<io::Result<_>>()? })
    }
}

/// Records a new file, or describes what happened to a known one; `None` if it is unchanged.
fn check_file(fs: &dyn FileSystem, seen: &mut BTreeMap<PathBuf, FileId>, path: &Path) -> Option<String> {
    match seen.get(path) {
        Some(&id) => changed(fs, path, id).map(|change| format!("{} {change}", path.display())),
        None => match fs.metadata(path) {
            Ok(metadata) => {
                seen.insert(path.to_owned(), metadata.id);
                None
            }
            Err(e) if is_absence(&e) => Some(format!("{} was deleted", path.display())),
            Err(_) => None,
        },
    }
}

/// Describes what happened to the file at `path`; `None` if it is unchanged.
fn changed(fs: &dyn FileSystem, path: &Path, was: FileId) -> Option<&'static str> {
    match fs.metadata(path) {
        Ok(now) if now.id == was => None,
        Ok(now) if now.id.device != was.device => {
            Some("is on another file system: one was mounted or unmounted there")
        }
        Ok(_) => Some("was replaced by another one with the same name"),
        Err(e) if is_absence(&e) => Some("was deleted or renamed"),
        Err(_) => None,
    }
}

fn is_absence(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory | io::ErrorKind::StaleNetworkFileHandle
    )
}
