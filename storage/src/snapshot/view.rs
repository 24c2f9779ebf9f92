//! The rows of one flush, while later flushes change the store. sled has no view of an older state.
//!
//! The reader goes through the keys in order. Before a flush changes rows that the reader has yet to read, it
//! appends their old values to a scratch file, as one sorted run. The reader merges the runs with the store, and
//! a run wins.
//!
//! Invariants:
//! - A flush registers its run before it changes the store, and the reader asks for runs after it has read the
//!   store. So it knows the old value of each row that it has seen changed.
//! - A row is saved only once, so the file is no larger than the rows that have changed.
//! - A flush never waits for the reader. If it cannot save its run, the reader fails instead.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufReader, BufWriter, Read, Seek as _, Write as _};
use std::ops::{Bound, Range};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::fs::OFlags;
use tokio::time::Instant;

use super::{FRAME_BYTES, push_bytes, read_frame, take_bytes, write_frame};
use crate::fs::{File, FileSystem, Open};
use crate::sometimes;
use crate::store::{Row, Store};

/// In a run, each row has a frame with its key, and one with this byte and its value, if it had one. So the reader
/// keeps only one key of each run in memory.
const OLD_VALUE: u8 = 0;

/// What the flushes and one reader share.
pub(crate) struct OldRows {
    fs: Arc<dyn FileSystem>,
    /// The directory of the scratch file.
    dir: PathBuf,
    /// Created by the first run. Its name is removed at once, so its space is freed with the reader.
    file: Mutex<Option<Box<dyn File>>>,
    saved: Mutex<Saved>,
    progress: Mutex<Progress>,
}

/// The keys in the scratch file, as 128-bit hashes. The hashers' keys are secret, so nobody can make two collide.
#[derive(Default)]
struct Saved {
    hashers: [RandomState; 2],
    hashes: BTreeSet<[u64; 2]>,
}

impl Saved {
    /// Returns whether the key is new.
    fn insert(&mut self, key: &[u8]) -> bool {
        self.hashes.insert(self.hashers.each_ref().map(|hasher| hasher.hash_one(key)))
    }
}

struct Progress {
    /// The reader has read the store up to this key, or to its end.
    read_upto: Position,
    /// From the reader's beginning to its last step.
    span: Range<Instant>,
    /// Where the runs are that the reader has yet to take, oldest first.
    new_runs: Vec<Range<u64>>,
    /// The size of the scratch file.
    saved_bytes: u64,
    /// Why a run is missing.
    failure: Option<io::Error>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Position {
    Start,
    Key(Vec<u8>),
    End,
}

impl Position {
    fn is_before(&self, key: &[u8]) -> bool {
        match self {
            Self::Start => true,
            Self::Key(own) => own.as_slice() < key,
            Self::End => false,
        }
    }
}

impl OldRows {
    pub(crate) fn new(fs: Arc<dyn FileSystem>, dir: PathBuf) -> Self {
        let now = Instant::now();
        let progress = Progress {
            read_upto: Position::Start,
            span: now..now,
            new_runs: Vec::new(),
            saved_bytes: 0,
            failure: None,
        };
        Self { fs, dir, file: Mutex::default(), saved: Mutex::default(), progress: Mutex::new(progress) }
    }

    /// For how long the reader has made progress.
    pub(crate) fn reading_time(&self) -> Duration {
        let span = &self.progress.lock().span;
        span.end - span.start
    }

    /// The disk space that the end of the reader will free.
    pub(crate) fn saved_bytes(&self) -> u64 {
        self.progress.lock().saved_bytes
    }

    /// Saves the rows that a flush is about to change. The `keys` are in order.
    ///
    /// The scratch file takes the space above the `reserve`, or else half of the free space.
    pub(crate) fn save(&self, store: &dyn Store, keys: impl Iterator<Item = Vec<u8>>, reserve: u64) {
        let read_upto = match &*self.progress.lock() {
            Progress { failure: Some(_), .. } => return,
            progress => progress.read_upto.clone(),
        };
        let mut saved = self.saved.lock();
        let mut keys = keys.filter(|key| read_upto.is_before(key) && saved.insert(key)).peekable();
        if keys.peek().is_none() {
            return;
        }
        sometimes::FLUSH_BESIDE_SNAPSHOT.reach();
        match self.append_run(store, keys, reserve) {
            Ok(run) => {
                let mut progress = self.progress.lock();
                progress.saved_bytes = run.end;
                progress.new_runs.push(run);
            }
            Err(error) => self.progress.lock().failure = Some(error),
        }
    }

    fn append_run(
        &self,
        store: &dyn Store,
        keys: impl Iterator<Item = Vec<u8>>,
        reserve: u64,
    ) -> io::Result<Range<u64>> {
        let mut slot = self.file.lock();
        let file = match &mut *slot {
            Some(file) => file,
            None => slot.insert(self.create_file()?),
        };
        let start = file.size()?;
        let mut out = BufWriter::with_capacity(FRAME_BYTES, file);
        let mut checked = start;
        let mut length = start;
        for key in keys {
            let mut frame = vec![OLD_VALUE];
            store.get(&key)?.inspect(|value| push_bytes(&mut frame, value));
            write_frame(&mut out, &key)?;
            write_frame(&mut out, &frame)?;
            length += (key.len() + frame.len()) as u64;
            if length - checked >= FRAME_BYTES as u64 {
                self.check_room(reserve.min(length))?;
                checked = length;
            }
        }
        write_frame(&mut out, &[])?;
        out.flush()?;
        Ok(start..out.stream_position()?)
    }

    fn create_file(&self) -> io::Result<Box<dyn File>> {
        let path = self.dir.join("old-rows.tmp");
        self.fs.create_dir_all(&self.dir)?;
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC;
        let file = self.fs.open(&path, Open { flags, ..Open::READ })?;
        self.fs.remove_file(&path)?;
        Ok(file)
    }

    fn check_room(&self, left_free: u64) -> io::Result<()> {
        if self.fs.free_bytes(&self.dir)? >= left_free {
            return Ok(());
        }
        let text = format!(
            "no room in {} for the rows that have changed since the snapshot began. Free some space there",
            self.dir.display()
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, text))
    }
}

/// The unread bytes of one run.
struct Run {
    old: Arc<OldRows>,
    bytes: Range<u64>,
}

impl Read for Run {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = (self.bytes.end - self.bytes.start).min(buffer.len() as u64) as usize;
        let file = self.old.file.lock();
        file.as_ref()
            .expect("a run is in the file")
            .read_exact_at(&mut buffer[..length], self.bytes.start)?;
        self.bytes.start += length as u64;
        Ok(length)
    }
}

/// The rows as one flush has left them, in the order of their keys. Do not continue after an error.
pub struct FlushedRows {
    store: Box<dyn Store>,
    old: Arc<OldRows>,
    /// The rows that were read from the store, and are not passed yet.
    stored: VecDeque<Row>,
    has_read_all: bool,
    runs: Vec<BufReader<Run>>,
    /// The next key of each run, with the run's index.
    heads: BTreeSet<(Vec<u8>, usize)>,
    /// The last key that is decided. No row has the empty key.
    passed: Vec<u8>,
}

impl FlushedRows {
    /// No flush may run now, and each later one must call [`OldRows::save`].
    pub(crate) fn new(store: Box<dyn Store>, old: Arc<OldRows>) -> Self {
        Self {
            store,
            old,
            stored: VecDeque::new(),
            has_read_all: false,
            runs: Vec::new(),
            heads: BTreeSet::new(),
            passed: Vec::new(),
        }
    }

    fn next_row(&mut self) -> io::Result<Option<Row>> {
        loop {
            if self.stored.is_empty() && !self.has_read_all {
                self.read_store()?;
                self.take_runs()?;
            }
            let next_stored = self.stored.front().map(|(key, _)| key);
            let is_saved =
                self.heads.first().is_some_and(|(head, _)| next_stored.is_none_or(|key| head <= key));
            let (key, value) = if let Some((key, run)) = is_saved.then(|| self.heads.pop_first()).flatten() {
                let value = self.read_value(run)?;
                self.advance(run)?;
                (key, value)
            } else if let Some((key, value)) = self.stored.pop_front() {
                (key, Some(value))
            } else {
                return Ok(None);
            };
            if key > self.passed {
                self.passed.clone_from(&key);
                if let Some(value) = value {
                    return Ok(Some((key, value)));
                }
            }
        }
    }

    fn read_store(&mut self) -> io::Result<()> {
        let from = if self.passed.is_empty() { Bound::Unbounded } else { Bound::Excluded(&self.passed[..]) };
        let mut bytes = 0;
        for row in self.store.range(from, Bound::Unbounded) {
            let (key, value) = row?;
            bytes += key.len() + value.len();
            self.stored.push_back((key, value));
            if bytes >= FRAME_BYTES {
                return Ok(());
            }
        }
        self.has_read_all = true;
        Ok(())
    }

    fn take_runs(&mut self) -> io::Result<()> {
        let mut progress = self.old.progress.lock();
        if let Some(error) = &progress.failure {
            return Err(io::Error::new(error.kind(), error.to_string()));
        }
        progress.read_upto = match self.stored.back() {
            Some((key, _)) if !self.has_read_all => Position::Key(key.clone()),
            _ => Position::End,
        };
        progress.span.end = Instant::now();
        let new_runs = std::mem::take(&mut progress.new_runs);
        drop(progress);
        for bytes in new_runs {
            self.runs.push(BufReader::new(Run { old: Arc::clone(&self.old), bytes }));
            self.advance(self.runs.len() - 1)?;
        }
        Ok(())
    }

    /// Puts the next key of a run among the heads.
    fn advance(&mut self, run: usize) -> io::Result<()> {
        let key = self.read_frame(run)?;
        self.heads.extend(key.map(|key| (key, run)));
        Ok(())
    }

    /// Reads the value of a run's head. `None` means that the row did not exist.
    fn read_value(&mut self, run: usize) -> io::Result<Option<Vec<u8>>> {
        let frame = self.read_frame(run)?.unwrap_or_default();
        let value = frame.strip_prefix(&[OLD_VALUE]).filter(|value| !value.is_empty());
        value.map(|mut value| take_bytes(&mut value).map(<[u8]>::to_vec)).transpose()
    }

    /// An error here says nothing about the tables.
    fn read_frame(&mut self, run: usize) -> io::Result<Option<Vec<u8>>> {
        read_frame(&mut self.runs[run])
            .map_err(|error| io::Error::other(format!("cannot read the saved rows of a snapshot: {error}")))
    }
}

impl Iterator for FlushedRows {
    type Item = io::Result<Row>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_row().transpose()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::simulated::SimDisk;
    use crate::store::FlushMeta;

    #[test]
    fn old_rows_take_the_space_above_the_reserve_or_half_of_the_rest() {
        let disk = SimDisk::new(1);
        let medium = disk.boot();
        let store = medium.open_store(Path::new("/tables")).unwrap();
        let keys = || (1..=4).map(|n| vec![n]);
        let value = vec![7; 1 << 20];
        store.flush(&mut keys().map(|key| (key, Some(&value[..]))), &FlushMeta::default()).unwrap();
        let read = |free_mib: u64, reserve_mib: u64| {
            disk.set_free(Some(free_mib << 20));
            let old = Arc::new(OldRows::new(Arc::clone(&medium.fs), "/snapshots".into()));
            // Rows that change again and again take no further space.
            for _ in 0..5 {
                old.save(&*store, keys(), reserve_mib << 20);
            }
            FlushedRows::new(store.handle(), old).try_fold(0, |count, row| row.map(|_| count + 1))
        };
        assert_eq!([read(7, 1).unwrap(), read(10, 100).unwrap()], [4, 4]);
        assert_eq!(read(3, 100).unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}
