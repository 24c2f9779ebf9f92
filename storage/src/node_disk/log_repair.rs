//! Decides whether a damaged log can be replaced, and where its entries come from.

use std::io;
use std::path::{Path, PathBuf};

use crate::fs::FileSystem;
use crate::identity::Identity;
use crate::log::{DAMAGED_DIR, DamagedLog, Headers, LostTail};
use crate::sometimes;
use crate::store::FlushMeta;

/// What the repair of a log may use.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Means<'a> {
    /// The server's own files, as in each start.
    OwnFiles,
    /// Also the logs in these directories, and the correction of a flipped bit in a header.
    Copies(&'a [PathBuf]),
    /// If these do not suffice, the log loses its end. No server may start on the result.
    CopiesOrLoss(&'a [PathBuf]),
}

/// How a damaged log was replaced.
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
}

pub(super) fn lost_tail(error: &io::Error) -> Option<&LostTail> {
    error.get_ref()?.downcast_ref()
}

/// A server's directory whose log does not open.
pub(super) struct Damage<'a> {
    pub(super) fs: &'a dyn FileSystem,
    pub(super) dir: &'a Path,
    pub(super) identity: &'a Identity,
    pub(super) flush: &'a FlushMeta,
    pub(super) error: &'a io::Error,
}

impl Damage<'_> {
    /// Replaces the log if the `means` allow it. Otherwise nothing changes.
    pub(super) fn repair(&self, means: Means<'_>) -> io::Result<Option<LogRepair>> {
        let Self { fs, dir, identity, flush, error } = *self;
        let read = |headers| DamagedLog::read(fs, dir, flush.applied, &flush.mark, headers);
        let log = read(Headers::AsFound)?;
        // Without its last batch, the log can only rely on the mark, which a power cut may have set
        // back. A server with peers has the safer way of a rejoin.
        let ends_at_mark = lost_tail(error).is_some_and(|lost| lost.written <= lost.wanted.end);
        let is_only_voter = flush.membership.membership().voter_ids().eq([identity.node_id]);
        if (log.reaches_mark() || ends_at_mark && is_only_voter)
            && let Some(entries) = log.entries()
        {
            log.replace_with(entries)?;
            sometimes::LOG_RENEWED.reach();
            tracing::error!(
                cause = %lost_tail(error).and_then(|lost| lost.damage.clone()).unwrap_or(error.to_string()),
                kept = %dir.join(DAMAGED_DIR).display(),
                "log damaged, but no entry is lost: continuing with a new log. Check the disk"
            );
            return Ok(Some(LogRepair::FromOwnFiles));
        }

        let (Means::Copies(copies) | Means::CopiesOrLoss(copies)) = means else { return Ok(None) };
        drop(log);
        let mut log = read(Headers::Corrected)?;
        // Before the copies are added, so that `recover apply`, which has none, keeps the same entries.
        let beginning = log.intact_beginning();
        for copy in copies {
            // Another cluster uses the same terms and indexes for other entries.
            if let Ok(Some(other)) = Identity::read_on(fs, copy)
                && other.cluster_id == identity.cluster_id
            {
                log.add_copy(copy)?;
            }
        }
        if log.reaches_mark()
            && let Some(entries) = log.entries()
        {
            log.replace_with(entries)?;
            return Ok(Some(LogRepair::FromCopies));
        }

        let Means::CopiesOrLoss(_) = means else { return Ok(None) };
        let lost = log.describe_loss(&beginning);
        log.replace_with(beginning)?;
        Ok(Some(LogRepair::Cut { lost }))
    }
}
