//! Rebuilds a sequence of entries from the intact parts of one or more damaged logs.
//!
//! Raft's Log Matching property makes that safe: a term and an index identify an entry, and also
//! all entries before it, on every server. So it does not matter where an entry was found, or
//! whether that log has since truncated it. If the last entry of a log is known, the rest follows
//! by walking back from it.
//!
//! For example, the tables end at 1-4 (term 1, index 4), and the files contain:
//!
//! ```text
//! 1-4  1-5  1-6  1-7  (damaged)  2-7  2-8
//! ```
//!
//! The damaged entry may be 2-6, which replaced 1-6 and 1-7. So the walk from 2-8 stops at 2-7,
//! although some entry exists for each index. It goes on if another log shows what precedes 2-7.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use super::segments::{self, BatchBounds, Headers};
use crate::fs::FileSystem;
use crate::raft_types::{Entry, LogId, log_id, term_of};

/// The intact entries that a server's tables lack, and what is known of their order.
pub(super) struct Salvage {
    /// The last entry that the tables contain.
    applied: Option<LogId>,
    headers: Headers,
    entries: BTreeMap<LogId, Entry>,
    /// For the first entry of a term, the entry before it.
    predecessors: BTreeMap<LogId, LogId>,
    /// For each index, the entry that was found last.
    newest: BTreeMap<u64, LogId>,
}

/// The last two batches of a log that have an intact header.
#[derive(Default)]
pub(super) struct LastBatches {
    pub(super) last: Option<BatchBounds>,
    /// Whether all entries of `last` can be read.
    pub(super) last_is_whole: bool,
    pub(super) previous: Option<BatchBounds>,
}

impl Salvage {
    pub(super) fn after(applied: Option<LogId>, headers: Headers) -> Self {
        Self {
            applied,
            headers,
            entries: BTreeMap::new(),
            predecessors: BTreeMap::new(),
            newest: BTreeMap::new(),
        }
    }

    /// The index of the first entry that the tables lack.
    pub(super) fn first_index(&self) -> u64 {
        self.applied.map_or(0, |id| id.index + 1)
    }

    /// Adds what is intact in the log files in `dir`.
    pub(super) fn add(&mut self, fs: &dyn FileSystem, dir: &Path) -> io::Result<LastBatches> {
        let mut batches = LastBatches::default();
        // The entries that the log certainly had at this point. Each unreadable part clears them,
        // because it may have been a truncation.
        let mut present = BTreeMap::<u64, LogId>::new();
        segments::scan(fs, dir, self.headers, |batch, entries| {
            if batches.last.as_ref().is_none_or(|last| last.to != batch.from) {
                present.clear();
            }
            batches.last_is_whole = entries.iter().all(Option::is_some);
            // A snapshot may have replaced a purged entry with one of another term.
            let first_kept = batch.extent.purged.map_or(0, |id| id.index + 1);
            present = present.split_off(&first_kept);
            for entry in entries {
                let Some(entry) = entry else {
                    present.clear();
                    continue;
                };
                let id = entry.log_id;
                present.split_off(&id.index);
                self.insert(entry, id.index.checked_sub(1).and_then(|index| present.get(&index)).copied());
                if id.index >= first_kept {
                    present.insert(id.index, id);
                }
            }
            present.split_off(&batch.extent.last.map_or(0, |id| id.index));
            present.extend(batch.extent.last.map(|id| (id.index, id)));
            batches.previous = batches.last.replace(batch);
        })?;
        Ok(batches)
    }

    fn insert(&mut self, entry: Entry, predecessor: Option<LogId>) {
        let id = entry.log_id;
        if id.index < self.first_index() {
            return;
        }
        if let Some(predecessor) = predecessor.filter(|before| term_of(before) != term_of(&id)) {
            self.predecessors.insert(id, predecessor);
        }
        self.newest.insert(id.index, id);
        self.entries.entry(id).or_insert(entry);
    }

    /// The entry before `id`, which must come after the first one that the tables lack.
    fn predecessor(&self, id: LogId) -> LogId {
        // If `id` begins its term, the guess is an entry that does not exist.
        self.predecessors.get(&id).copied().unwrap_or(log_id(term_of(&id), id.index - 1))
    }

    /// Whether the entry `id` can be the first one after the tables.
    fn continues_tables(&self, id: LogId) -> bool {
        let agrees = self.predecessors.get(&id).is_none_or(|before| Some(*before) == self.applied);
        id.index == self.first_index() && Some(id) > self.applied && agrees
    }

    /// The entries after the tables, of the log that ends with `last`. `None` if one is missing.
    pub(super) fn entries_up_to(&self, last: Option<LogId>) -> Option<Vec<Entry>> {
        let Some(mut id) = last.filter(|id| Some(*id) > self.applied) else { return Some(Vec::new()) };
        let mut entries = vec![self.entries.get(&id)?.clone()];
        while id.index > self.first_index() {
            id = self.predecessor(id);
            entries.push(self.entries.get(&id)?.clone());
        }
        entries.reverse();
        self.continues_tables(id).then_some(entries)
    }

    /// The entries after the tables, up to the first missing one, and at most up to `last`.
    pub(super) fn beginning(&self, last: Option<LogId>) -> Vec<Entry> {
        let mut entries: Vec<Entry> = Vec::new();
        for &id in self.newest.values() {
            let follows = match entries.last() {
                Some(before) => self.predecessor(id) == before.log_id,
                None => self.continues_tables(id),
            };
            if !follows || Some(id) > last {
                break;
            }
            entries.push(self.entries[&id].clone());
        }
        entries
    }
}
