//! Merges sparse pages. A page takes 16 KiB of memory however few rows it has, and the memory limit counts
//! only rows.
//!
//! sled merges a page into the one before it only when it becomes empty. So its rows are removed and inserted
//! again, while no read runs. A step ends like a flush, so the disk gets both changes or neither.

use std::io;

use sled::InlineArray;

use super::reads::Reads;
use super::{Db, PAGE_ROWS};

/// Two neighbours are merged if they have at most this many rows together.
const MERGED_ROWS: usize = PAGE_ROWS / 2;
/// A pass reads all rows. So it begins only when the pages have grown by a quarter, and by this number.
const MIN_GROWTH: usize = 64;
/// A step ends after this many rows, because flushes wait for it.
const STEP_ROWS: usize = 256 * PAGE_ROWS;

type Row = (InlineArray, InlineArray);

/// The progress of the merges. A *pass* visits all pages, in several steps.
#[derive(Default)]
pub(super) struct Packing {
    /// The lowest number of pages since the last pass.
    fewest: usize,
    /// The key at which the running pass continues.
    next: Option<Vec<u8>>,
}

impl Packing {
    pub(super) fn is_running(&self) -> bool {
        self.next.is_some()
    }

    /// Merges pages without syncing them, if a pass is due, and as far as they fit into `room` bytes.
    /// `starts` has the lowest key of each page. Returns whether any were merged.
    pub(super) fn step(&mut self, db: &Db, starts: &[Vec<u8>], room: u64, reads: &Reads) -> io::Result<bool> {
        self.fewest = self.fewest.min(starts.len());
        let is_due = starts.len() >= self.fewest + self.fewest / 4 + MIN_GROWTH;
        let Some(from) = self.next.take().or(is_due.then(Vec::new)) else { return Ok(false) };
        self.fewest = starts.len();
        let starts = &starts[starts.partition_point(|start| *start < from)..];
        let Some(first) = starts.first() else { return Ok(false) };
        let mut rows = db.range(&first[..]..).peekable();
        // Of the page before: its rows, and its bytes unless `cost` has them. The first page always stays.
        let mut left_rows = PAGE_ROWS;
        let mut left_bytes = 0;
        let mut visited = 0;
        let mut cost = 0;
        let mut has_merged = false;
        for (number, start) in starts.iter().enumerate() {
            if visited >= STEP_ROWS {
                self.next = Some(start.clone());
                break;
            }
            let is_after = |(key, _): &Row| starts.get(number + 1).is_some_and(|end| key[..] >= end[..]);
            let page = std::iter::from_fn(|| rows.next_if(|row| !row.as_ref().is_ok_and(is_after)));
            let page = page.collect::<io::Result<Vec<Row>>>()?;
            let bytes: u64 = page.iter().map(|(key, stored)| (key.len() + stored.len()) as u64).sum();
            visited += page.len();
            if left_rows + page.len() <= MERGED_ROWS && cost + left_bytes + bytes <= room {
                reads.exclude(|| merge(db, &page))?;
                cost += std::mem::take(&mut left_bytes) + bytes;
                left_rows += page.len();
                self.fewest -= usize::from(!page.is_empty());
                has_merged = true;
            } else {
                (left_rows, left_bytes) = (page.len(), bytes);
            }
        }
        Ok(has_merged)
    }
}

/// Moves all rows of a page to the page before it.
fn merge(db: &Db, page: &[Row]) -> io::Result<()> {
    page.iter().rev().try_for_each(|(key, _)| db.remove(key).map(drop))?;
    page.iter().try_for_each(|(key, stored)| db.insert(key, stored.clone()).map(drop))
}
