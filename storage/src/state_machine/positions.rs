//! Maps revisions to log entries, for reading the log by revision.

use std::collections::VecDeque;
use std::io;

use parking_lot::MutexGuard;
use quorate_machine::delta::EntryReader;

use super::{Applied, State, damaged};
use crate::raft_types::{Entry, Payload};

/// Maximum number of entries whose revisions are kept in memory. The log usually has fewer.
const MAX_POSITIONS: usize = 1 << 18;

/// The position of a revision in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevisionLocation {
    /// The index of the entry that contains the revision; `end` if it is not applied yet.
    pub index: u64,
    /// The last revision before that entry.
    pub before: u64,
    /// The index of the next entry to apply.
    pub end: u64,
    /// The oldest revision that is still in the log.
    pub oldest: u64,
}

/// The revision before each of the last applied entries.
pub(super) struct Positions {
    first: u64,
    /// The revision before each entry from `first` on, including the next entry to apply. Never
    /// empty.
    before: VecDeque<u64>,
}

impl Positions {
    /// The positions of a replica that has just started at `applied`.
    pub(super) fn at(applied: &Applied) -> Self {
        let first = applied.log_id.as_ref().map_or(0, |id| id.index + 1);
        Self { first, before: [applied.revision].into() }
    }

    fn end(&self) -> u64 {
        self.first + self.before.len() as u64 - 1
    }

    /// Records the revision after the entry at `index`.
    pub(super) fn push(&mut self, index: u64, revision: u64) {
        if index != self.end() {
            // Only openraft's test suite leaves gaps between entries.
            *self = Self { first: index + 1, before: [revision].into() };
            return;
        }
        while self.before.len() >= MAX_POSITIONS {
            self.before.pop_front();
            self.first += 1;
        }
        self.before.push_back(revision);
    }

    /// Records the number of deltas in each entry before `at`, if the known entries still begin
    /// there.
    fn push_front(&mut self, at: u64, counts: &[u64]) {
        if self.first != at {
            return;
        }
        let mut revision = self.before[0];
        for count in counts.iter().rev() {
            revision = revision.saturating_sub(*count);
            self.before.push_front(revision);
        }
        self.first -= counts.len() as u64;
    }

    /// The location of `revision` in the entries from `first` on. If it is older than these, the location
    /// of the oldest revision.
    fn find(&self, revision: u64, first: u64) -> RevisionLocation {
        let end = self.end();
        let skipped = (first.clamp(self.first, end) - self.first) as usize;
        let oldest = self.before[skipped] + 1;
        let revision = revision.max(oldest);
        // The last entry that begins before `revision`.
        let at = self.before.partition_point(|before| *before < revision) - 1;
        RevisionLocation { index: self.first + at as u64, before: self.before[at], end, oldest }
    }
}

impl State {
    /// The position of `revision` in the log, or of the oldest revision if it has been purged. The
    /// first call after a start may read the whole log, to count the revisions in entries that an
    /// earlier process applied.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub fn locate(&self, revision: u64) -> io::Result<RevisionLocation> {
        let first = self.shared.log.range().map_or(u64::MAX, |(first, _)| first);
        self.count_from(first)?;
        Ok(self.positions().find(revision, first))
    }

    /// The last applied revision in the entries up to `index`; 0 if that entry is too old to know.
    /// It never reads the log.
    pub fn revision_through(&self, index: u64) -> u64 {
        let positions = self.positions();
        let next = index.saturating_add(1).min(positions.end());
        next.checked_sub(positions.first).map_or(0, |at| positions.before[at as usize])
    }

    pub(super) fn positions(&self) -> MutexGuard<'_, Positions> {
        self.shared.applying.positions.lock()
    }

    /// Counts the deltas in the entries from `first` up to the known positions.
    fn count_from(&self, first: u64) -> io::Result<()> {
        let (at, room) = {
            let positions = self.positions();
            (positions.first, MAX_POSITIONS.saturating_sub(positions.before.len()))
        };
        let mut next = first.max(at.saturating_sub(room as u64));
        let mut counts = Vec::new();
        while next < at {
            let entries = self.shared.log.read(next, at)?;
            let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
                // The log no longer reaches the known positions: a snapshot was installed.
                return Ok(());
            };
            if first.log_id.index != next {
                // The entries counted so far have been purged meanwhile.
                counts.clear();
            }
            next = last.log_id.index + 1;
            for entry in &entries {
                counts.push(deltas_in(entry)?);
            }
        }
        self.positions().push_front(at, &counts);
        Ok(())
    }
}

/// The number of deltas, from the entry's header. Does not decode them.
fn deltas_in(entry: &Entry) -> io::Result<u64> {
    match &entry.payload {
        Payload::Normal(deltas) => Ok(EntryReader::new(&deltas.0).map_err(damaged)?.left() as u64),
        _ => Ok(0),
    }
}

#[cfg(test)]
mod tests {
    use openraft::storage::{IOFlushed, RaftLogStorage as _};

    use super::*;
    use crate::log::LogOptions;
    use crate::node_disk::{self, NodeDisk};
    use crate::raft_types::{Deltas, log_id};
    use crate::state_machine::tests::create;
    use quorate_machine::Registry;
    use quorate_machine::SystemCommand;
    use quorate_machine::delta::{Command, SYSTEM_SERVICE, encode_entry};
    use quorate_service::codec;

    /// An entry with `index % 3` deltas. (Entry 0 is the first membership.)
    fn entry(index: u64) -> Entry {
        let tick = Command::sessionless(SYSTEM_SERVICE, codec::encode(&SystemCommand::Tick));
        let commands = vec![tick; (index % 3) as usize];
        Entry { log_id: log_id(1, index), payload: Payload::Normal(Deltas(encode_entry(1, &commands))) }
    }

    fn revision_before(index: u64) -> u64 {
        (0..index).map(|index| index % 3).sum()
    }

    fn open(dir: &std::path::Path) -> NodeDisk {
        node_disk::open(dir, Registry::new(), &LogOptions::default()).unwrap()
    }

    async fn apply(disk: &NodeDisk, from: u64, to: u64) {
        for entry in disk.log.read(from, to).unwrap() {
            disk.state.apply(entry.log_id, &entry.payload).await.unwrap();
        }
    }

    /// Looks up every revision before entry `end`.
    fn check(disk: &NodeDisk, first: u64, end: u64) {
        let oldest = revision_before(first) + 1;
        for revision in 0..=revision_before(end) {
            let location = disk.state.locate(revision).unwrap();
            let wanted = revision.max(oldest);
            assert_eq!((location.oldest, location.end), (oldest, end), "{revision}: {location:?}");
            assert_eq!(location.before, revision_before(location.index), "{revision}: {location:?}");
            assert!(
                location.before < wanted && wanted <= revision_before(location.index + 1),
                "{location:?}"
            );
        }
        for index in first..end + 2 {
            assert_eq!(disk.state.revision_through(index), revision_before(end.min(index + 1)), "{index}");
        }
        let beyond = disk.state.locate(u64::MAX).unwrap();
        assert_eq!((beyond.index, beyond.before), (end, revision_before(end)));
    }

    #[tokio::test]
    async fn a_restarted_process_counts_the_deltas_in_the_log_once() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("data");
        create(&dir).await;
        let mut disk = open(&dir);
        disk.log.append((1..90).map(entry), IOFlushed::noop()).await.unwrap();
        apply(&disk, 0, 60).await;
        check(&disk, 0, 60);
        disk.state.flush().await.unwrap();
        drop(disk);

        let mut disk = open(&dir);
        assert_eq!(disk.state.positions().first, 60, "a new process knows only the flush");
        check(&disk, 0, 60);
        assert_eq!(disk.state.positions().first, 0, "the counts were not kept");
        apply(&disk, 60, 90).await;
        check(&disk, 0, 90);
        disk.log.purge(log_id(1, 20)).await.unwrap();
        check(&disk, 21, 90);
    }

    #[test]
    fn positions_are_bounded_and_late_counts_are_dropped() {
        let mut positions = Positions::at(&Applied { log_id: Some(log_id(1, 9)), revision: 9 });
        let last = 10 + 2 * MAX_POSITIONS as u64;
        for index in 10..last {
            positions.push(index, index);
        }
        assert_eq!((positions.before.len(), positions.end()), (MAX_POSITIONS, last));
        let oldest = positions.find(1, 0).oldest;
        positions.push_front(10, &[1; 5]);
        assert_eq!(positions.find(1, 0).oldest, oldest);
    }
}
