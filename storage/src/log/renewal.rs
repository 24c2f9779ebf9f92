//! Replaces a damaged log with a new one that begins after the last flush.
//!
//! The tables contain all entries up to that flush, so damage to those costs no more than a purge.
//! The later entries come from the intact parts of the old files, or from other servers' files
//! (`salvage.rs`). With all of them and the last vote, the server has forgotten nothing that it has
//! acknowledged, and stays the same member.

use std::io;
use std::path::Path;

use super::extent::Extent;
use super::salvage::{LastBatches, Salvage};
use super::tail::newest_mark;
use super::{DIR, Headers, LogMark, segments};
use crate::files;
use crate::fs::FileSystem;
use crate::raft_types::{Entry, LogId};

/// Where the damaged log is kept, in a server's directory.
pub(crate) const DAMAGED: &str = "log-damaged";

/// What can be read of the log in a server's directory.
pub(crate) struct DamagedLog<'a> {
    fs: &'a dyn FileSystem,
    dir: &'a Path,
    salvage: Salvage,
    /// The vote and the bounds of the log before the damage.
    extent: Extent,
    /// A position after all old records. The new log begins there, because log marks are positions.
    end: u64,
    reaches_mark: bool,
}

impl<'a> DamagedLog<'a> {
    /// Reads the log of the server in `dir`. Its last flush has the entry `applied` and the mark
    /// `flushed`.
    pub(crate) fn read(
        fs: &'a dyn FileSystem,
        dir: &'a Path,
        applied: Option<LogId>,
        flushed: &LogMark,
        headers: Headers,
    ) -> io::Result<Self> {
        let mut salvage = Salvage::after(applied, headers);
        let LastBatches { last, last_is_whole, previous } = salvage.add(fs, &dir.join(DIR))?;
        let (_, mark) = newest_mark(fs, dir, flushed)?;
        let written = last.as_ref().map_or(0, |batch| batch.to);
        let reaches_mark = last.is_some() && written >= mark.end;

        // As in an intact log, an incomplete batch beyond the mark is a torn write.
        let known_before = previous.as_ref().map_or(0, |batch| batch.to).max(mark.end);
        let is_torn = !last_is_whole
            && last.as_ref().is_some_and(|batch| batch.to > mark.end && batch.from == known_before);
        let newest = if is_torn { previous } else { last };

        let (position, mut extent) = newest.map(|batch| (batch.to, batch.extent)).unwrap_or_default();
        if position < mark.end {
            extent.last = mark.last;
            extent.vote = mark.vote;
        }
        extent.purged = applied;
        Ok(Self { fs, dir, salvage, extent, end: written.max(mark.end), reaches_mark })
    }

    /// Whether the header of the last known batch is intact. Otherwise only the log mark tells where
    /// the log ended, and after a power cut the mark can be outdated.
    pub(crate) fn reaches_mark(&self) -> bool {
        self.reaches_mark
    }

    /// Also uses the entries in `other`, the directory of a server of the same cluster.
    pub(crate) fn add_copy(&mut self, other: &Path) -> io::Result<()> {
        for files in [other.join(DAMAGED), other.join(DIR)] {
            if self.fs.exists(&files)? {
                self.salvage.add(self.fs, &files)?;
            }
        }
        Ok(())
    }

    /// All entries that the tables lack; `None` if one is lost.
    pub(crate) fn entries(&self) -> Option<Vec<Entry>> {
        self.salvage.entries_up_to(self.extent.last)
    }

    /// The entries that the tables lack, up to the first lost one.
    pub(crate) fn intact_beginning(&self) -> Vec<Entry> {
        self.salvage.beginning(self.extent.last)
    }

    /// Says what is lost if only the entries `kept` follow the tables.
    pub(crate) fn describe_loss(&self, kept: &[Entry]) -> String {
        let first = self.salvage.first_index() + kept.len() as u64;
        match self.extent.last.map(|id| id.index) {
            Some(last) if last > first => format!("the entries {first} to {last}"),
            Some(last) if last == first => format!("entry {first}"),
            _ => format!("any entries from {first} on"),
        }
    }

    /// Replaces the log with one that has these `entries`. Keeps the old files in `DIR/log-damaged`.
    ///
    /// # Errors
    /// I/O errors. The log is then unchanged.
    pub(crate) fn replace_with(self, entries: Vec<Entry>) -> io::Result<()> {
        let Self { fs, dir, salvage, extent, end, .. } = self;
        let indexes = entries.iter().map(|entry| entry.log_id.index);
        assert!(indexes.eq((salvage.first_index()..).take(entries.len())), "the new log would have a gap");
        replace(fs, dir, DAMAGED, |new| segments::create(fs, new, end, &extent, entries.into_iter()))
    }
}

/// Replaces the log in the server's directory `dir` with the one that `write` creates. The old files
/// are then in the directory `aside`.
pub(super) fn replace(
    fs: &dyn FileSystem,
    dir: &Path,
    aside: &str,
    write: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let (log, new) = (dir.join(DIR), dir.join(aside));
    if fs.exists(&new)? {
        fs.remove_dir_all(&new)?;
    }
    fs.create_dir(&new)?;
    write(&new)?;
    files::sync_dir(fs, &new)?;
    // The two directories swap their names in one step, so a crash leaves a whole log.
    fs.exchange(&new, &log)?;
    files::sync_dir(fs, dir)
}
