//! Replaces a damaged log with a new one that begins after the damage.
//!
//! The tables contain all entries up to the last flush, so damage to those costs no more than a purge.
//! The intact ones after the damage stay, because the archive or a lagging peer may need them.
//! The later entries come from the intact parts of the old files, or from other servers' files
//! (`salvage.rs`). With all of them and the last vote, the server has forgotten nothing that it has
//! acknowledged, and stays the same member.

use std::io;
use std::path::Path;

use super::extent::Extent;
use super::salvage::{LastBatches, Salvage};
use super::tail::newest_mark;
use super::{DIR, LogMark, segments};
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
    /// Whether the header of the last known batch is intact. Otherwise only the log mark tells where
    /// the log ended, and after a power cut the mark can be outdated.
    reaches_mark: bool,
    has_bad_blocks: bool,
    /// The last entries of the other servers' logs.
    ends_of_copies: Vec<LogId>,
}

impl<'a> DamagedLog<'a> {
    /// Reads the log of the server in `dir`. Its last flush has the entry `applied` and the mark
    /// `flushed`.
    pub(crate) fn read(
        fs: &'a dyn FileSystem,
        dir: &'a Path,
        applied: Option<LogId>,
        flushed: &LogMark,
    ) -> io::Result<Self> {
        let mut salvage = Salvage::after(applied);
        let LastBatches { last, last_is_whole, previous, bad_blocks } = salvage.add(fs, &dir.join(DIR))?;
        let (_, mark) = newest_mark(fs, dir, flushed)?;
        let written = last.as_ref().map_or(0, |batch| batch.to);
        let reaches_mark = last.is_some() && written >= mark.end && !bad_blocks.after_last_batch;

        // As in an intact log, an incomplete batch beyond the mark is a torn write.
        let known_before = previous.as_ref().map_or(0, |batch| batch.to).max(mark.end);
        let is_torn = !last_is_whole
            && !bad_blocks.in_last_batch
            && last.as_ref().is_some_and(|batch| batch.to > mark.end && batch.from == known_before);
        let newest = if is_torn { previous } else { last };

        let (position, mut extent) = newest.map(|batch| (batch.to, batch.extent)).unwrap_or_default();
        if position < mark.end {
            extent.last = mark.last;
            extent.vote = mark.vote;
        }
        Ok(Self {
            fs,
            dir,
            salvage,
            extent,
            end: written.max(mark.end),
            reaches_mark,
            has_bad_blocks: bad_blocks.anywhere,
            ends_of_copies: Vec::new(),
        })
    }

    /// Whether the disk cannot read a part of the files.
    pub(crate) fn has_bad_blocks(&self) -> bool {
        self.has_bad_blocks
    }

    /// Also uses the entries in `other`, the directory of a server of the same cluster.
    pub(crate) fn add_copy(&mut self, other: &Path) -> io::Result<()> {
        for files in [other.join(DAMAGED), other.join(DIR)] {
            if self.fs.exists(&files)? {
                let batches = self.salvage.add(self.fs, &files)?;
                self.ends_of_copies.extend(batches.last.and_then(|batch| batch.extent.last));
            }
        }
        Ok(())
    }

    /// All entries that the tables lack; `None` if one is lost, or if the end of the log is unknown.
    pub(crate) fn entries(&self) -> Option<Vec<Entry>> {
        if self.reaches_mark { self.salvage.entries_up_to(self.extent.last) } else { None }
    }

    /// Whether another server's log is more recent than this one was.
    pub(crate) fn is_behind_a_copy(&self) -> bool {
        self.most_recent_end() > self.extent.last
    }

    /// The last entry of the most recent log. As in an election, that log has all acknowledged entries that
    /// the others have.
    fn most_recent_end(&self) -> Option<LogId> {
        self.ends_of_copies.iter().copied().max().max(self.extent.last)
    }

    /// The most recent sequence of entries that continues the tables, from any of the logs.
    pub(crate) fn most_recent_entries(&self) -> Vec<Entry> {
        if let Some(entries) = self.salvage.entries_up_to(self.most_recent_end()) {
            return entries;
        }
        let ends = self.ends_of_copies.iter().copied().chain(self.extent.last);
        let whole_logs = ends.filter_map(|end| self.salvage.entries_up_to(Some(end)));
        let last = |entries: &Vec<Entry>| entries.last().map(|entry| entry.log_id);
        whole_logs
            .chain([self.salvage.beginning(self.most_recent_end())])
            .max_by_key(last)
            .unwrap_or_default()
    }

    /// Says which of the known entries are lost if only `kept` follow the tables. `None` if none is.
    pub(crate) fn describe_loss(&self, kept: &[Entry]) -> Option<String> {
        let first = self.first_after(kept);
        let end = self.most_recent_end()?;
        if Some(end) <= kept.last().map(|entry| entry.log_id).or(self.salvage.applied) {
            return None;
        }
        Some(if end.index > first {
            format!("the entries {first} to {}", end.index)
        } else {
            format!("entry {}", end.index)
        })
    }

    /// The index of the first entry that neither the tables nor `kept` have.
    pub(crate) fn first_after(&self, kept: &[Entry]) -> u64 {
        self.salvage.first_index() + kept.len() as u64
    }

    /// Replaces the log with one in which these `entries` follow the tables. Keeps the old files in `DIR/log-damaged`.
    ///
    /// # Errors
    /// I/O errors. The log is then unchanged.
    pub(crate) fn replace_with(self, entries: Vec<Entry>) -> io::Result<()> {
        let Self { fs, dir, mut salvage, extent, end, .. } = self;
        let indexes = entries.iter().map(|entry| entry.log_id.index);
        assert!(indexes.eq((salvage.first_index()..).take(entries.len())), "the new log would have a gap");
        let (purged, flushed) = salvage.take_flushed(extent.purged);
        let extent = Extent { purged, ..extent };
        let entries = flushed.into_iter().chain(entries);
        replace(fs, dir, DAMAGED, |new| segments::create(fs, new, end, &extent, entries))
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
    let log = dir.join(DIR);
    let new = dir.join(aside);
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
