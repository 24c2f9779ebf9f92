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

use super::extent::payload_size;
use super::segments::{self, BadBlocks, BatchBounds};
use crate::fs::FileSystem;
use crate::raft_types::{Entry, LogId, log_id, term_of};

/// At most this much of the entries that the tables contain is kept, in bytes. A start holds them in memory.
const MAX_FLUSHED_BYTES: usize = 32 << 20;

/// The intact entries that a server's tables lack, the newest of the others, and what is known of their order.
pub(super) struct Salvage {
    /// The last entry that the tables contain.
    pub(super) applied: Option<LogId>,
    entries: BTreeMap<LogId, Entry>,
    /// The newest entries up to `applied`, and their size in bytes.
    flushed: BTreeMap<LogId, Entry>,
    flushed_bytes: usize,
    /// For the first entry of a term, the entry before it.
    predecessors: BTreeMap<LogId, LogId>,
    /// For each index, the entry that a log has written last. Between logs, the higher term counts.
    newest: BTreeMap<u64, LogId>,
}

/// The last two batches of a log that have an intact header.
#[derive(Default)]
pub(super) struct LastBatches {
    pub(super) last: Option<BatchBounds>,
    /// Whether all entries of `last` can be read.
    pub(super) last_is_whole: bool,
    pub(super) previous: Option<BatchBounds>,
    pub(super) bad_blocks: BadBlocks,
}

impl Salvage {
    pub(super) fn after(applied: Option<LogId>) -> Self {
        Self {
            applied,
            entries: BTreeMap::new(),
            flushed: BTreeMap::new(),
            flushed_bytes: 0,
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
        let of_other_logs = std::mem::take(&mut self.newest);
        let bad_blocks = segments::scan(fs, dir, |batch, entries| {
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
        for (index, id) in of_other_logs {
            self.newest.entry(index).and_modify(|own| *own = id.max(*own)).or_insert(id);
        }
        Ok(LastBatches { bad_blocks, ..batches })
    }

    fn insert(&mut self, entry: Entry, predecessor: Option<LogId>) {
        let id = entry.log_id;
        if let Some(predecessor) = predecessor.filter(|before| term_of(before) != term_of(&id)) {
            self.predecessors.insert(id, predecessor);
        }
        if id.index < self.first_index() {
            return self.insert_flushed(entry);
        }
        self.newest.insert(id.index, id);
        self.entries.entry(id).or_insert(entry);
    }

    fn insert_flushed(&mut self, entry: Entry) {
        let size = |entry: &Entry| size_of::<Entry>() + payload_size(&entry.payload);
        self.flushed_bytes += size(&entry);
        self.flushed_bytes -= self.flushed.insert(entry.log_id, entry).as_ref().map_or(0, size);
        while self.flushed_bytes > MAX_FLUSHED_BYTES
            && let Some((_, oldest)) = self.flushed.pop_first()
        {
            self.flushed_bytes -= size(&oldest);
        }
    }

    /// The intact entries that lead up to the end of the tables, and the id of the entry before them. They
    /// begin after `purged`.
    pub(super) fn take_flushed(&mut self, purged: Option<LogId>) -> (Option<LogId>, Vec<Entry>) {
        let Some(mut id) = self.applied else { return (None, Vec::new()) };
        let mut entries = Vec::new();
        // The id of a predecessor is only certain if that entry exists.
        while id.index > purged.map_or(0, |purged| purged.index)
            && self.flushed.contains_key(&self.predecessor(id))
            && let Some(entry) = self.flushed.remove(&id)
        {
            entries.push(entry);
            id = self.predecessor(id);
        }
        entries.reverse();
        (Some(id), entries)
    }

    /// The entry before `id`, which must not be the first one of a log.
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
