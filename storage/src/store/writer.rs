//! The one writer of a store. It makes a flush durable as a whole, or not at all.
//!
//! sled cannot roll back. Its next flush commits whatever a failed one has left in memory, and it
//! flushes by itself when its last handle is dropped. Ownership rules out both:
//! - Only the [`Writer`] flushes sled. Each operation consumes it, and returns it only on success.
//! - A writer that is dropped, by an error or a panic, leaks its handle. So sled never shuts down,
//!   and keeps its memory, files and lock until the process ends. Only [`Writer::close`] releases
//!   the handle.

use std::io;
use std::mem::ManuallyDrop;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use quorate_service::codec;

use super::compaction::{Compaction, MIN_WASTE};
use super::packing::Packing;
use super::reads::Reads;
use super::slabs::{self, Slab};
use super::values::{ValueFile, ValueWriter};
use super::{Change, Db, FlushMeta, META_ROW, journal, pacing, writes};
use crate::fs::free_bytes;

/// sled frees replaced pages only after the handle that flushed is dropped, and this many more
/// flushes have run.
const FLUSHES_TO_FREE: usize = 2;
/// Maximum number of times that [`Writer::settle`] lets sled move pages.
const SETTLE_ROUNDS: usize = 32;

/// The right to change a store. It exists only while no write has failed.
pub(super) struct Writer {
    dir: PathBuf,
    db: ManuallyDrop<Db>,
    /// Shared with the readers. Empty while the store keeps large values in its pages.
    file: Arc<OnceLock<ValueFile>>,
    /// Created by the first write, because that takes a scan.
    values: Option<ValueWriter>,
    compaction: Compaction,
    packing: Packing,
    /// The end of the journal, as its file on disk has it.
    recorded: journal::Position,
    /// The length of the file of values when the store was opened.
    first_length: u64,
    has_unsynced: bool,
    /// No flush has run since the last look for waste in the slabs.
    slabs_checked: bool,
}

impl Writer {
    /// Takes over the database that sled has just opened in `dir`, and opens its `file` of values.
    pub(super) fn open(dir: &Path, db: Db, file: Arc<OnceLock<ValueFile>>) -> io::Result<Self> {
        let db = ManuallyDrop::new(db);
        let first_length =
            ValueFile::open(dir)?.map_or(Ok(0), |found| file.get_or_init(|| found).length())?;
        let recorded = journal::begin(dir)?;
        let dir = dir.to_owned();
        let compaction = Compaction::default();
        Ok(Self {
            dir,
            db,
            file,
            values: None,
            compaction,
            packing: Packing::default(),
            recorded,
            first_length,
            has_unsynced: false,
            slabs_checked: false,
        })
    }

    /// Creates the file of values, unless it exists.
    pub(super) fn separate_values(self) -> io::Result<Self> {
        if self.file.get().is_none() {
            let file = ValueFile::create(&self.dir)?;
            self.file.get_or_init(|| file);
        }
        Ok(self)
    }

    fn begin(mut self) -> io::Result<Self> {
        self.has_unsynced = true;
        if let Some(file) = self.file.get()
            && self.values.is_none()
        {
            self.values = Some(writes::begin(&self.db, &self.dir, file)?);
        }
        Ok(self)
    }

    /// Writes `changes`. No page reaches the disk before [`Self::sync`].
    pub(super) fn write(mut self, changes: &mut dyn Iterator<Item = Change<'_>>) -> io::Result<Self> {
        self = self.begin()?;
        writes::write(&self.db, self.values.as_mut(), changes)?;
        Ok(self)
    }

    /// Makes all earlier writes durable, in one atomic batch with their position `meta`.
    pub(super) fn commit(self, meta: &FlushMeta) -> io::Result<Self> {
        self.db.insert(META_ROW, codec::encode(meta))?;
        pacing::paced(&self.dir.clone(), pacing::LIMIT, || self.sync())
    }

    /// Makes all earlier writes durable, in one atomic batch.
    pub(super) fn sync(mut self) -> io::Result<Self> {
        self.values.as_mut().map_or(Ok(()), ValueWriter::sync)?;
        journal::prefetch(&self.dir)?;
        (self, _) = self.flush_pages()?;
        self.recorded = journal::record(&self.dir, self.recorded)?;
        self.values.as_mut().map_or(Ok(()), ValueWriter::release)?;
        (self.has_unsynced, self.slabs_checked) = (false, false);
        Ok(self)
    }

    /// Flushes sled until it has freed the replaced pages. Otherwise its files would grow with each
    /// flush. Also returns the number of pages that it wrote.
    fn flush_pages(self) -> io::Result<(Self, u64)> {
        // The handle that writes must live on: it frees the memory of emptied pages only after 128 of its
        // own splits and merges.
        let mut pages = Db::clone(&self.db).flush()?.objects_flushed;
        let flusher = Db::clone(&self.db);
        for _ in 0..FLUSHES_TO_FREE {
            pages += flusher.flush()?.objects_flushed;
        }
        Ok((self, pages))
    }

    /// Whether [`Self::compact`] may have work. Does not use the disk.
    pub(super) fn wants_compaction(&self) -> bool {
        !self.has_unsynced && (!self.slabs_checked || self.packing.is_running() || self.values_are_due())
    }

    fn values_are_due(&self) -> bool {
        self.values.as_ref().map_or(self.first_length > MIN_WASTE, |values| self.compaction.is_due(values))
    }

    /// Takes one step of a compaction, on a disk with `free` bytes.
    pub(super) fn compact(self, free: u64, reads: &Reads) -> io::Result<Self> {
        match Compaction::room(free) {
            Some(room) if self.wants_compaction() => {
                self.move_values(room)?.pack(room, reads)?.trim_slabs(free, reads)
            }
            _ => Ok(self),
        }
    }

    /// Returns the spare slots of the last flush to a disk that is short of space. The next flush may need
    /// slots of other sizes, and under load no compaction runs between two flushes.
    pub(super) fn make_room(mut self, reads: &Reads) -> io::Result<Self> {
        // That takes a little space itself.
        if free_bytes(&self.dir).ok().and_then(Compaction::room).is_none() {
            return Ok(self);
        }
        // The last compaction may have seen more free space, and kept them.
        self.slabs_checked = false;
        self.trim_slabs(0, reads)
    }

    fn pack(mut self, room: u64, reads: &Reads) -> io::Result<Self> {
        // An error has changed nothing, and the next flush leads to another attempt.
        let Ok(pages) = journal::pages(&self.dir) else { return Ok(self) };
        if self.packing.step(&self.db, &pages.starts(), room, reads)? { self.sync() } else { Ok(self) }
    }

    fn trim_slabs(mut self, free: u64, reads: &Reads) -> io::Result<Self> {
        // An error has changed nothing, and the next flush leads to another attempt.
        let wasteful = |dir: &Path, free| slabs::wasteful(dir, free).ok().flatten();
        if !self.slabs_checked && wasteful(&self.dir, free).is_some() {
            self = self.settle()?.sync()?;
            // Waits for the reads that have looked up a page before it moved.
            reads.wait();
            wasteful(&self.dir, 0).iter().flatten().try_for_each(Slab::trim)?;
        }
        self.slabs_checked = true;
        Ok(self)
    }

    fn move_values(mut self, room: u64) -> io::Result<Self> {
        if !self.values_are_due() {
            return Ok(self);
        }
        let Some((file, values)) = self.file.get().zip(self.values.as_mut()) else {
            return self.begin()?.sync();
        };
        if self.compaction.step(&self.db, file, values, room)? { self.sync() } else { Ok(self) }
    }

    /// Lets sled defragment its files until a flush has nothing to write. Its last flush runs on a
    /// thread of its own, which aborts the process if a write fails.
    pub(super) fn settle(mut self) -> io::Result<Self> {
        if self.has_unsynced {
            return Err(io::Error::other("a flush is incomplete"));
        }
        let mut before = None;
        for _ in 0..SETTLE_ROUNDS {
            let pages;
            (self, pages) = self.flush_pages()?;
            // A round that writes nothing can still free pages, and so give the next one work.
            if before.replace(pages) == Some(0) && pages == 0 {
                break;
            }
        }
        Ok(self)
    }

    /// Lets sled shut down when the readers have dropped their handles.
    pub(super) fn close(self) -> io::Result<()> {
        drop(ManuallyDrop::into_inner(self.settle()?.db));
        Ok(())
    }
}
