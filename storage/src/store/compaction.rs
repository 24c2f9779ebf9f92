//! Shrinks the file of values after deletes: moves its last values into the gaps before them.
//!
//! A move is an ordinary replacement of a value, and a step ends like a flush. So a crash leaves
//! each value intact at its old or its new place. The last values move first, so that each step
//! shortens the file, and a nearly full disk has more room for the next one.

use std::collections::HashSet;
use std::io;

use sled::InlineArray;

use super::values::{Pointer, ValueFile, ValueWriter};
use super::{Db, PAGE_ROWS};

/// The gaps that any file may keep, in bytes.
pub(super) const MIN_WASTE: u64 = 2 << 20;
/// A step ends after this many bytes of values, because flushes wait for it.
const STEP_BYTES: u64 = 16 << 20;
/// The free disk space that a step never counts on, in bytes.
const MARGIN: u64 = 1 << 20;

/// The progress of the compaction. A *pass* scans the rows once, and then takes several steps.
#[derive(Default)]
pub(super) struct Compaction {
    /// The rest of the pass, by offset.
    moves: Vec<Move>,
    /// The pass moves the values that end after this offset.
    target: u64,
    /// The size of each run of [`PAGE_ROWS`] rows, as an estimate of sled's pages.
    page_bytes: Vec<u64>,
    /// The used bytes and the end of the file when a pass began that has not moved anything. No
    /// pass follows it until they change.
    futile_at: Option<[u64; 2]>,
}

struct Move {
    key: InlineArray,
    from: Pointer,
    /// An index into `page_bytes`.
    page: usize,
}

impl Compaction {
    /// The bytes that a step may write to a disk with `free` bytes; `None` if it must wait. That is
    /// only a part, because the sizes of pages are estimates, and the log grows meanwhile.
    pub(super) fn room(free: u64) -> Option<u64> {
        Some(free.checked_sub(MARGIN)? / 4)
    }

    /// Whether a pass is running, or worth its cost.
    pub(super) fn is_due(&self, values: &ValueWriter) -> bool {
        let used = values.space().used();
        let end = values.space().end();
        // The next flush probably fills as many gaps as the last one, and a pass scans all pages.
        let tolerated =
            MIN_WASTE + used / 2 + values.last_written() + self.page_bytes.iter().sum::<u64>() / 4;
        let is_futile = self.futile_at.is_some_and(|[old_used, old_end]| {
            used.abs_diff(old_used).max(end.abs_diff(old_end)) < MIN_WASTE
        });
        !self.moves.is_empty() || (end - used > tolerated && !is_futile)
    }

    /// Moves values without syncing them, as far as they and their pages fit into `room` bytes.
    /// Returns whether any has moved.
    pub(super) fn step(
        &mut self,
        db: &Db,
        file: &ValueFile,
        values: &mut ValueWriter,
        room: u64,
    ) -> io::Result<bool> {
        if self.moves.is_empty() {
            *self = Self::plan(db, values)?;
        }
        let mut moved = 0;
        let mut cost = 0;
        let mut pages = HashSet::new();
        let mut fits = |next: &mut Move| {
            cost += next.from.size() + if pages.insert(next.page) { self.page_bytes[next.page] } else { 0 };
            cost <= room
        };
        while moved < STEP_BYTES
            && let Some(Move { key, from, .. }) = self.moves.pop_if(&mut fits)
        {
            // A flush may have changed the row since the scan.
            let is_current = db.get(&key)?.and_then(|stored| Pointer::decode(&stored)) == Some(from);
            if is_current && let Some(to) = values.copy_down(file, from, self.target)? {
                db.insert(&key, to.encode())?;
                values.changed(&key, Some(from), Some(to));
                moved += from.size();
                self.futile_at = None;
            }
        }
        self.moves.shrink_to_fit();
        Ok(moved > 0)
    }

    fn plan(db: &Db, values: &ValueWriter) -> io::Result<Self> {
        let used = values.space().used();
        let end = values.space().end();
        // Some gaps are too small for any value.
        let mut plan = Self { target: used + used / 8, futile_at: Some([used, end]), ..Self::default() };
        for (number, row) in db.iter().enumerate() {
            let (key, stored) = row?;
            let page = number / PAGE_ROWS;
            plan.page_bytes.resize(page + 1, 0);
            plan.page_bytes[page] += (key.len() + stored.len()) as u64;
            if let Some(from) = Pointer::decode(&stored).filter(|from| from.range().end > plan.target) {
                plan.moves.push(Move { key, from, page });
            }
        }
        plan.moves.sort_unstable_by_key(|next| next.from.range().start);
        Ok(plan)
    }
}
