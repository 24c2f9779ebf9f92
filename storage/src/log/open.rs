//! Opens the log.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::mark::MarkFile;
use super::segments::{self, Lock};
use super::tail::{TornTail, check_mark};
use super::{DIR, DeltaLog, LogMark, LogOptions, conversion};
use crate::files;
use crate::fs::{FileSystem, Os};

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
        Self::open_on(Arc::new(Os), dir, options, flushed)
    }

    /// [`Self::open_after`] on the file system `fs`. A simulated one needs a tokio runtime.
    pub(crate) fn open_on(
        fs: Arc<dyn FileSystem>,
        dir: &Path,
        options: &LogOptions,
        flushed: &LogMark,
    ) -> io::Result<(Self, Vec<TornTail>)> {
        let files_dir = dir.join(DIR);
        fs.create_dir_all(&files_dir)?;
        let lock = files::when_unlocked(|| Lock::take(&*fs, &files_dir))?;
        let converted = conversion::convert(&*fs, dir, flushed)?;
        let found = segments::find(Arc::clone(&fs), &files_dir, options, lock)?;
        let number = check_mark(&*fs, dir, found.tail(), flushed)?;
        let reached = found.tail().reached.clone();
        // Syncs the log. After a kill or a copy, it may only be in the page cache, but openraft
        // treats everything that it reads at start as durable, and acknowledges it.
        let (log, writer, torn) = found.open()?;
        let mark = MarkFile::begin(&*fs, dir, number, &reached)?;
        let log = Self::from_parts(log, reached.end, mark, writer);
        Ok((log, converted.into_iter().chain(torn).collect()))
    }

    /// Whether the server's directory `dir` has log files. An empty log directory does not count.
    ///
    /// # Errors
    /// I/O errors.
    pub(crate) fn exists(fs: &dyn FileSystem, dir: &Path) -> io::Result<bool> {
        let dir = dir.join(DIR);
        Ok(fs.exists(&dir)? && (segments::exist(fs, &dir)? || conversion::is_needed(fs, &dir)?))
    }

    /// Whether the server's directory `dir` has a readable log mark.
    ///
    /// # Errors
    /// I/O errors.
    pub(crate) fn has_mark(fs: &dyn FileSystem, dir: &Path) -> io::Result<bool> {
        Ok(MarkFile::read(fs, dir)?.is_some())
    }
}
