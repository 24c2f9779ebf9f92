//! Entries that were selected under the log's lock, and are read without it. Each heartbeat needs that
//! lock.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::batch::{BLOCK, padded, read_entry};
use super::index::Location;
use super::{SegmentLog, disk};
use crate::fs::{FileSystem, Open};
use crate::log::extent::payload_size;
use crate::log::tail::damaged;
use crate::raft_types::{Entry, LogId};
use crate::task::Blocking;

/// Consecutive entries. The cache has the newest ones, so those on disk come first.
pub(in crate::log) struct Page {
    pub(in crate::log) on_disk: Option<OnDisk>,
    pub(in crate::log) cached: Vec<Entry>,
}

/// At least one entry to read from its file.
pub(in crate::log) struct OnDisk {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    entries: Vec<(LogId, Location)>,
}

impl SegmentLog {
    /// Selects the entries `from..to`, up to about `max_bytes`, but at least one if any exists.
    pub(in crate::log) fn page(&self, from: u64, to: u64, max_bytes: usize) -> Page {
        let mut entries = Vec::new();
        let mut cached = Vec::new();
        let mut bytes = 0;
        let range = self.index.range();
        let first = from.max(range.start);
        let found =
            (first..to.min(range.end)).map_while(|index| self.log_id(index).zip(self.index.get(index)));
        for (log_id, (location, payload)) in found {
            bytes += payload.map_or(location.span.length as usize, payload_size);
            match payload {
                _ if bytes > max_bytes && log_id.index > first => break,
                Some(payload) => cached.push(Entry { log_id, payload: payload.clone() }),
                None => entries.push((log_id, location)),
            }
        }
        Page { on_disk: (!entries.is_empty()).then(|| self.on_disk(entries)), cached }
    }

    /// Like [`Self::page`], but ignores the cache. Also returns the index of the last selected entry.
    pub(in crate::log) fn stored(&self, from: u64, to: u64, max_bytes: usize) -> Option<(OnDisk, u64)> {
        let mut entries = Vec::<(LogId, Location)>::new();
        let mut bytes = 0;
        for index in from.max(self.index.range().start)..to {
            let Some((log_id, (location, _))) = self.log_id(index).zip(self.index.get(index)) else { break };
            // The disk also reads the unused rest of each batch.
            let before = entries.last().map(|(_, before)| before).filter(|it| it.segment == location.segment);
            let end_before = before.map_or(location.span.offset, |it| it.span.offset + it.span.length);
            let gap = (location.span.offset.saturating_sub(end_before) as usize).min(BLOCK);
            bytes += gap + location.span.length as usize;
            entries.push((log_id, location));
            if bytes >= max_bytes {
                break;
            }
        }
        let last = entries.last()?.0.index;
        Some((self.on_disk(entries), last))
    }

    fn on_disk(&self, entries: Vec<(LogId, Location)>) -> OnDisk {
        OnDisk { fs: Arc::clone(&self.fs), dir: self.dir.clone(), entries }
    }
}

impl OnDisk {
    pub(in crate::log) fn blocking(&self) -> Blocking {
        Blocking::of(&*self.fs)
    }

    /// Whether `log` still has the entries. Otherwise it may have deleted or reused their files.
    pub(in crate::log) fn is_in(&self, log: &SegmentLog) -> bool {
        self.entries
            .iter()
            .all(|(id, location)| log.index.get(id.index).is_some_and(|(now, _)| now == *location))
    }

    /// Like [`Self::read`], but from the disk. The page cache would hide what has changed there.
    pub(in crate::log) fn read_uncached(&self) -> io::Result<Vec<Entry>> {
        for run in self.entries.chunk_by(|(_, a), (_, b)| a.segment == b.segment) {
            let first = run[0].1;
            let last = run[run.len() - 1].1;
            let start = u64::from(first.span.offset) / BLOCK as u64 * BLOCK as u64;
            let end = padded(u64::from(last.span.offset + last.span.length));
            self.fs.open(&self.dir.join(disk::name(first.segment)), Open::READ)?.evict(start, end - start);
        }
        self.read()
    }

    pub(in crate::log) fn read(&self) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::with_capacity(self.entries.len());
        for run in self.entries.chunk_by(|(_, a), (_, b)| a.segment == b.segment) {
            let file = self.fs.open(&self.dir.join(disk::name(run[0].1.segment)), Open::READ)?;
            for (log_id, Location { span, .. }) in run {
                let mut record = vec![0; span.length as usize];
                file.read_exact_at(&mut record, u64::from(span.offset))?;
                let entry = read_entry(&record)?;
                if entry.log_id != *log_id {
                    return Err(damaged(format!("entry {} is on disk in place of {log_id}", entry.log_id)));
                }
                entries.push(entry);
            }
        }
        Ok(entries)
    }
}
