//! Decides whether a damaged log can be replaced, and where its entries come from.

use std::io;
use std::path::{Path, PathBuf};

use crate::fs::FileSystem;
use crate::identity::Identity;
use crate::log::{self, DAMAGED_DIR, DamagedLog, LostTail};
use crate::raft_types::Entry;
use crate::store::FlushMeta;
use crate::{files, sometimes};

/// What the repair of a directory may use.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Means<'a> {
    /// The server's own files, as in each start.
    OwnFiles,
    /// Also the files in these directories, and the correction of a flipped bit in the tables or the identity.
    Copies(&'a [PathBuf]),
    /// If these do not suffice, the log loses its end. No server may start on the result.
    CopiesOrLoss(&'a [PathBuf]),
    /// Like `CopiesOrLoss`, but even an intact log gets the later entries of the copies.
    Recovery(&'a [PathBuf]),
}

impl Means<'_> {
    pub(super) fn accepts_loss(self) -> bool {
        matches!(self, Self::CopiesOrLoss(_) | Self::Recovery(_))
    }

    /// The directories of this server's cluster. Another cluster uses the same terms and indexes for other
    /// entries.
    pub(super) fn copies_of(self, fs: &dyn FileSystem, own: &Identity) -> Vec<PathBuf> {
        let (Self::Copies(copies) | Self::CopiesOrLoss(copies) | Self::Recovery(copies)) = self else {
            return Vec::new();
        };
        let is_of_cluster = |copy: &&PathBuf| {
            let identity = Identity::read_corrected_on(fs, copy).ok().flatten();
            identity.is_some_and(|other| other.cluster_id == own.cluster_id)
        };
        copies.iter().filter(is_of_cluster).cloned().collect()
    }
}

/// How a directory was repaired.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogRepair {
    /// The tables and the intact parts of the log had all entries. A start does this by itself.
    FromOwnFiles,
    /// Nothing was lost, but it took [`mend_log`](super::mend_log).
    FromCopies,
    /// No copy had one of the entries, so the log ends before it.
    Cut {
        /// The lost entries, in words.
        lost: String,
    },
    /// The log was whole, but that of another server is more recent. It has got what continues it.
    Extended {
        /// The entries of the other log that do not continue it, in words.
        lost: Option<String>,
    },
}

pub(super) fn lost_tail(error: &io::Error) -> Option<&LostTail> {
    error.get_ref()?.downcast_ref()
}

/// A server's log, and the tables that it continues.
pub(super) struct Repair<'a> {
    pub(super) fs: &'a dyn FileSystem,
    pub(super) dir: &'a Path,
    pub(super) identity: &'a Identity,
    pub(super) flush: &'a FlushMeta,
    pub(super) means: Means<'a>,
}

impl<'a> Repair<'a> {
    /// Replaces a log that does not open because of `error`, if the means allow it. Otherwise nothing changes.
    pub(super) fn after(&self, error: &io::Error) -> io::Result<Option<LogRepair>> {
        let mut log = self.read()?;
        if !files::is_damage(error) && !log.has_bad_blocks() {
            // The disk reads everything now, so the error says nothing about the files.
            return Ok(None);
        }
        if let Some(entries) = log.entries() {
            return self.renew(log, entries, error);
        }
        if let Means::OwnFiles = self.means {
            return Ok(None);
        }
        self.add_copies(&mut log)?;
        match log.entries() {
            Some(entries) => log.replace_with(entries).map(|()| Some(LogRepair::FromCopies)),
            None if self.means.accepts_loss() => Self::cut(log).map(Some),
            None => Ok(None),
        }
    }

    /// Replaces a log whose files or whose mark are gone, so that its end is unknown.
    pub(super) fn after_deletion(&self) -> io::Result<LogRepair> {
        assert!(self.means.accepts_loss(), "acknowledged entries may be missing");
        self.fs.create_dir_all(&self.dir.join(log::DIR))?;
        Self::cut(self.read_with_copies()?)
    }

    /// For a recovery: replaces a log that has lost nothing, if a copy is more recent.
    pub(super) fn extend(&self) -> io::Result<Option<LogRepair>> {
        let Means::Recovery([_, ..]) = self.means else { return Ok(None) };
        let log = self.read_with_copies()?;
        if !log.is_behind_a_copy() || log.entries().is_none() {
            return Ok(None);
        }
        let entries = log.most_recent_entries();
        let lost = log.describe_loss(&entries);
        log.replace_with(entries)?;
        Ok(Some(LogRepair::Extended { lost }))
    }

    fn read(&self) -> io::Result<DamagedLog<'a>> {
        DamagedLog::read(self.fs, self.dir, self.flush.applied, &self.flush.mark)
    }

    fn read_with_copies(&self) -> io::Result<DamagedLog<'a>> {
        let mut log = self.read()?;
        self.add_copies(&mut log).map(|()| log)
    }

    fn add_copies(&self, log: &mut DamagedLog<'_>) -> io::Result<()> {
        self.means.copies_of(self.fs, self.identity).iter().try_for_each(|copy| log.add_copy(copy))
    }

    fn renew(
        &self,
        log: DamagedLog<'_>,
        entries: Vec<Entry>,
        error: &io::Error,
    ) -> io::Result<Option<LogRepair>> {
        match log.replace_with(entries) {
            Ok(()) => {}
            // Some file systems cannot swap two directories. The server can still rejoin.
            Err(error)
                if matches!(self.means, Means::OwnFiles) && error.kind() != io::ErrorKind::StorageFull =>
            {
                tracing::warn!(%error, "damaged log not replaced");
                return Ok(None);
            }
            Err(error) => return Err(error),
        }
        sometimes::LOG_RENEWED.reach();
        tracing::error!(
            cause = %lost_tail(error).and_then(|lost| lost.damage.clone()).unwrap_or(error.to_string()),
            kept = %self.dir.join(DAMAGED_DIR).display(),
            "log damaged, but no entry is lost: continuing with a new log. Check the disk"
        );
        Ok(Some(LogRepair::FromOwnFiles))
    }

    fn cut(log: DamagedLog<'_>) -> io::Result<LogRepair> {
        let entries = log.most_recent_entries();
        let unknown = || format!("any entries from {} on", log.first_after(&entries));
        let lost = log.describe_loss(&entries).unwrap_or_else(unknown);
        log.replace_with(entries)?;
        Ok(LogRepair::Cut { lost })
    }
}
