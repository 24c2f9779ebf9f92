//! The end of a log that its server does not know to be committed.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher as _};
use std::io;

use bytes::Bytes;
use quorate_machine::delta::EntryReader;

use crate::raft_types::{Entry, LogId, Payload};

/// Identifies those entries. A later primary may have given their revisions to other writes.
#[derive(Debug, Clone, Default)]
pub struct Tail {
    committed: u64,
    ids: BTreeSet<LogId>,
    /// The hash of each entry with deltas, by its last revision.
    hashes: BTreeMap<u64, u64>,
}

impl Tail {
    /// An empty tail after the revision `committed`.
    pub fn after(committed: u64) -> Self {
        Self { committed, ..Self::default() }
    }

    /// The last revision before the tail.
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// Appends the next entry.
    ///
    /// # Errors
    /// If it is malformed.
    pub fn push(&mut self, entry: &Entry) -> io::Result<()> {
        self.ids.insert(entry.log_id);
        if let Payload::Normal(payload) = &entry.payload {
            let last = self.hashes.last_key_value().map_or(self.committed, |(revision, _)| *revision);
            let count = deltas_in(&payload.0)?;
            if count > 0 {
                self.hashes.insert(last + count, hash(&payload.0));
            }
        }
        Ok(())
    }

    /// Whether it has the entry with this term and index, and so the same history up to there.
    pub fn has_id(&self, id: &LogId) -> bool {
        self.ids.contains(id)
    }

    /// Whether the log has all these committed entries, which follow `revision`.
    ///
    /// # Errors
    /// If one is malformed.
    pub fn has_entries(&self, mut revision: u64, entries: &[Bytes]) -> io::Result<bool> {
        for entry in entries {
            let count = deltas_in(entry)?;
            revision = revision.saturating_add(count);
            if count > 0 && revision > self.committed && self.hashes.get(&revision) != Some(&hash(entry)) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn deltas_in(entry: &[u8]) -> io::Result<u64> {
    Ok(EntryReader::new(entry).map_err(io::Error::other)?.left() as u64)
}

fn hash(entry: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(entry);
    hasher.finish()
}
