//! The end of the log, as found at start, and the check that nothing is missing.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use super::LogMark;
use super::mark::MarkFile;
use crate::fs::FileSystem;
use crate::sometimes;

/// An incomplete write at the end of the log, which a crash interrupted. It is ignored and
/// overwritten.
///
/// The log mark does not cover it. After a kill of the process, this means that it was never
/// acknowledged. After a power cut, the mark can be older than the last acknowledgement. If the
/// disk then also lost synced data, the incomplete part may have been acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornTail {
    /// The file that contains it.
    pub file: PathBuf,
    /// Its length in bytes.
    pub bytes: u64,
}

/// The end of the intact part of the log, and what follows it.
#[derive(Debug, Clone)]
pub(super) struct Tail {
    /// The end of the intact records in the log.
    pub(super) reached: LogMark,
    /// The file that contains this end.
    pub(super) file: PathBuf,
    /// The end in that file, in bytes.
    pub(super) offset: u64,
    /// The end of the log, including unreadable records.
    pub(super) written: u64,
    /// Where and why records after this end cannot be read, if they were on disk before. `None` for
    /// an incomplete write.
    pub(super) damage: Option<String>,
}

impl Tail {
    /// The end of a log without unreadable records.
    pub(super) fn whole(file: PathBuf, reached: LogMark) -> Self {
        Self { offset: reached.end, written: reached.end, reached, file, damage: None }
    }
}

pub(super) fn damaged(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// The log ends before its mark: synced records, which may have been acknowledged, are missing or
/// unreadable.
///
/// A server that starts with such a log could vote for a primary that lacks acknowledged entries.
/// [`DeltaLog::open`](super::DeltaLog::open) returns this as the inner error of an [`io::Error`].
#[derive(Debug, Clone, PartialEq)]
pub struct LostTail {
    /// The file that contains the end of the intact part.
    pub file: PathBuf,
    /// The end of the intact part in that file, in bytes.
    pub offset: u64,
    /// The end of the intact part in the log.
    pub reached: LogMark,
    /// The end of the log according to its mark.
    pub wanted: LogMark,
    /// Why the next record is unreadable; `None` if it is missing.
    pub damage: Option<String>,
}

impl std::error::Error for LostTail {}

impl fmt::Display for LostTail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, offset, reached, wanted, damage, .. } = self;
        let lost = match (&reached.last, &wanted.last) {
            (last, Some(to)) if *last < Some(*to) => match last.map_or(0, |id| id.index + 1).min(to.index) {
                from if from == to.index => format!("entry {from}"),
                from => format!("entries {from} to {}", to.index),
            },
            _ if reached.vote != wanted.vote => "a vote".to_owned(),
            _ => "the removal of entries, or a commit mark".to_owned(),
        };
        write!(
            f,
            "{}: the end of the log is missing or unreadable. The intact part ends at byte {offset} of this \
             file, after {}. The log had reached byte {} ({} bytes more), with {}. Lost: {lost}. The lost \
             records were synced and may have been acknowledged",
            file.display(),
            reached.describe(),
            wanted.end,
            wanted.end.saturating_sub(reached.end),
            wanted.describe(),
        )?;
        match damage {
            Some(damage) => write!(f, " (damage: {damage})"),
            None => Ok(()),
        }
    }
}

/// Checks that the log reaches the newest known mark. Returns the number of the mark in `dir`.
pub(super) fn check_mark(fs: &dyn FileSystem, dir: &Path, tail: &Tail, flushed: &LogMark) -> io::Result<u64> {
    let (number, wanted) = newest_mark(fs, dir, flushed)?;
    check_end(tail, &wanted)?;
    Ok(number)
}

/// Returns the number of the mark in `dir`, and the newer of that mark and `flushed`.
pub(super) fn newest_mark(fs: &dyn FileSystem, dir: &Path, flushed: &LogMark) -> io::Result<(u64, LogMark)> {
    let (number, noted) = MarkFile::read(fs, dir)?.unwrap_or_default();
    Ok((number, if noted.end > flushed.end { noted } else { flushed.clone() }))
}

/// Checks that the log reaches `wanted`, the newest known mark, and is readable up to its end.
fn check_end(tail: &Tail, wanted: &LogMark) -> io::Result<()> {
    if tail.reached.end < wanted.end {
        sometimes::LOST_TAIL.reach();
        let file = tail.file.clone();
        let reached = tail.reached.clone();
        let damage = tail.damage.clone();
        let lost = LostTail { file, offset: tail.offset, reached, wanted: wanted.clone(), damage };
        return Err(io::Error::new(io::ErrorKind::InvalidData, lost));
    }
    match &tail.damage {
        Some(damage) => Err(damaged(format!("{damage}. The damaged records may have been acknowledged"))),
        None => Ok(()),
    }
}
