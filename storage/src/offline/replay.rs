//! Applies archived entries to the state in a snapshot.

use std::io;
use std::path::Path;

use quorate_machine::delta::Outcome;
use quorate_machine::{Machine, Reader, Registry};
use quorate_service::tables::Rows as _;

use super::successor::fill;
use crate::ram::Memory;
use crate::rows::OverlaidRows;
use crate::snapshot;
use crate::state_machine::DirtyLimits;
use crate::store::{FlushMeta, SledStore};

/// A replica without a log and without a cluster. After an error, it must be discarded.
pub struct Replay {
    machine: Machine,
    rows: OverlaidRows,
    flushed: FlushMeta,
    flush_bytes: usize,
}

impl Replay {
    /// Builds the tables of `snapshot` in the new directory `dir`.
    ///
    /// # Errors
    /// If the snapshot is damaged, or this program cannot run it; I/O errors.
    pub fn load(dir: &Path, registry: Registry, snapshot: &Path) -> io::Result<Self> {
        let store = SledStore::open(dir)?;
        let (flushed, inventory) = fill(&store, snapshot)?;
        let rows = OverlaidRows::new(Box::new(store), flushed.hash, inventory);
        let machine =
            Machine::new(registry, &rows, flushed.revision, flushed.time).map_err(io::Error::other)?;
        machine.reader(&rows).check_build().map_err(io::Error::other)?;
        Ok(Self { machine, rows, flushed, flush_bytes: DirtyLimits::within(Memory::of_process()).flush })
    }

    /// The state after the last entry.
    pub fn reader(&self) -> Reader<'_> {
        self.machine.reader(&self.rows)
    }

    /// Applies the next entry, and returns an outcome for each delta.
    ///
    /// # Errors
    /// If this program cannot apply it; I/O errors.
    pub fn apply(&mut self, entry: &[u8]) -> io::Result<Vec<Outcome>> {
        let outcomes = self.machine.apply_or_halt(&mut self.rows, entry, &|| ()).map_err(io::Error::other)?;
        self.rows.cache_reads();
        if self.rows.dirty_bytes() >= self.flush_bytes {
            self.flush()?;
        }
        Ok(outcomes)
    }

    /// Like [`Self::apply`], and also returns the blocks of the entry's events.
    ///
    /// # Errors
    /// As [`Self::apply`].
    pub fn apply_with_events(&mut self, entry: &[u8]) -> io::Result<(Vec<Outcome>, Vec<Vec<u8>>)> {
        self.machine.collect_events();
        Ok((self.apply(entry)?, self.machine.take_events().unwrap_or_default()))
    }

    /// See [`Machine::end_token`].
    ///
    /// # Errors
    /// I/O errors.
    pub fn end_token(&mut self, name: &String) -> io::Result<bool> {
        self.machine.end_token(&mut self.rows, name).map_err(io::Error::other)
    }

    /// Writes the state to a snapshot file, and returns its position.
    ///
    /// # Errors
    /// I/O errors.
    pub fn save(mut self, snapshot: &Path) -> io::Result<FlushMeta> {
        self.flush()?;
        snapshot::write(snapshot, self.rows.store(), &self.flushed)?;
        Ok(self.flushed)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.machine.settle(&mut self.rows).map_err(io::Error::other)?;
        let flushed = &mut self.flushed;
        (flushed.revision, flushed.time, flushed.hash) =
            (self.machine.revision(), self.machine.time(), self.rows.hash());
        self.rows.freeze();
        let mut changes = self.rows.take_frozen();
        self.rows.store().flush(&mut changes.sorted(), flushed)?;
        self.rows.release_frozen(usize::MAX);
        Ok(())
    }
}
