//! Holds changes back, so that they can be written or discarded together.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::ops::{Bound, ControlFlow, RangeBounds};

use super::rows::{EachRow, Rows, STORED_ROW_STEPS};
use super::{Damage, Tables};
use crate::context::Context;

impl Tables<'_> {
    /// Runs `part` of a command. If it fails, its changes to the tables and its events are discarded.
    /// Calls can be nested. A refusal discards the whole command anyway, so use this to continue after a
    /// part has failed.
    ///
    /// ```
    /// use quorate_service::{Context, Refusal, Table, Tables};
    ///
    /// const STOCK: Table<String, u64> = Table::new("stock");
    ///
    /// fn take_all(tables: &mut Tables, context: &mut Context, items: &[String]) -> Result<(), Refusal> {
    ///     tables.all_or_nothing(context, |tables, context| {
    ///         for item in items {
    ///             let left = tables.get(&STOCK, item).and_then(|count| count.checked_sub(1));
    ///             let left = left.ok_or_else(|| Refusal::of("sold_out").with("item", item))?;
    ///             tables.put(&STOCK, item, &left);
    ///             context.emit(item, &left);
    ///         }
    ///         Ok(())
    ///     })
    /// }
    /// ```
    ///
    /// # Errors
    /// The error of `part`.
    pub fn all_or_nothing<T, E>(
        &mut self,
        context: &mut Context<'_>,
        part: impl FnOnce(&mut Tables<'_>, &mut Context<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let (mut draft, mark) =
            (Draft { rows: &*self.rows, changes: Changes::new() }, context.emitted.mark());
        let mut tables = Tables::new(&mut draft, self.scratch, self.scope.namespace)
            .at_uptime(self.uptime)
            .with_basis(self.basis);
        tables.scope.allowance = self.scope.allowance.clone();
        let result = part(&mut tables, context);
        if let Some(damage) = tables.damage() {
            self.scope.note_damage(damage);
        }
        let changes = draft.changes;
        if result.is_err() {
            context.emitted.rewind(mark);
        } else if let Err(damage) = commit(self.rows, &changes) {
            self.scope.note_damage(damage);
        }
        result
    }
}

/// The new value of each changed row, or `None` if it is removed.
pub type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// Writes the changes to the rows.
pub fn commit(rows: &mut dyn Rows, changes: &Changes) -> Result<(), Damage> {
    changes.iter().try_for_each(|(key, value)| {
        let written = match value {
            Some(value) => rows.put(key, value),
            None => rows.remove(key),
        };
        written.map_err(|error| Damage::row(key, error))
    })
}

/// Rows with changes that are not written yet.
pub struct Draft<'a> {
    pub rows: &'a dyn Rows,
    pub changes: Changes,
}

impl Rows for Draft<'_> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Cow<'_, [u8]>>> {
        match self.changes.get(key) {
            Some(value) => Ok(value.as_deref().map(Cow::Borrowed)),
            None => self.rows.get(key),
        }
    }

    fn scan(&self, from: Bound<&[u8]>, to: Bound<&[u8]>, each: &mut EachRow<'_>) -> io::Result<()> {
        self.scan_past_removed(from, to, each).map(drop)
    }

    fn scan_past_removed(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        each: &mut EachRow<'_>,
    ) -> io::Result<u64> {
        let changed = self.changes.range::<[u8], _>((from, Bound::Unbounded));
        let mut changed =
            changed.take_while(|(key, _)| RangeBounds::<[u8]>::contains(&(from, to), &key[..])).peekable();
        let mut flow = ControlFlow::Continue(());
        let mut steps = 0;
        let steps_below = self.rows.scan_past_removed(from, to, &mut |key, value| {
            let mut is_replaced = false;
            while let Some((other, new)) = changed.next_if(|(other, _)| other[..] <= *key) {
                is_replaced = other == key;
                match new {
                    Some(new) => flow = each(other, new),
                    None => steps += if is_replaced { STORED_ROW_STEPS } else { 1 },
                }
                flow?;
            }
            if !is_replaced {
                flow = each(key, value);
            }
            flow
        })?;
        if flow.is_continue() {
            for (key, new) in changed {
                match new {
                    Some(new) if each(key, new).is_break() => break,
                    Some(_) => {}
                    None => steps += 1,
                }
            }
        }
        Ok(steps_below + steps)
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.put_new(key, value);
        Ok(())
    }

    fn put_new(&mut self, key: &[u8], value: &[u8]) {
        self.changes.insert(key.to_vec(), Some(value.to_vec()));
    }

    fn remove(&mut self, key: &[u8]) -> io::Result<()> {
        self.changes.insert(key.to_vec(), None);
        Ok(())
    }

    /// The hash without the changes. Services cannot read it.
    fn hash(&self) -> u128 {
        self.rows.hash()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::Emitted;
    use crate::tables::{MemRows, Scratch};
    use crate::{Moment, Table, Timed as _};

    const SEEN: Table<u32, ()> = Table::new("seen");

    #[test]
    fn a_failed_part_leaves_neither_rows_nor_events() {
        let (mut rows, scratch, mut emitted) = (MemRows::default(), Scratch::default(), Emitted::default());
        let mut tables = Tables::new(&mut rows, &scratch, "s").at_uptime(5);
        let mut context = Context::new("s", Moment { revision: 1, ..Moment::default() }, 0, &mut emitted);
        let write = |tables: &mut Tables<'_>, context: &mut Context<'_>, key: u32, succeeds: bool| {
            tables.put(&SEEN, &key, &());
            context.emit("seen", &key);
            if succeeds { Ok(()) } else { Err(key) }
        };
        for (first, succeeds) in [(0, false), (3, true)] {
            let result = tables.all_or_nothing(&mut context, |tables, context| {
                assert_eq!(tables.uptime(), 5);
                tables.all_or_nothing(context, |tables, context| write(tables, context, first, true))?;
                let failed = tables
                    .all_or_nothing(context, |tables, context| write(tables, context, first + 1, false));
                assert_eq!((failed, tables.get(&SEEN, &first)), (Err(first + 1), Some(())));
                write(tables, context, first + 2, succeeds)
            });
            assert_eq!(result.is_ok(), succeeds);
        }
        assert_eq!(Vec::from_iter((0..6).filter(|key| tables.get(&SEEN, key).is_some())), [3, 5]);
        assert_eq!(Vec::from_iter(emitted.topics().iter().map(|(position, _)| *position)), [(1, 0), (1, 1)]);
    }

    #[test]
    fn a_failed_part_keeps_the_damage_that_it_found() {
        let (mut rows, scratch, mut emitted) = (MemRows::default(), Scratch::default(), Emitted::default());
        let mut tables = Tables::new(&mut rows, &scratch, "s");
        let mut context = Context::new("s", Moment::default(), 0, &mut emitted);
        let result: Result<(), ()> = tables.all_or_nothing(&mut context, |tables, _| {
            tables.check(false, "a rule");
            Err(())
        });
        assert_eq!((result, tables.damage()), (Err(()), Some(Damage::Rule { service: "s", rule: "a rule" })));
    }

    #[test]
    fn a_loop_pays_for_the_removed_rows_that_it_passes() {
        let (mut rows, scratch) = (MemRows::default(), Scratch::default());
        let mut tables = Tables::new(&mut rows, &scratch, "s");
        (0..1_000).for_each(|key| tables.put(&SEEN, &key, &()));
        let mut draft = Draft { rows: &rows, changes: Changes::new() };
        let mut tables = Tables::new(&mut draft, &scratch, "s");
        (0..2_000).for_each(|key| tables.remove(&SEEN, &key));
        tables.limit_work(100_000);
        let mut rounds = 0;
        let read = || loop {
            tables.range(&SEEN, (Bound::Unbounded, Bound::Unbounded), |_, ()| ControlFlow::Break(()));
            rounds += 1;
        };
        let Err(payload) = std::panic::catch_unwind(std::panic::AssertUnwindSafe(read));
        assert!(payload.is::<crate::Runaway>());
        assert_eq!(rounds, 9, "each round passes 1,000 stored rows, and 1,000 in the draft");
    }

    fn scan(rows: &dyn Rows, from: Bound<&[u8]>, to: Bound<&[u8]>, most: usize) -> Vec<Vec<u8>> {
        let mut found = Vec::new();
        let mut each = |key: &[u8], value: &[u8]| {
            found.push([key, value].concat());
            if found.len() < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        rows.scan(from, to, &mut each).unwrap();
        found
    }

    /// Each of three keys is stored or not, and then unchanged, written or removed.
    #[test]
    fn a_draft_reads_like_the_rows_after_its_commit() {
        for case in 0..6_u32.pow(3) {
            let (mut rows, mut changes) = (MemRows::default(), Changes::new());
            for key in 0..3 {
                let choice = case / 6_u32.pow(key.into()) % 6;
                if choice % 2 == 1 {
                    rows.put(&[key], b"old").unwrap();
                }
                if choice >= 2 {
                    changes.insert(vec![key], (choice >= 4).then(|| b"new".to_vec()));
                }
            }
            let mut committed = rows.clone();
            commit(&mut committed, &changes).unwrap();
            let draft = Draft { rows: &rows, changes };
            let bounds = [Bound::Unbounded, Bound::Included(&[1][..]), Bound::Excluded(&[1][..])];
            for (from, to) in bounds.into_iter().flat_map(|from| bounds.map(|to| (from, to))) {
                for most in 1..=3 {
                    assert_eq!(scan(&draft, from, to, most), scan(&committed, from, to, most), "{case}");
                }
            }
        }
    }
}
