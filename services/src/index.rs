//! An index of names by a number, such as their deadline, which ticks remove in bounded steps.
//!
//! A scan walks over every removed row that is not flushed yet. So the index remembers where the
//! last sweep ended, and scans begin there.
//!
//! Invariant: nobody inserts a name under a number that was swept.

use std::ops::{Bound, ControlFlow, Range};

use quorate_service::{Readable, Table, Tables};

/// The work of one sweep, in bytes that it reads.
pub(super) const SWEEP_BUDGET: usize = 4 << 20;
/// Removing a row takes as long as reading this many bytes.
pub(super) const ROW_COST: usize = 4 << 10;

type Entry = (u64, String);

pub(super) struct Index {
    entries: Table<Entry, ()>,
    /// The last entry that a sweep visited.
    swept: Table<(), Entry>,
}

impl Index {
    /// Declares an index in two tables of the service `owner`.
    pub(super) const fn of(owner: &'static str, entries: &'static str, swept: &'static str) -> Self {
        Self { entries: Table::of(owner, entries), swept: Table::of(owner, swept) }
    }

    pub(super) fn insert(&self, tables: &mut Tables<'_>, number: u64, name: String) {
        tables.put(&self.entries, &(number, name), &());
    }

    pub(super) fn remove(&self, tables: &mut Tables<'_>, number: u64, name: String) {
        tables.remove(&self.entries, &(number, name));
    }

    /// Returns the lowest number. Only for an index that is swept in ascending order.
    pub(super) fn first(&self, tables: &impl Readable) -> Option<u64> {
        self.scan(tables, 0..u64::MAX, 1).pop().map(|(number, _)| number)
    }

    /// Calls `remove` for the entries within `numbers`, until `budget` is spent. `remove` must remove
    /// its entry, and returns how many bytes it has read. Returns whether no entry is left.
    pub(super) fn sweep(
        &self,
        tables: &mut Tables<'_>,
        numbers: Range<u64>,
        budget: &mut usize,
        mut remove: impl FnMut(&mut Tables<'_>, &Entry) -> usize,
    ) -> bool {
        let mut entries = self.scan(tables, numbers, budget.div_ceil(ROW_COST) + 1).into_iter();
        let mut last = None;
        while *budget > 0
            && let Some(entry) = entries.next()
        {
            *budget = budget.saturating_sub(ROW_COST + remove(tables, &entry));
            last = Some(entry);
        }
        if let Some(last) = &last {
            tables.put(&self.swept, &(), last);
        }
        entries.next().is_none()
    }

    fn scan(&self, tables: &impl Readable, numbers: Range<u64>, most: usize) -> Vec<Entry> {
        let swept = tables.get(&self.swept, &()).filter(|(number, _)| numbers.contains(number));
        let (from, to) = (swept.unwrap_or((numbers.start, String::new())), (numbers.end, String::new()));
        let mut entries = Vec::new();
        tables.range(&self.entries, (Bound::Included(&from), Bound::Excluded(&to)), |entry, ()| {
            entries.push(entry);
            if entries.len() < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        entries
    }
}
