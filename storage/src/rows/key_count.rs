//! Counts the distinct keys of some tables, and keeps the count current.
//!
//! The first count proceeds in steps, so that commands can run in between. Invariant: `keys` is the
//! number of keys before `next` that have a row in at least one of the tables. The count exists only
//! in memory, and does not affect the state hash.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::ops::{Bound, ControlFlow};

use quorate_service::tables::{Rows, end_of};

/// One step reads about this many bytes of each table.
const STEP_BYTES: usize = 32 << 10;

pub(super) struct KeyCount {
    /// The prefixes of the tables' rows.
    tables: Vec<Vec<u8>>,
    /// The first key that is not counted yet. `None` when all are.
    next: Option<Vec<u8>>,
    keys: Cell<u64>,
}

impl KeyCount {
    pub(super) fn new(tables: &[Vec<u8>]) -> Self {
        Self { tables: tables.to_vec(), next: Some(Vec::new()), keys: Cell::new(0) }
    }

    pub(super) fn is_of(&self, tables: &[Vec<u8>]) -> bool {
        self.tables == tables
    }

    /// Counts further keys. Returns the total when all are counted.
    pub(super) fn step(&mut self, rows: &dyn Rows) -> io::Result<Option<u64>> {
        let Some(from) = &self.next else { return Ok(Some(self.keys.get())) };
        let (mut found, mut unread) = (BTreeSet::new(), BTreeSet::new());
        for table in &self.tables {
            let (first, mut bytes) = ([&table[..], from].concat(), 0);
            let end = end_of(table);
            rows.scan(Bound::Included(&first), Bound::Excluded(&end), &mut |row, value| {
                let key = row[table.len()..].to_vec();
                if bytes >= STEP_BYTES {
                    unread.insert(key);
                    return ControlFlow::Break(());
                }
                bytes += row.len() + value.len();
                found.insert(key);
                ControlFlow::Continue(())
            })?;
        }
        self.next = unread.pop_first();
        let counted = found.iter().filter(|key| self.has_passed(key)).count();
        self.keys.update(|keys| keys + counted as u64);
        Ok(self.next.is_none().then(|| self.keys.get()))
    }

    /// Updates the count before `row` is written (`will_exist`) or removed.
    pub(super) fn before_change(&self, rows: &dyn Rows, row: &[u8], will_exist: bool) -> io::Result<()> {
        let Some(key) = self.counted_key(row) else { return Ok(()) };
        if rows.get(row)?.is_some() == will_exist {
            return Ok(());
        }
        for other in self.tables.iter().filter(|table| !row.starts_with(table)) {
            if rows.get(&[other, key].concat())?.is_some() {
                return Ok(());
            }
        }
        self.keys.update(|keys| if will_exist { keys + 1 } else { keys - 1 });
        Ok(())
    }

    /// Returns the key of `row` within its table, if the count depends on that row.
    pub(super) fn counted_key<'a>(&self, row: &'a [u8]) -> Option<&'a [u8]> {
        let key = self.tables.iter().find_map(|table| row.strip_prefix(&table[..]))?;
        self.has_passed(key).then_some(key)
    }

    fn has_passed(&self, key: &[u8]) -> bool {
        self.next.as_deref().is_none_or(|next| key < next)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use quorate_service::tables::MemRows;

    use super::*;

    proptest! {
        /// The third table is not counted. The rows are so large that a count takes several steps.
        #[test]
        fn the_count_is_exact_although_rows_change_between_its_steps(
            rounds in vec(vec((0..3_u8, 0..24_u8, any::<bool>()), 20..60), 13),
        ) {
            let (mut rows, mut model) = (MemRows::default(), BTreeSet::new());
            let (mut count, mut total) = (KeyCount::new(&[vec![0, 0], vec![1, 0]]), None);
            for changes in rounds {
                for (table, key, will_exist) in changes {
                    let row = [table, 0, key];
                    count.before_change(&rows, &row, will_exist).unwrap();
                    if will_exist {
                        rows.put(&row, &[0; STEP_BYTES / 2]).unwrap();
                        model.insert(row);
                    } else {
                        rows.remove(&row).unwrap();
                        model.remove(&row);
                    }
                }
                total = count.step(&rows).unwrap();
            }
            let keys: BTreeSet<u8> = model.iter().filter(|row| row[0] < 2).map(|row| row[2]).collect();
            prop_assert_eq!(total, Some(keys.len() as u64));
        }
    }
}
