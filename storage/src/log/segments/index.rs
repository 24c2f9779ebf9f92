//! The entries of the log in memory: where each one is on disk, and the newest payloads.

use std::collections::VecDeque;
use std::ops::Range;

use super::batch::Span;
use crate::log::extent::{Extent, payload_size};
use crate::raft_types::{Entry, LogId, Payload, log_id, term_of};

/// Maximum number of payloads in memory.
const MAX_PAYLOADS: usize = 200_000;

/// Where an entry is on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Location {
    term: u64,
    /// The number of the file. Unknown until the entry is handed to the writer.
    pub(super) segment: u64,
    /// The bytes in the file; before the entry is handed to the writer, the bytes in its batch.
    pub(super) span: Span,
}

/// The entries without gaps, from the first one that is not purged.
#[derive(Debug)]
pub(super) struct Index {
    /// The index of the first entry in `locations`.
    first: u64,
    locations: VecDeque<Location>,
    /// The payloads of the last entries.
    payloads: VecDeque<Payload>,
    /// Their size in bytes, and its maximum.
    bytes: usize,
    max_bytes: usize,
    /// Entries from this index on have not been handed to the writer.
    unassigned: u64,
}

impl Index {
    pub(super) fn new(max_bytes: usize) -> Self {
        let (locations, payloads) = Default::default();
        Self { first: 0, locations, payloads, bytes: 0, max_bytes, unassigned: 0 }
    }

    /// The indexes of all entries.
    pub(super) fn range(&self) -> Range<u64> {
        self.first..self.first + self.locations.len() as u64
    }

    pub(super) fn log_id(&self, index: u64) -> Option<LogId> {
        let location = self.locations.get(usize::try_from(index.checked_sub(self.first)?).ok()?)?;
        Some(log_id(location.term, index))
    }

    /// The number of the first file that contains an entry.
    pub(super) fn first_segment(&self) -> Option<u64> {
        self.locations.front().map(|location| location.segment)
    }

    /// The index of the last entry that is in the file `segment` or an earlier one.
    pub(super) fn last_upto(&self, segment: u64) -> Option<u64> {
        // Files are numbered from 1.
        let count = self.locations.partition_point(|location| (1..=segment).contains(&location.segment));
        Some(self.first + count.checked_sub(1)? as u64)
    }

    /// Where the entry is on disk, and its payload if it is in memory.
    pub(super) fn get(&self, index: u64) -> Option<(Location, Option<&Payload>)> {
        let at = usize::try_from(index.checked_sub(self.first)?).ok()?;
        let location = *self.locations.get(at)?;
        let absent = self.locations.len() - self.payloads.len();
        Some((location, at.checked_sub(absent).and_then(|at| self.payloads.get(at))))
    }

    /// Adds an entry, and removes those from its index on. A gap means that everything before it is
    /// purged.
    pub(super) fn push(&mut self, entry: Entry, span: Span) {
        let index = entry.log_id.index;
        self.truncate(index);
        if self.range().end != index {
            self.locations.clear();
            self.payloads.clear();
            (self.first, self.unassigned, self.bytes) = (index, index, 0);
        }
        self.bytes += payload_size(&entry.payload);
        self.locations.push_back(Location { term: term_of(&entry.log_id), segment: 0, span });
        self.payloads.push_back(entry.payload);
    }

    /// Removes the entries from `index` on.
    pub(super) fn truncate(&mut self, index: u64) {
        while self.range().end > index && self.locations.pop_back().is_some() {
            if let Some(payload) = self.payloads.pop_back() {
                self.bytes -= payload_size(&payload);
            }
        }
        self.unassigned = self.unassigned.min(self.range().end);
    }

    /// Removes the entries up to `index`.
    pub(super) fn purge(&mut self, index: u64) {
        while self.first <= index && self.locations.pop_front().is_some() {
            if self.payloads.len() > self.locations.len() {
                self.evict();
            }
            self.first += 1;
        }
        self.first = self.first.max(index + 1);
        self.unassigned = self.unassigned.max(self.first);
    }

    /// Removes the entries that are not within the bounds of the log.
    pub(super) fn fit(&mut self, extent: &Extent) {
        self.truncate(extent.last.map_or(0, |id| id.index + 1));
        if let Some(purged) = extent.purged {
            self.purge(purged.index);
        }
    }

    /// Records that all new entries are in the batch at `offset` of the file `segment`. The entries
    /// of earlier batches must be on disk, so their payloads can leave the memory.
    pub(super) fn assign(&mut self, segment: u64, offset: u32) {
        let on_disk = (self.unassigned - self.first) as usize;
        while (self.bytes > self.max_bytes || self.payloads.len() > MAX_PAYLOADS)
            && self.locations.len() - self.payloads.len() < on_disk
        {
            self.evict();
        }
        assert!(
            self.locations.len() - self.payloads.len() <= on_disk,
            "an entry is neither in memory nor on disk"
        );
        for location in self.locations.range_mut(on_disk..) {
            location.segment = segment;
            location.span.offset += offset;
        }
        self.unassigned = self.range().end;
    }

    fn evict(&mut self) {
        if let Some(payload) = self.payloads.pop_front() {
            self.bytes -= payload_size(&payload);
        }
    }
}
