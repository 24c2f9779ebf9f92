//! A new log for a server without peers, after damage to the end of the old one.
//!
//! Other servers rejoin as new replicas and get the data from their peers. The only voter of a
//! cluster cannot. If its tables contain every entry that the log lost, no data is lost, and the
//! server continues with an empty log after the last flush.

use std::io;
use std::path::Path;

use super::DIR;
use super::extent::Extent;
use super::segments;
use super::tail::LostTail;
use crate::files;
use crate::fs::FileSystem;
use crate::raft_types::LogId;

/// Where the damaged log is kept, in a server's directory.
pub(crate) const DAMAGED: &str = "log-damaged";

/// Replaces the log in the server's directory `dir`, which lost `lost`, with an empty one that
/// continues after `applied`. Keeps the old files in `DIR/log-damaged`.
///
/// The new log begins at the position at which the old one ended, because the log marks are
/// positions too. It has the last vote, so no term is used twice.
///
/// # Errors
/// I/O errors. The log is then unchanged.
pub(crate) fn begin_after(
    fs: &dyn FileSystem,
    dir: &Path,
    lost: &LostTail,
    applied: LogId,
) -> io::Result<()> {
    let mut extent = Extent { vote: lost.wanted.vote, ..Extent::default() };
    extent.purge(applied);
    replace(fs, dir, DAMAGED, |new| segments::create(fs, new, lost.wanted.end, &extent, std::iter::empty()))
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
