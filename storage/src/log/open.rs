//! Opens the log.

use std::io;
use std::path::Path;

use super::mark::MarkFile;
use super::segments::{self, Lock};
use super::tail::{Tail, TornTail, check_mark};
use super::wal::{Extent, Wal};
use super::{DIR, DeltaLog, LogMark, LogOptions, conversion};
use crate::files;

impl DeltaLog {
    /// Opens or creates the log of the server's directory `dir`: the files in `dir/log/`, and the
    /// log mark. Also returns the torn tails that were cut.
    ///
    /// # Errors
    /// `InvalidData` if the log is damaged, with a [`LostTail`](super::LostTail) as the inner error if it ends
    /// before its mark. The files then stay unchanged. Other kinds are I/O errors.
    pub fn open(dir: &Path, options: &LogOptions) -> io::Result<(Self, Vec<TornTail>)> {
        Self::open_after(dir, options, &LogMark::default())
    }

    /// Like [`Self::open`], but also checks the mark `flushed` that the last flush wrote to the
    /// tables.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_after(
        dir: &Path,
        options: &LogOptions,
        flushed: &LogMark,
    ) -> io::Result<(Self, Vec<TornTail>)> {
        let files_dir = dir.join(DIR);
        std::fs::create_dir_all(&files_dir)?;
        let lock = files::when_unlocked(|| Lock::take(&files_dir))?;
        let converted = conversion::convert(dir, flushed)?;
        let found = segments::find(&files_dir, options, lock)?;
        let number = check_mark(dir, found.tail(), flushed)?;
        let reached = found.tail().reached.clone();
        // Syncs the log. After a kill or a copy, it may only be in the page cache, but openraft
        // treats everything that it reads at start as durable, and acknowledges it.
        let (log, thread, torn) = found.open()?;
        let mark = MarkFile::begin(dir, number, &reached)?;
        let log = Self::from_parts(Box::new(log), reached.end, mark, Some(thread));
        Ok((log, converted.into_iter().chain(torn).collect()))
    }

    /// Opens a log whose records are in memory and end at byte `end`. The mark is in a file as
    /// usual.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub(crate) fn over(dir: &Path, log: Box<dyn Wal>, end: u64, flushed: &LogMark) -> io::Result<Self> {
        let Extent { last, vote, .. } = log.extent();
        let tail = Tail::whole(dir.join(DIR), LogMark { last, vote, end });
        let number = check_mark(dir, &tail, flushed)?;
        let mark = MarkFile::begin(dir, number, &tail.reached)?;
        Ok(Self::from_parts(log, end, mark, None))
    }

    /// Whether the server's directory `dir` has log files. An empty log directory does not count.
    ///
    /// # Errors
    /// I/O errors.
    pub fn exists(dir: &Path) -> io::Result<bool> {
        let dir = dir.join(DIR);
        Ok(dir.try_exists()? && (segments::exist(&dir)? || conversion::is_needed(&dir)?))
    }

    /// Whether the server's directory `dir` has a readable log mark.
    ///
    /// # Errors
    /// I/O errors.
    pub(crate) fn has_mark(dir: &Path) -> io::Result<bool> {
        Ok(MarkFile::read(dir)?.is_some())
    }
}
