//! Counts the distinct keys of some tables by class, and keeps the counts current.
//!
//! The first count proceeds in steps, so that commands can run in between. Invariant: `counts` covers the
//! keys before `next`, each in the class of its row in the first table that has one. The counts exist only
//! in memory, and do not affect the state hash.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::{Bound, ControlFlow};

use quorate_service::tables::{Rows, end_of};

/// One step reads about this many bytes of each table.
const STEP_BYTES: usize = 32 << 10;

/// Returns the class of a row, from the index of its table, its key there, and its value.
pub type Classify = fn(usize, &[u8], &[u8]) -> usize;
/// The numbers of keys by class.
pub type Counts = BTreeMap<usize, u64>;

pub(super) struct KeyCount {
    /// The prefixes of the tables' rows.
    tables: Vec<Vec<u8>>,
    classify: Classify,
    /// The first key that is not counted yet. `None` when all are.
    next: Option<Vec<u8>>,
    counts: RefCell<Counts>,
}

impl KeyCount {
    pub(super) fn new(tables: &[Vec<u8>], classify: Classify) -> Self {
        Self { tables: tables.to_vec(), classify, next: Some(Vec::new()), counts: RefCell::default() }
    }

    pub(super) fn is_of(&self, tables: &[Vec<u8>]) -> bool {
        self.tables == tables
    }

    /// Counts further keys. Returns the counts when all are counted.
    pub(super) fn step(&mut self, rows: &dyn Rows) -> io::Result<Option<Counts>> {
        let Some(from) = &self.next else { return Ok(Some(self.counts.borrow().clone())) };
        let mut found = BTreeMap::new();
        let mut unread = BTreeSet::new();
        for (index, table) in self.tables.iter().enumerate() {
            let first = [&table[..], from].concat();
            let mut bytes = 0;
            let end = end_of(table);
            rows.scan(Bound::Included(&first), Bound::Excluded(&end), &mut |row, value| {
                let key = &row[table.len()..];
                if bytes >= STEP_BYTES {
                    unread.insert(key.to_vec());
                    return ControlFlow::Break(());
                }
                bytes += row.len() + value.len();
                found.entry(key.to_vec()).or_insert_with(|| (self.classify)(index, key, value));
                ControlFlow::Continue(())
            })?;
        }
        self.next = unread.pop_first();
        for (_, class) in found.into_iter().filter(|(key, _)| self.has_passed(key)) {
            self.move_key(None, Some(class));
        }
        Ok(self.next.is_none().then(|| self.counts.borrow().clone()))
    }

    /// Updates the counts before `row` gets this value, or is removed.
    pub(super) fn before_change(&self, rows: &dyn Rows, row: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        let Some((changed, key)) = self.counted_key(row) else { return Ok(()) };
        let old = rows.get(row)?.map(|old| (self.classify)(changed, key, &old));
        let new = value.map(|new| (self.classify)(changed, key, new));
        if old == new {
            return Ok(());
        }
        let mut hidden = None;
        for (index, table) in self.tables.iter().enumerate().filter(|(index, _)| *index != changed) {
            if let Some(other) = rows.get(&[table, key].concat())? {
                if index < changed {
                    return Ok(());
                }
                hidden = Some((self.classify)(index, key, &other));
                break;
            }
        }
        self.move_key(old.or(hidden), new.or(hidden));
        Ok(())
    }

    fn move_key(&self, from: Option<usize>, to: Option<usize>) {
        let mut counts = self.counts.borrow_mut();
        if let Some(class) = to {
            *counts.entry(class).or_default() += 1;
        }
        if let Some(class) = from {
            *counts.entry(class).or_default() -= 1;
        }
    }

    /// Returns the index of the row's table and its key there, if the counts depend on that row.
    fn counted_key<'a>(&self, row: &'a [u8]) -> Option<(usize, &'a [u8])> {
        let mut tables = self.tables.iter().enumerate();
        let found = tables.find_map(|(index, table)| Some((index, row.strip_prefix(&table[..])?)));
        found.filter(|(_, key)| self.has_passed(key))
    }

    fn has_passed(&self, key: &[u8]) -> bool {
        self.next.as_deref().is_none_or(|next| key < next)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use quorate_service::tables::MemRows;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        /// The third table is not counted. The rows are so large that a count takes several steps.
        #[test]
        fn the_count_is_exact_although_rows_change_between_its_steps(
            rounds in vec(vec((0..3_u8, 0..24_u8, proptest::option::of(0..2_u8)), 20..60), 13),
        ) {
            let mut rows = MemRows::default();
            let mut model = BTreeMap::new();
            let mut count = KeyCount::new(&[vec![0, 0], vec![1, 0]], |_, _, value| value[0].into());
            let mut counts = None;
            for changes in rounds {
                for (table, key, class) in changes {
                    let row = [table, 0, key];
                    let value = class.map(|class| vec![class; STEP_BYTES / 2]);
                    count.before_change(&rows, &row, value.as_deref()).unwrap();
                    match value {
                        Some(value) => rows.put(&row, &value).unwrap(),
                        None => rows.remove(&row).unwrap(),
                    }
                    model.insert((table, key), class);
                }
                counts = count.step(&rows).unwrap();
            }
            let class_of = |key| (0..2).find_map(|table| *model.get(&(table, key))?);
            for class in 0..2 {
                let expected = (0..24).filter(|key| class_of(*key) == Some(class)).count() as u64;
                let counted = counts.as_ref().map(|counts| counts.get(&class.into()).copied().unwrap_or(0));
                prop_assert_eq!(counted, Some(expected));
            }
        }
    }
}
