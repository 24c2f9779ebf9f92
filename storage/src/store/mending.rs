//! Repairs the tables of a stopped server: damaged large values, and flipped bits in pages and their journal.
//!
//! A pointer has the length and the checksum of its value. So it identifies the value in the tables of
//! another server, whatever their position, and it locates a flipped bit.
//!
//! Invariants:
//! - Only damaged bytes change, never a row or a pointer. An interrupted repair can be repeated.
//! - A corrected value is written only if the state hash confirms it. A wrong correction would pass the
//!   checksum, and so hide the damage from a later repair that has a copy. No server has a copy of
//!   another's pages, so those are corrected at once.
//! - The files of other servers are only read.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use quorate_service::tables::row_hash;
use rustix::io::Errno;
use tempfile::TempDir;

use super::values::{self, Pointer};
use super::{SledStore, Store as _, flipped_bit, journal, slabs};
use crate::files;
use crate::fs::{FileSystem as _, Os};

/// The link to the tables, in a data directory.
const LINK: &str = "state";

/// Rewrites the damaged large values of a stopped server, and corrects one flipped bit in each of its
/// pages and journal frames. Returns whether it has rewritten anything.
///
/// `dir` is the server's data directory. `copies` are data directories of other servers of the same
/// cluster; those that are in use or unreadable are skipped. The caller learns whether the repair is
/// complete by opening the tables.
///
/// # Errors
/// `WouldBlock` if the server is running. I/O errors of `dir`.
pub(crate) fn mend_values(dir: &Path, copies: &[PathBuf]) -> io::Result<bool> {
    let _lock = files::lock(&Os, dir)?;
    let tables = dir.join(LINK);
    let mut has_corrected_pages = unless_lost(journal::correct(&tables))?.unwrap_or(false);
    has_corrected_pages |= unless_lost(slabs::correct(&tables))?.unwrap_or(false);
    let Some(mut repair) = unless_lost(Repair::survey(&tables))? else { return Ok(has_corrected_pages) };
    for copy in copies {
        if repair.damaged.is_empty() || repair.corrections_suffice() {
            break;
        }
        match Donor::open(&copy.join(LINK)) {
            Ok(donor) => repair.take_from(&donor)?,
            Err(error) => tracing::warn!(dir = %copy.display(), %error, "copy of the tables skipped"),
        }
    }
    Ok(repair.finish()? || has_corrected_pages)
}

/// `None` if the `result` shows that the journal or a page is beyond repair.
fn unless_lost<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    // The errors of a store keep their kind, but not their code.
    let bad_sector = io::Error::from(Errno::IO).kind();
    match result {
        Err(error) if files::is_damage(&error) || error.kind() == bad_sector => Ok(None),
        result => result.map(Some),
    }
}

/// The outcome of reading a value.
enum Reading {
    Intact(Vec<u8>),
    /// The value matches its checksum after one bit was flipped.
    Corrected(Vec<u8>),
    Lost,
}

impl Reading {
    fn of(file: Option<&File>, pointer: Pointer) -> Self {
        let mut value = vec![0; pointer.length()];
        if file.is_none_or(|file| file.read_exact_at(&mut value, pointer.range().start).is_err()) {
            Self::Lost
        } else if pointer.matches(&value) {
            Self::Intact(value)
        } else if flipped_bit::correct(&mut value, pointer.checksum()).is_some() {
            Self::Corrected(value)
        } else {
            Self::Lost
        }
    }
}

/// Opens the file of values in `tables` for reading; `None` if it is missing.
fn open_values(tables: &Path) -> io::Result<Option<File>> {
    match File::open(tables.join(values::FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        file => file.map(Some),
    }
}

struct DamagedValue {
    pointer: Pointer,
    /// What a correction of one bit yields, here or in a copy.
    corrected: Option<Vec<u8>>,
}

/// The state of the repair of one server's tables.
struct Repair {
    tables: PathBuf,
    /// The values that are still damaged on disk, by key.
    damaged: BTreeMap<Vec<u8>, DamagedValue>,
    /// What their rows must add to the state hash.
    missing_hash: u128,
    /// The file of values, from the first write on.
    output: Option<File>,
}

impl Repair {
    /// Reads all rows and values, and closes the tables again.
    fn survey(tables: &Path) -> io::Result<Self> {
        let mut repair =
            Self { tables: tables.to_owned(), damaged: BTreeMap::new(), missing_hash: 0, output: None };
        if !SledStore::exists(tables)? {
            return Ok(repair);
        }
        let store = SledStore::open(tables)?;
        let file = open_values(tables)?;
        repair.missing_hash = store.meta()?.unwrap_or_default().hash;
        store.for_each_stored(|key, stored| {
            let Some(pointer) = Pointer::decode(stored) else { return repair.count(key, stored) };
            let corrected = match Reading::of(file.as_ref(), pointer) {
                Reading::Intact(value) => return repair.count(key, &value),
                Reading::Corrected(value) => Some(value),
                Reading::Lost => None,
            };
            repair.damaged.insert(key.to_vec(), DamagedValue { pointer, corrected });
        })?;
        store.settle()?;
        Ok(repair)
    }

    /// Accounts for a row that is intact on disk.
    fn count(&mut self, key: &[u8], value: &[u8]) {
        self.missing_hash = self.missing_hash.wrapping_sub(row_hash(key, value));
    }

    /// Whether all damaged values have a correction, and the state hash confirms these.
    fn corrections_suffice(&self) -> bool {
        let hash = self.damaged.iter().try_fold(0u128, |sum, (key, damaged)| {
            Some(sum.wrapping_add(row_hash(key, damaged.corrected.as_ref()?)))
        });
        hash == Some(self.missing_hash)
    }

    /// Rewrites the damaged values that `donor` has intact.
    fn take_from(&mut self, donor: &Donor) -> io::Result<()> {
        for (key, mut damaged) in std::mem::take(&mut self.damaged) {
            match donor.read(&key, damaged.pointer) {
                Reading::Intact(value) => {
                    self.write(damaged.pointer, &value)?;
                    self.count(&key, &value);
                    continue;
                }
                Reading::Corrected(value) => damaged.corrected = damaged.corrected.or(Some(value)),
                Reading::Lost => {}
            }
            self.damaged.insert(key, damaged);
        }
        Ok(())
    }

    fn write(&mut self, pointer: Pointer, value: &[u8]) -> io::Result<()> {
        assert!(pointer.matches(value), "a repair must write the value of its pointer");
        let file = match self.output.take() {
            Some(file) => file,
            None => {
                let path = self.tables.join(values::FILE);
                File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?
            }
        };
        self.output.insert(file).write_all_at(value, pointer.range().start)
    }

    /// Writes the corrections if they are confirmed, and syncs. Returns whether anything was written.
    fn finish(mut self) -> io::Result<bool> {
        if self.corrections_suffice() {
            for DamagedValue { pointer, corrected } in std::mem::take(&mut self.damaged).into_values() {
                corrected.map_or(Ok(()), |value| self.write(pointer, &value))?;
            }
        }
        let Some(file) = self.output else { return Ok(false) };
        file.sync_all()?;
        // The file may be new.
        files::sync_dir(&Os, &self.tables)?;
        Ok(true)
    }
}

/// The tables of another server. sled writes when it opens a store, so it gets a temporary copy of the
/// pages. The values are read in place.
struct Donor {
    store: SledStore,
    values: Option<File>,
    _pages: TempDir,
    _lock: Box<dyn crate::fs::File>,
}

impl Donor {
    fn open(tables: &Path) -> io::Result<Self> {
        // A running server has this lock. The lock of the data directory would not tell, because an
        // inspection in this process may hold that.
        let lock = files::lock(&Os, tables)?;
        let pages = tempfile::tempdir()?;
        Os.make_private(pages.path())?;
        copy_pages(tables, pages.path())?;
        slabs::correct(pages.path())?;
        let store = SledStore::open(pages.path())?;
        Ok(Self { store, values: open_values(tables)?, _pages: pages, _lock: lock })
    }

    /// The value of the row `key`, if it has the length and the checksum of `wanted`.
    fn read(&self, key: &[u8], wanted: Pointer) -> Reading {
        let Ok(Some(stored)) = self.store.stored(key) else { return Reading::Lost };
        match Pointer::decode(&stored) {
            Some(found) if (found.length(), found.checksum()) == (wanted.length(), wanted.checksum()) => {
                Reading::of(self.values.as_ref(), found)
            }
            // Tables before disk format 7 have their large values in their pages.
            None if wanted.matches(&stored) => Reading::Intact(stored.to_vec()),
            _ => Reading::Lost,
        }
    }
}

/// Copies a store into the empty directory `to`, without its file of values.
fn copy_pages(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            fs::create_dir(&target)?;
            copy_pages(&entry.path(), &target)?;
        } else if entry.file_name() != values::FILE {
            // Not `fs::copy`, which would keep a file read-only.
            io::copy(&mut File::open(entry.path())?, &mut File::create(target)?)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
