//! Checks sled's metadata journal before sled reads it.
//!
//! sled (`=1.0.0-alpha.124`) keeps a snapshot and the logs after it in `metadata/`. Their frames
//! contain the location of each page. sled silently ignores everything after a damaged frame. It
//! then restores an older flush whose pages may have been overwritten, and searches for them
//! forever. So each flush records the end of the journal, and a store opens only if its journal is
//! intact up to there.
//!
//! sled also takes a failed read for the end of a log. It then writes a snapshot without the rest,
//! and deletes the log. So this module reads each log before sled does.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use super::flipped_bit;
use super::frames::{self, Pages};
use crate::files;
use crate::fs::Os;

/// The file with the [`Position`], in the directory of the store.
const FILE: &str = "position";
const DIR: &str = "metadata";

/// The end of the journal after the last flush.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    /// The number of the newest log.
    log: u64,
    /// The length of that log in bytes.
    bytes: u64,
}

impl Position {
    /// The present end of the journal of the store in `dir`, and the path of its newest log.
    fn find(dir: &Path) -> io::Result<(Self, PathBuf)> {
        let (log, file) = newest_log(dir)?;
        Ok((Self { log, bytes: file.metadata()?.len() }, file))
    }

    fn encode(self) -> Vec<u8> {
        let mut out = [self.log.to_le_bytes(), self.bytes.to_le_bytes()].concat();
        out.extend_from_slice(&crc32fast::hash(&out).to_le_bytes());
        out
    }

    fn decode(record: &[u8]) -> Option<Self> {
        let (log, rest) = record.split_first_chunk::<8>()?;
        let (bytes, crc) = rest.split_first_chunk::<8>()?;
        let whole = crc == crc32fast::hash(&record[..16]).to_le_bytes();
        whole.then_some(Self { log: u64::from_le_bytes(*log), bytes: u64::from_le_bytes(*bytes) })
    }
}

/// Makes all files of the store that sled has just opened in `dir` durable, and records the end of its journal.
///
/// # Errors
/// I/O errors.
pub(super) fn begin(dir: &Path) -> io::Result<Position> {
    let (position, _) = Position::find(dir)?;
    let temp = dir.join(FILE).with_extension("tmp");
    std::fs::write(&temp, position.encode())?;
    // sled does not sync the settings file of a new store. A power cut could leave that file empty, and the
    // store would not open again. After a copy, no file may be on disk yet.
    let mut unsynced = Vec::new();
    for path in files::list_tree(dir)? {
        if !is_empty_slab(dir, &path)? {
            unsynced.push(path);
        }
    }
    files::sync_paths(&Os, &unsynced)?;
    std::fs::rename(&temp, dir.join(FILE))?;
    files::sync_dir(&Os, dir).map(|()| position)
}

/// Whether `path` is a slab of the store in `dir` that has no slots. Most slabs have none. Such a file needs
/// no sync, because sled creates it again if it is missing.
fn is_empty_slab(dir: &Path, path: &Path) -> io::Result<bool> {
    Ok(path.parent() == Some(&dir.join("slabs")) && path.metadata()?.len() == 0)
}

/// Records the end of the journal of the store in `dir`, unless that is still the `recorded` one. Nobody may
/// write to the store meanwhile.
///
/// # Errors
/// I/O errors.
pub(super) fn record(dir: &Path, recorded: Position) -> io::Result<Position> {
    let (position, file) = Position::find(dir)?;
    if position == recorded {
        return Ok(position);
    }
    if position.bytes == 0 {
        // sled syncs a new log and its name only with the first frame. A power cut must not remove
        // a log that the position names.
        File::open(&file)?.sync_all()?;
        files::sync_parent(&Os, &file)?;
    }
    files::write_atomically(&Os, &dir.join(FILE), &position.encode()).map(|()| position)
}

/// Reads the newest log into the page cache, because the next flush may make sled merge it into a
/// snapshot. If the disk cannot read it, that is an error here, and no silent loss there.
pub(super) fn prefetch(dir: &Path) -> io::Result<()> {
    std::fs::read(newest_log(dir)?.1).map(drop)
}

fn newest_log(dir: &Path) -> io::Result<(u64, PathBuf)> {
    Journal::find(dir)?.logs.pop_last().ok_or_else(|| io::Error::other("the table store has no journal"))
}

/// Whether `dir` holds a store.
///
/// # Errors
/// I/O errors.
pub(super) fn exists(dir: &Path) -> io::Result<bool> {
    dir.join(FILE).try_exists()
}

/// The missing file, if somebody deleted a part of the journal of an open store. The log of the
/// last flush must exist, unless a snapshot covers it.
///
/// # Errors
/// I/O errors.
pub(super) fn missing(dir: &Path) -> io::Result<Option<PathBuf>> {
    let record = match std::fs::read(dir.join(FILE)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Some(dir.join(FILE))),
        record => record?,
    };
    let Some(position) = Position::decode(&record) else { return Ok(None) };
    let journal = Journal::find(dir)?;
    let covered = journal.snapshot.as_ref().is_some_and(|(number, _)| *number >= position.log);
    let there = covered || journal.logs.contains_key(&position.log);
    Ok((!there).then(|| dir.join(DIR).join(format!("log_{:016x}", position.log))))
}

/// Checks the journal of the store in `dir`, and prepares it for sled. Does nothing for a new
/// store. Calls `make_room` after the check, and before it writes anything.
///
/// # Errors
/// `InvalidData` if a part of it is missing or damaged; `WouldBlock` if another process has it
/// open.
pub(super) fn make_ready(dir: &Path, make_room: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    if !dir.try_exists()? || std::fs::read_dir(dir)?.next().is_none() {
        return Ok(());
    }
    // sled takes the same lock. Without it, another process could be writing to the journal.
    let store = File::open(dir)?;
    store.try_lock()?;
    let journal = intact(dir)?;
    make_room()?;
    journal.merge(dir)
}

/// Corrects one flipped bit in the position, and in each frame, of the closed store in `dir`. Returns whether it
/// has changed a file.
pub(super) fn correct(dir: &Path) -> io::Result<bool> {
    if !exists(dir)? || intact(dir).is_ok() {
        return Ok(false);
    }
    let rewrite = |path: &Path, correct: fn(&mut [u8]) -> bool| {
        let mut bytes = std::fs::read(path)?;
        let is_corrected = correct(&mut bytes);
        if is_corrected {
            let mut file = File::options().write(true).open(path)?;
            file.write_all(&bytes)?;
            file.sync_all()?;
        }
        io::Result::Ok(is_corrected)
    };
    let mut is_corrected = rewrite(&dir.join(FILE), |record| flipped_bit::correct_record(record, 0))?;
    let Journal { snapshot, logs, .. } = Journal::find(dir)?;
    for path in snapshot.iter().map(|(_, path)| path).chain(logs.values()) {
        is_corrected |= rewrite(path, frames::correct)?;
    }
    Ok(is_corrected)
}

/// Makes the journal of the closed store in `dir` durable. A killed process may not have done that.
pub(super) fn sync(dir: &Path) -> io::Result<()> {
    files::sync_paths(&Os, &files::list_tree(&dir.join(DIR))?)
}

/// The pages of the store in `dir`.
pub(super) fn pages(dir: &Path) -> io::Result<Pages> {
    let read = || intact(dir)?.pages();
    // After a flush, sled may replace the files in the background.
    read().or_else(|_| read())
}

fn intact(dir: &Path) -> io::Result<Journal> {
    let record = match std::fs::read(dir.join(FILE)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Err(damaged(format!("{FILE} is missing"))),
        record => record?,
    };
    let position = Position::decode(&record).ok_or_else(|| damaged(format!("{FILE} is damaged")))?;
    let journal = Journal::find(dir)?;
    journal.check(position)?;
    Ok(journal)
}

/// The files of a journal.
struct Journal {
    snapshot: Option<(u64, PathBuf)>,
    /// Earlier snapshots, which a crash has left.
    stale: Vec<PathBuf>,
    /// The logs after the snapshot, by number.
    logs: BTreeMap<u64, PathBuf>,
}

impl Journal {
    fn find(dir: &Path) -> io::Result<Self> {
        let mut snapshots = BTreeMap::new();
        let mut logs = BTreeMap::new();
        let entries = match std::fs::read_dir(dir.join(DIR)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                return Err(damaged(format!("{DIR}/ is missing")));
            }
            entries => entries?,
        };
        for entry in entries {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            // The name of an incomplete snapshot has a suffix, so it is not parsed as a number.
            let number = |prefix| u64::from_str_radix(name.strip_prefix(prefix)?, 16).ok();
            if let Some(number) = number("snapshot_") {
                snapshots.insert(number, path);
            } else if let Some(number) = number("log_") {
                logs.insert(number, path);
            }
        }
        let snapshot = snapshots.pop_last();
        // Logs up to the snapshot are leftovers of a crash, which sled removes.
        let first = snapshot.as_ref().map_or(0, |(number, _)| number + 1);
        Ok(Self { snapshot, stale: snapshots.into_values().collect(), logs: logs.split_off(&first) })
    }

    fn pages(&self) -> io::Result<Pages> {
        Pages::read(self.snapshot.iter().map(|(_, file)| file).chain(self.logs.values()).map(std::fs::read))
    }

    /// Leaves sled one snapshot and an empty log. Without that log, sled would write the snapshot
    /// again under the same name, and then remove it as the old one.
    fn merge(mut self, dir: &Path) -> io::Result<()> {
        if self.is_merged()? {
            return Ok(());
        }
        let mut number = self.snapshot.as_ref().map_or(0, |(number, _)| *number);
        if let Some((&last, _)) = self.logs.last_key_value() {
            let merged = self.pages()?.snapshot()?;
            files::write_atomically(&Os, &dir.join(DIR).join(format!("snapshot_{last:016x}")), &merged)?;
            self.stale.extend(self.snapshot.map(|(_, file)| file));
            number = last;
        } else {
            // The process that renamed the snapshot may not have synced its name.
            files::sync_dir(&Os, &dir.join(DIR))?;
        }
        // This needs no sync. If a power cut removes the log, the next start creates it again.
        File::create(dir.join(DIR).join(format!("log_{:016x}", number + 1)))?;
        self.stale.iter().try_for_each(std::fs::remove_file)
    }

    /// Whether no flush has changed the store since it was last opened.
    fn is_merged(&self) -> io::Result<bool> {
        match Vec::from_iter(self.logs.values())[..] {
            [log] if self.stale.is_empty() => Ok(log.metadata()?.len() == 0),
            _ => Ok(false),
        }
    }

    fn check(&self, position: Position) -> io::Result<()> {
        let start = self.snapshot.as_ref().map_or(0, |(number, _)| *number);
        if let Some((_, file)) = &self.snapshot {
            let (whole, length) = whole_frames(file)?;
            if whole != length || length == 0 {
                return Err(damaged(format!("{} is damaged", file.display())));
            }
        }
        if !self.logs.keys().copied().eq((start + 1..).take(self.logs.len())) {
            return Err(damaged(format!("a file in {DIR}/ is missing")));
        }
        for (&number, file) in &self.logs {
            let (whole, length) = whole_frames(file)?;
            let newest = self.logs.last_key_value().is_some_and(|(&last, _)| last == number);
            let known = if number == position.log { position.bytes } else { 0 };
            // A crash can leave an incomplete frame only at the end of the newest log.
            if whole < known || (whole < length && !newest) {
                return Err(damaged(format!(
                    "{} is damaged or cut at byte {whole} of {length}",
                    file.display()
                )));
            }
        }
        if start < position.log && !self.logs.contains_key(&position.log) {
            return Err(damaged(format!("{DIR}/log_{:016x} is missing", position.log)));
        }
        Ok(())
    }
}

/// The length of the intact frames at the beginning of a file, and the length of the file.
fn whole_frames(path: &Path) -> io::Result<(u64, u64)> {
    let bytes = std::fs::read(path)?;
    let mut rest = &bytes[..];
    while frames::take(&mut rest).is_some() {}
    Ok(((bytes.len() - rest.len()) as u64, bytes.len() as u64))
}

fn damaged(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the table store's journal: {text}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{FlushMeta, SledStore, Store as _};

    /// Creates a store with one row and opens it again, but keeps the position file of the first
    /// time.
    fn store(dir: &Path) {
        let base = SledStore::open(dir).unwrap();
        put(&base, b"value");
        drop(base);
        let position = std::fs::read(dir.join(FILE)).unwrap();
        drop(SledStore::open(dir).unwrap());
        std::fs::write(dir.join(FILE), position).unwrap();
    }

    fn row(base: &SledStore) -> Option<Vec<u8>> {
        base.get(b"row").unwrap()
    }

    fn put(base: &SledStore, value: &[u8]) {
        base.flush(&mut [(b"row".to_vec(), Some(value))].into_iter(), &FlushMeta::default()).unwrap();
    }

    #[test]
    fn a_store_opens_after_a_power_cut_removed_its_new_log() {
        let dir = tempfile::tempdir().unwrap();
        store(dir.path());
        let logs = Journal::find(dir.path()).unwrap().logs;
        assert_eq!(logs.len(), 1);
        logs.values().for_each(|log| std::fs::remove_file(log).unwrap());
        for _ in 0..3 {
            assert_eq!(row(&SledStore::open(dir.path()).unwrap()), Some(b"value".to_vec()));
        }
    }

    #[test]
    fn a_journal_that_ends_before_the_last_flush_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        store(dir.path());
        let base = SledStore::open(dir.path()).unwrap();
        put(&base, b"other");
        // sled writes more when it closes. Losing that is harmless.
        let position = Position::decode(&std::fs::read(dir.path().join(FILE)).unwrap()).unwrap();
        drop(base);
        let logs = Journal::find(dir.path()).unwrap().logs;
        let log = &logs[&position.log];
        assert!(position.bytes > 0);
        for cut in [position.bytes - 1, 0] {
            File::options().write(true).open(log).unwrap().set_len(cut).unwrap();
            let refused = SledStore::open(dir.path()).map(|_| ()).unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::InvalidData, "{refused}");
        }
        std::fs::remove_file(log).unwrap();
        assert!(SledStore::open(dir.path()).is_err());
        std::fs::write(dir.path().join(FILE), b"short").unwrap();
        assert!(SledStore::open(dir.path()).is_err());
    }

    #[test]
    fn a_store_in_use_is_not_reported_as_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let _base = SledStore::open(dir.path()).unwrap();
        assert_eq!(SledStore::open(dir.path()).map(|_| ()).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }
}
