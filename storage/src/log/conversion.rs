//! Converts the log of a directory with format version 5, which the crate `raft-log` wrote.
//!
//! The new log is written beside the old one, and then takes its place in one step. So after a
//! crash, there is either the whole old log or the whole new one.
//!
//! The old files are a sequence of records. Each file is named after its position in the log, and
//! begins with a record of the vote and the bounds so far. All integers are big-endian:
//!
//! ```text
//! record    kind (4 bytes), content, CRC-32 of both (8)
//! payload   version (1), kind (1), length (4), CRC-32 of these (4), content, CRC-32 of it (4)
//! ```

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use openraft::vote::RaftLeaderId;
use quorate_service::codec;

use super::extent::Extent;
use super::renewal::replace;
use super::segments::{self, LOCK};
use super::tail::{Tail, TornTail, check_mark, damaged};
use super::{DIR, LogMark};
use crate::fs::FileSystem;
use crate::raft_types::{Deltas, Entry, LogId, Payload, Vote, log_id};

/// The new log before it takes the place of the old one, and the old one afterwards. In the
/// server's directory.
const BESIDE: &str = "log-new";
/// The smallest unit that a disk writes.
const SECTOR: usize = 512;

/// Whether the log in `dir` is an old one.
pub(super) fn is_needed(fs: &dyn FileSystem, dir: &Path) -> io::Result<bool> {
    Ok(!old_files(fs, dir)?.is_empty())
}

/// Converts the log in the server's directory `dir` if it is an old one. The caller must have locked
/// it. Also returns the incomplete write at its end, which the new log does not contain.
///
/// # Errors
/// `InvalidData` if the log is damaged, as for [`DeltaLog::open_after`](super::DeltaLog::open_after).
/// The old log is then unchanged.
pub(super) fn convert(fs: &dyn FileSystem, dir: &Path, flushed: &LogMark) -> io::Result<Option<TornTail>> {
    let log = dir.join(DIR);
    let mut torn = None;
    if is_needed(fs, &log)? {
        let old = OldLog::read(fs, &log)?;
        check_mark(fs, dir, &old.tail, flushed)?;
        old.check_complete()?;
        let OldLog { extent, entries, tail, .. } = old;
        // The log marks are positions, so the new log begins where the old one ends.
        replace(fs, dir, BESIDE, |new| {
            segments::create(fs, new, tail.reached.end, &extent, entries.into_values())?;
            // The lock applies to the file, so the new log is locked too.
            fs.hard_link(&log.join(LOCK), &new.join(LOCK))
        })?;
        tracing::info!(dir = %log.display(), "log converted to the current disk format");
        let bytes = tail.written - tail.reached.end;
        torn = (bytes > 0).then_some(TornTail { file: tail.file, bytes });
    }
    match fs.remove_dir_all(&dir.join(BESIDE)) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(torn),
    }
}

/// The old log's files, by their positions.
fn old_files(fs: &dyn FileSystem, dir: &Path) -> io::Result<BTreeMap<u64, PathBuf>> {
    let mut found = BTreeMap::new();
    for name in fs.names(dir)? {
        let path = dir.join(name?);
        let name = path.file_name().and_then(|name| name.to_str());
        let digits = name.and_then(|name| name.strip_prefix("r-")?.strip_suffix(".wal"));
        if let Some(position) = digits.and_then(|digits| digits.replace('_', "").parse().ok()) {
            found.insert(position, path);
        }
    }
    Ok(found)
}

/// The contents of the old files.
struct OldLog {
    extent: Extent,
    entries: BTreeMap<u64, Entry>,
    tail: Tail,
}

impl OldLog {
    fn read(fs: &dyn FileSystem, dir: &Path) -> io::Result<Self> {
        let tail = Tail::whole(dir.to_owned(), LogMark::default());
        let mut log = Self { extent: Extent::default(), entries: BTreeMap::new(), tail };
        let mut is_whole = true;
        for (position, file) in old_files(fs, dir)? {
            let bytes = fs.read(&file)?;
            let first = log.tail.reached == LogMark::default();
            let joined = first || log.tail.reached.end == position;
            let (length, error) = if joined && is_whole { log.follow(&bytes) } else { (0, None) };
            log.tail.written = position + bytes.len() as u64;
            if length > 0 {
                let Extent { last, vote, .. } = log.extent;
                log.tail.reached = LogMark { last, vote, end: position + length as u64 };
                log.tail.file = file.clone();
                log.tail.offset = length as u64;
            }
            // A file is only written after all earlier ones are on disk. So only the last file that
            // has a record can end in an incomplete write.
            let is_later = !(joined && is_whole) && read_record(&mut &bytes[..]).is_ok();
            let error = if is_later || (first && length == 0) {
                Some("a part of the log is missing or cannot be read".to_owned())
            } else {
                error.map(|error| format!("byte {length}: {error}"))
            };
            if let Some(error) = error {
                log.tail.damage.get_or_insert_with(|| format!("{}: {error}", file.display()));
            }
            is_whole &= length == bytes.len();
        }
        Ok(log)
    }

    /// Reads the records at the beginning of a file. Returns their length, and why the next one
    /// cannot be read. An incomplete write at the end of the file is not an error.
    fn follow(&mut self, file: &[u8]) -> (usize, Option<io::Error>) {
        let mut rest = file;
        while !rest.is_empty() {
            let from = file.len() - rest.len();
            match read_record(&mut rest) {
                Ok(record) => self.add(record),
                Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return (from, None),
                Err(e) => {
                    // After a power cut, the last blocks can be zeros, because the length of a file
                    // can reach the disk before its contents.
                    let end = file.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
                    let is_torn = end <= from || end.next_multiple_of(SECTOR) < file.len() - rest.len();
                    return (from, if is_torn { None } else { Some(e) });
                }
            }
        }
        (file.len(), None)
    }

    fn add(&mut self, record: Record) {
        let extent = &mut self.extent;
        match record {
            Record::Vote(vote) => extent.vote = Some(vote),
            Record::Append(entry) => {
                extent.last = Some(entry.log_id);
                self.entries.insert(entry.log_id.index, entry);
            }
            Record::Commit(id) => extent.committed = Some(id),
            Record::TruncateAfter(id) => {
                self.entries.split_off(&id.map_or(0, |id| id.index + 1));
                extent.last = extent.last.min(id);
            }
            Record::Purge(id) => {
                self.entries = self.entries.split_off(&(id.index + 1));
                extent.purge(id);
            }
            Record::State(state) => *extent = state,
        }
    }

    /// Checks that no entry is missing.
    fn check_complete(&self) -> io::Result<()> {
        let next = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
        let from = next(self.extent.purged);
        let to = next(self.extent.last);
        if self.entries.keys().copied().eq(from..to) {
            Ok(())
        } else {
            Err(damaged(format!("some of the entries from {from} on are missing in the log")))
        }
    }
}

enum Record {
    Vote(Vote),
    Append(Entry),
    Commit(LogId),
    TruncateAfter(Option<LogId>),
    Purge(LogId),
    State(Extent),
}

/// Reads a record, and removes it from `bytes`.
///
/// # Errors
/// `UnexpectedEof` if the record extends beyond the end of `bytes`. `InvalidData` if it is damaged.
fn read_record(bytes: &mut &[u8]) -> io::Result<Record> {
    let whole = *bytes;
    let record = match u32::from_be_bytes(take(bytes)?) {
        0 => Record::Vote(read_vote(bytes)?),
        1 => Record::Append(Entry { log_id: read_id(bytes)?, payload: read_payload(bytes)? }),
        2 => Record::Commit(read_id(bytes)?),
        3 => Record::TruncateAfter(optional(bytes, read_id)?),
        4 => Record::Purge(read_id(bytes)?),
        5 => {
            let [_version] = take(bytes)?;
            let vote = optional(bytes, read_vote)?;
            let last = optional(bytes, read_id)?;
            let committed = optional(bytes, read_id)?;
            let purged = optional(bytes, read_id)?;
            let [_no_user_data] = take(bytes)?;
            Record::State(Extent { vote, last, committed, purged })
        }
        other => return Err(damaged(format!("a record has the unknown kind {other}"))),
    };
    let checksum = crc32fast::hash(&whole[..whole.len() - bytes.len()]);
    if u64::from_be_bytes(take(bytes)?) == u64::from(checksum) {
        Ok(record)
    } else {
        Err(damaged("a record fails its checksum".to_owned()))
    }
}

fn read_payload(bytes: &mut &[u8]) -> io::Result<Payload> {
    let header: [u8; 6] = take(bytes)?;
    // Checked before the length is used: a damaged length must not look like the end of the log.
    check(&header, take(bytes)?)?;
    let [_version, kind, length @ ..] = header;
    let content = take_slice(bytes, u32::from_be_bytes(length) as usize)?;
    check(content, take(bytes)?)?;
    match kind {
        0 => Ok(Payload::Blank),
        1 => Ok(Payload::Normal(Deltas(content.to_vec().into()))),
        _ => codec::decode(content)
            .map(Payload::Membership)
            .map_err(|e| damaged(format!("a membership entry cannot be decoded: {e}"))),
    }
}

fn read_vote(bytes: &mut &[u8]) -> io::Result<Vote> {
    let [_version] = take(bytes)?;
    let term = u64::from_be_bytes(take(bytes)?);
    let node = u64::from_be_bytes(take(bytes)?);
    let [committed] = take(bytes)?;
    Ok(Vote { leader_id: RaftLeaderId::new(term, node), committed: committed != 0 })
}

fn read_id(bytes: &mut &[u8]) -> io::Result<LogId> {
    let term = u64::from_be_bytes(take(bytes)?);
    Ok(log_id(term, u64::from_be_bytes(take(bytes)?)))
}

fn optional<T>(bytes: &mut &[u8], read: fn(&mut &[u8]) -> io::Result<T>) -> io::Result<Option<T>> {
    match take(bytes)? {
        [0] => Ok(None),
        [_] => read(bytes).map(Some),
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> io::Result<[u8; N]> {
    let (taken, rest) = bytes.split_first_chunk().ok_or(io::ErrorKind::UnexpectedEof)?;
    *bytes = rest;
    Ok(*taken)
}

fn take_slice<'a>(bytes: &mut &'a [u8], length: usize) -> io::Result<&'a [u8]> {
    let (taken, rest) = bytes.split_at_checked(length).ok_or(io::ErrorKind::UnexpectedEof)?;
    *bytes = rest;
    Ok(taken)
}

fn check(content: &[u8], checksum: [u8; 4]) -> io::Result<()> {
    if crc32fast::hash(content).to_be_bytes() == checksum {
        Ok(())
    } else {
        Err(damaged("an entry fails its checksum".to_owned()))
    }
}
