//! The log's records in files that are written in place.
//!
//! A sync writes everything new as one batch (`batch.rs`), on a thread of its own (`writer.rs`), to
//! a file that already has its size (`disk.rs`). At start, all batches are read (`recovery.rs`).
//! Afterwards, old entries are read from the files only if their payloads have left the memory
//! (`index.rs`).
//!
//! Invariants:
//! - Only one batch is written at a time, so everything before it is on disk.
//! - A block that contains an acknowledged entry is never written again while the entry is needed.
//! - A file is deleted or used again only after the purge of its entries is on disk.

mod batch;
mod disk;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod index;
mod page;
mod recovery;
mod scan;
mod writer;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::AsyncRuntime as _;
use rand::RngExt as _;

use self::batch::{HEADER, Header, padded, push_entry};
pub(crate) use self::disk::segment_number;
use self::index::Index;
pub(super) use self::page::Page;
use self::recovery::Recovered;
pub(crate) use self::recovery::intact_batches;
pub(super) use self::scan::{BadBlocks, BatchBounds, scan};
pub(super) use self::writer::Writer;
use self::writer::{Job, Jobs, Position};
use super::LogOptions;
use super::extent::Extent;
use super::group_commit::SyncCallback;
use super::tail::{Tail, TornTail, damaged};
use crate::files;
use crate::fs::{File, FileSystem, Open};
use crate::raft_types::{Entry, LogId, Vote};
use crate::runtime::Runtime;
use crate::sometimes;

/// The size of the first file, in bytes. Each further one is twice as large, up to
/// [`LogOptions::chunk_bytes`].
const FIRST_FILE: u64 = 1 << 20;
/// The approximate size of each file of a log that is created with entries, in bytes.
const NEW_FILE: usize = 16 << 20;
/// The name of the file that locks the log's directory.
pub(super) const LOCK: &str = "LOCK";
/// Positions between the beginning and the end of a write that adds no entry. An entry takes as many
/// as it has bytes.
const STEP: u64 = 1;

/// The lock of the log's directory. It ends when the file is closed. The local fault detector looks
/// for it, to find the process that uses the directory.
pub(super) struct Lock {
    _file: Box<dyn File>,
}

impl Lock {
    /// # Errors
    /// `WouldBlock` if another process, or another log in this one, has the lock.
    pub(super) fn take(fs: &dyn FileSystem, dir: &Path) -> io::Result<Self> {
        let file = fs.open(&dir.join(LOCK), Open::CREATE)?;
        file.try_lock()?;
        Ok(Self { _file: file })
    }
}

/// Whether `dir` has log files.
pub(super) fn exist(fs: &dyn FileSystem, dir: &Path) -> io::Result<bool> {
    Ok(!disk::numbers(fs, dir)?.is_empty())
}

/// Log files that have been read, but not changed.
pub(super) struct Found {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    lock: Lock,
    numbers: Vec<u64>,
    recovered: Recovered,
    max_size: u64,
}

/// Reads the log files in `dir`. If there are none, creates an empty log first.
///
/// # Errors
/// `InvalidData` if the files are damaged.
pub(super) fn find(
    fs: Arc<dyn FileSystem>,
    dir: &Path,
    options: &LogOptions,
    lock: Lock,
) -> io::Result<Found> {
    let max_size = padded(options.chunk_bytes.min(1 << 30) as u64);
    if !exist(&*fs, dir)? {
        create(&*fs, dir, 0, &Extent::default(), std::iter::empty())?;
    }
    let numbers = disk::numbers(&*fs, dir)?;
    let recovered = recovery::recover(&*fs, dir, &numbers, options.cache_bytes)?;
    Ok(Found { fs, dir: dir.to_owned(), lock, numbers, recovered, max_size })
}

/// Writes the files of a log that begins at the position `from`, with the bounds `extent`. `entries`
/// are all entries after the last purged one.
pub(super) fn create(
    fs: &dyn FileSystem,
    dir: &Path,
    mut from: u64,
    extent: &Extent,
    entries: impl Iterator<Item = Entry>,
) -> io::Result<()> {
    let log = Runtime::thread_rng().random();
    let mut segment = 1;
    let mut last = extent.purged;
    let mut entries = entries.peekable();
    // Each file has one batch. The first one can be empty.
    while segment == 1 || entries.peek().is_some() {
        let mut batch = vec![0; HEADER];
        let mut digest = crc32fast::Hasher::new();
        while batch.len() < NEW_FILE
            && let Some(entry) = entries.next()
        {
            push_entry(&mut batch, &mut digest, &entry)?;
            last = Some(entry.log_id);
        }
        let length = (batch.len() - HEADER) as u64;
        let to = from + STEP + length;
        let digest = digest.finalize();
        let extent = Extent { last, committed: extent.committed.min(last), ..extent.clone() };
        Header { log, segment, from, to, length, digest, extent }.write(&mut batch);
        batch.resize(padded(batch.len() as u64) as usize, 0);
        files::write_atomically(fs, &dir.join(disk::name(segment)), &batch)?;
        (from, segment) = (to, segment + 1);
    }
    Ok(())
}

impl Found {
    /// The end of the log.
    pub(super) fn tail(&self) -> &Tail {
        &self.recovered.tail
    }

    /// Starts the log and its writer. Also returns the incomplete batch at its end, which is
    /// removed.
    ///
    /// # Errors
    /// `InvalidData` if entries are missing. Other kinds are I/O errors.
    pub(super) fn open(self) -> io::Result<(SegmentLog, Writer, Option<TornTail>)> {
        let Self { fs, dir, lock, numbers, recovered, max_size } = self;
        let (Some(last), Some(&(oldest, _)), Some(&(segment, offset))) =
            (&recovered.last, recovered.files.front(), recovered.files.back())
        else {
            return Err(damaged(format!("{} cannot be read", recovered.tail.file.display())));
        };
        let Header { log, to: end, extent, .. } = last.clone();
        recovered.check_complete()?;
        sometimes::RECOVERY.reach();
        // Files that were prepared for later, and those that a power cut has restored.
        for number in numbers.into_iter().filter(|number| !(oldest..=segment).contains(number)) {
            fs.remove_file(&dir.join(disk::name(number)))?;
        }
        let needed = Vec::from_iter(&recovered.files);
        files::sync_each(&*fs, &needed, |&&(number, used)| disk::settle(&*fs, &dir, number, used))?;
        if recovered.torn.as_ref().is_some_and(|torn| torn.file == recovered.tail.file) {
            disk::erase_header(&fs, &dir, segment, offset)?;
        }
        let length = padded(fs.metadata(&dir.join(disk::name(segment)))?.len);
        let at = Position { segment, offset, size: length.max(FIRST_FILE.min(max_size)) };
        let (writer, jobs) = Writer::start(Arc::clone(&fs), dir.clone(), at, oldest, max_size, lock)?;
        let Recovered { index, files, torn, .. } = recovered;
        sometimes::TORN_TAIL.reach_if(torn.is_some());
        let log = SegmentLog {
            jobs,
            fs,
            dir,
            log,
            extent,
            index,
            end,
            written: end,
            batch: Vec::new(),
            digest: crc32fast::Hasher::new(),
            at,
            max_size,
            size_limit: max_size,
            files,
            begun: segment,
        };
        Ok((log, writer, torn))
    }
}

/// The open log. Each write returns the new end of the log. Written records are durable once the
/// callback of a later sync reports success.
pub(super) struct SegmentLog {
    jobs: Jobs,
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    /// The random number of the log.
    log: u64,
    extent: Extent,
    index: Index,
    /// The end of the log, and the part of it that was handed to the writer.
    end: u64,
    written: u64,
    /// The next batch: room for its header, and the entries.
    batch: Vec<u8>,
    /// The checksum of the entries' checksums.
    digest: crc32fast::Hasher,
    /// The position of the next batch.
    at: Position,
    max_size: u64,
    /// The maximum size of a file for now. It is below `max_size` while the disk has little room.
    size_limit: u64,
    /// The number and the used bytes of each file that is needed, oldest first.
    files: VecDeque<(u64, u64)>,
    /// The number of the newest file that exists for certain.
    begun: u64,
}

impl SegmentLog {
    /// Records a write without entries.
    fn step(&mut self) -> u64 {
        self.end += STEP;
        self.end
    }

    /// Completes the next batch, and returns it. It is empty if there is nothing to write.
    fn take_batch(&mut self) -> Vec<u8> {
        if self.end == self.written {
            return Vec::new();
        }
        let next = Vec::with_capacity(self.batch.len().min(64 << 10));
        let mut batch = std::mem::replace(&mut self.batch, next);
        if batch.is_empty() {
            batch.resize(HEADER, 0);
        }
        let length = padded(batch.len() as u64);
        self.at.fit(length, self.size_limit);
        let header = Header {
            log: self.log,
            segment: self.at.segment,
            from: self.written,
            to: self.end,
            length: (batch.len() - HEADER) as u64,
            digest: std::mem::take(&mut self.digest).finalize(),
            extent: self.extent.clone(),
        };
        header.write(&mut batch);
        self.written = self.end;
        self.index.assign(self.at.segment, self.at.offset as u32);
        batch
    }

    pub(super) fn extent(&self) -> Extent {
        self.extent.clone()
    }

    pub(super) fn log_id(&self, index: u64) -> Option<LogId> {
        self.index.log_id(index)
    }

    pub(super) fn append(&mut self, entries: impl IntoIterator<Item = Entry>) -> io::Result<u64> {
        if self.batch.is_empty() {
            self.batch.resize(HEADER, 0);
        }
        for entry in entries {
            self.extent.append(entry.log_id)?;
            let span = push_entry(&mut self.batch, &mut self.digest, &entry)?;
            self.end += u64::from(span.length);
            self.index.push(entry, span);
        }
        Ok(self.end)
    }

    pub(super) fn save_vote(&mut self, vote: Vote) -> io::Result<u64> {
        self.extent.save_vote(vote)?;
        Ok(self.step())
    }

    pub(super) fn commit(&mut self, id: LogId) -> io::Result<u64> {
        assert!(Some(id) <= self.extent.last, "entry {id} is committed before it is in the log");
        self.extent.committed = Some(id);
        Ok(self.step())
    }

    /// Removes the entries from `index` on.
    pub(super) fn truncate(&mut self, index: u64) -> io::Result<u64> {
        self.index.truncate(index);
        self.extent.last =
            index.checked_sub(1).and_then(|last| self.index.log_id(last)).or(self.extent.purged);
        Ok(self.step())
    }

    /// Removes the entries up to `upto`, which may be after the last one.
    pub(super) fn purge(&mut self, upto: LogId) -> io::Result<u64> {
        if Some(upto) > self.extent.purged {
            self.extent.purge(upto);
            self.index.purge(upto.index);
            self.step();
        }
        Ok(self.end)
    }

    /// Starts a sync of all earlier writes. Only one may run at a time.
    pub(super) fn sync(&mut self, callback: SyncCallback) -> io::Result<()> {
        // The last sync has ended, so its file exists.
        self.begun = self.at.segment;
        let bytes = self.take_batch();
        let at = self.at;
        let keep = self.index.first_segment().unwrap_or(at.segment);
        assert!(keep <= at.segment, "the file that is being written would be deleted");
        self.files.retain(|(number, _)| *number >= keep);
        self.at.offset += padded(bytes.len() as u64);
        match self.files.back_mut() {
            Some((number, used)) if *number == at.segment => *used = self.at.offset,
            _ => self.files.push_back((at.segment, self.at.offset)),
        }
        self.jobs.send(Job { bytes, at, keep, size_limit: self.size_limit, callback })
    }

    /// The names of the log's files, oldest first.
    pub(super) fn files(&self) -> Vec<String> {
        let numbers = self.files.iter().map(|(number, _)| *number);
        numbers.filter(|number| *number <= self.begun).map(disk::name).collect()
    }

    /// Limits the size of the files. If they must shrink, this counts as a write.
    pub(super) fn limit_files(&mut self, bytes: u64) -> Option<u64> {
        // A power of two, so that the limit changes rarely.
        let limit = self.max_size.min(1 << bytes.max(FIRST_FILE).ilog2());
        if limit >= std::mem::replace(&mut self.size_limit, limit) {
            return None;
        }
        self.at.size = self.at.size.min(limit);
        Some(self.step())
    }

    /// The last entry to purge so that the remaining files have at most `bytes`.
    pub(super) fn purge_point(&self, bytes: u64) -> Option<u64> {
        let mut sum = 0;
        let (segment, _) = self.files.iter().rev().find(|(_, used)| {
            sum += used;
            sum > bytes
        })?;
        self.index.last_upto(*segment)
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        self.files.iter().map(|(_, used)| used).sum()
    }
}
