//! Indexes of names by a number, such as their deadline, which ticks remove in bounded steps.
//!
//! A scan walks over every removed row that is not flushed yet. So an index stores where its next
//! scan begins.

use std::ops::{Bound, ControlFlow, Range};

use quorate_service::{Context, Millis, Readable, Table, Tables, Timed};

use crate::names;

/// The work of one sweep, in bytes that it reads.
pub(super) const SWEEP_BUDGET: usize = 4 << 20;
/// Removing a row takes as long as reading this many bytes.
pub(super) const ROW_COST: usize = 8 << 10;

/// Before this cluster version, the first lease that has ended takes all the work of a tick.
const TURNS_SINCE: u32 = 4;

/// Whether the leases that have ended share the work of a tick.
pub(super) fn takes_turns(context: &Context<'_>) -> bool {
    context.cluster_version() >= TURNS_SINCE
}

type Entry = (u64, String);

/// Names by a number. Invariant: nobody inserts a name under a number that was swept.
pub(super) struct Index {
    entries: Table<Entry, ()>,
    /// A sweep whose numbers include this entry begins at it.
    cursor: Table<(), Entry>,
}

impl Index {
    /// Declares an index in two tables of the service `owner`.
    pub(super) const fn of(owner: &'static str, entries: &'static str, cursor: &'static str) -> Self {
        Self { entries: Table::of(owner, entries), cursor: Table::of(owner, cursor) }
    }

    pub(super) fn insert(&self, tables: &mut Tables<'_>, number: u64, name: String) {
        tables.put(&self.entries, &(number, name), &());
    }

    pub(super) fn remove(&self, tables: &mut Tables<'_>, number: u64, name: String) {
        tables.remove(&self.entries, &(number, name));
    }

    /// The first `most` names under a number that begin with `prefix`, and follow `after`.
    pub(super) fn names(
        &self,
        tables: &impl Readable,
        number: u64,
        prefix: String,
        after: Option<String>,
        most: usize,
    ) -> Vec<String> {
        let (first, after, end) =
            ((number, prefix), after.map(|after| (number, after)), (number + 1, String::new()));
        let mut found = Vec::new();
        tables.range(&self.entries, names::bounds(&first, after.as_ref(), Some(&end)), |(_, name), ()| {
            if found.len() == most || !name.starts_with(&first.1) {
                return ControlFlow::Break(());
            }
            found.push(name);
            ControlFlow::Continue(())
        });
        found
    }

    /// The first name under a number that is within `names`.
    pub(super) fn first(&self, tables: &impl Readable, number: u64, names: Range<String>) -> Option<String> {
        let from = (number, names.start);
        let to = (number, names.end);
        let mut first = None;
        tables.range(&self.entries, (Bound::Included(&from), Bound::Excluded(&to)), |(_, name), ()| {
            first = Some(name);
            ControlFlow::Break(())
        });
        first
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
            tables.put(&self.cursor, &(), last);
        }
        entries.next().is_none()
    }

    /// Like [`Self::sweep`], for one of several numbers whose sweeps alternate. `cursors` keeps the position
    /// of each until its next turn.
    pub(super) fn sweep_in_turns(
        &self,
        tables: &mut Tables<'_>,
        cursors: &Table<u64, String>,
        number: u64,
        budget: &mut usize,
        remove: impl FnMut(&mut Tables<'_>, &Entry) -> usize,
    ) -> bool {
        if let Some(name) = tables.get(cursors, &number) {
            tables.remove(cursors, &number);
            tables.put(&self.cursor, &(), &(number, name));
        }
        let is_done = self.sweep(tables, number..number + 1, budget, remove);
        if !is_done && let Some((_, name)) = tables.get(&self.cursor, &()).filter(|(of, _)| *of == number) {
            tables.put(cursors, &number, &name);
        }
        is_done
    }

    fn scan(&self, tables: &impl Readable, numbers: Range<u64>, most: usize) -> Vec<Entry> {
        let cursor = tables.get(&self.cursor, &()).filter(|(number, _)| numbers.contains(number));
        let (from, to) = (cursor.unwrap_or((numbers.start, String::new())), (numbers.end, String::new()));
        let mut entries = Vec::new();
        tables.range(&self.entries, (Bound::Included(&from), Bound::Excluded(&to)), |entry, ()| {
            entries.push(entry);
            if entries.len() < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        entries
    }
}

/// Names by their deadline on the uptime.
///
/// Invariant: if there are entries, there is a cursor, and no entry sorts before it. So finding the
/// next deadline takes no scan, although keys that are kept alive leave many removed entries there.
pub(super) struct Deadlines {
    index: Index,
    /// Whether the deadlines are on the key time instead.
    counts_outages: bool,
}

impl Deadlines {
    /// Declares the deadlines of the service `owner`.
    pub(super) const fn of(owner: &'static str) -> Self {
        Self::named(owner, "deadlines", "deadlines_cursor")
    }

    /// Declares further deadlines, in two other tables.
    pub(super) const fn named(owner: &'static str, entries: &'static str, cursor: &'static str) -> Self {
        Self { index: Index::of(owner, entries, cursor), counts_outages: false }
    }

    /// Puts the deadlines on the key time.
    pub(super) const fn counting_outages(self) -> Self {
        Self { counts_outages: true, ..self }
    }

    /// How far the clock of the deadlines is ahead of the uptime.
    fn lead(&self, tables: &impl Timed) -> Millis {
        if self.counts_outages { tables.downtime() } else { 0 }
    }

    pub(super) fn insert(&self, tables: &mut Tables<'_>, deadline: Millis, name: String) {
        tables.check(deadline > tables.uptime() + self.lead(tables), "a new deadline is in the future");
        let entry = (deadline, name);
        if tables.get(&self.index.cursor, &()).is_none_or(|cursor| entry < cursor) {
            tables.put(&self.index.cursor, &(), &entry);
        }
        tables.put(&self.index.entries, &entry, &());
    }

    pub(super) fn remove(&self, tables: &mut Tables<'_>, deadline: Millis, name: String) {
        self.index.remove(tables, deadline, name);
    }

    /// The uptime at which the next sweep is due. It is early if that entry was removed.
    pub(super) fn next(&self, tables: &impl Timed) -> Option<Millis> {
        tables.get(&self.index.cursor, &()).map(|(deadline, _)| deadline.saturating_sub(self.lead(tables)))
    }

    /// The first `most` names whose deadlines have come by the clocks of a query.
    pub(super) fn due(&self, tables: &impl Timed, most: usize) -> Vec<String> {
        let now = tables.key_time() - tables.downtime();
        if self.next(tables).is_none_or(|deadline| deadline > now) {
            return Vec::new();
        }
        let due = self.index.scan(tables, 0..now + self.lead(tables) + 1, most);
        due.into_iter().map(|(_, name)| name).collect()
    }

    /// Like [`Index::sweep`], for the deadlines that have passed.
    pub(super) fn sweep(
        &self,
        tables: &mut Tables<'_>,
        remove: impl FnMut(&mut Tables<'_>, &Entry) -> usize,
    ) {
        if !self.next(tables).is_some_and(|deadline| tables.has_passed(deadline)) {
            return;
        }
        let (past, mut budget) = (0..tables.uptime() + self.lead(tables) + 1, SWEEP_BUDGET);
        if !self.index.sweep(tables, past, &mut budget, remove) {
            return;
        }
        match self.index.scan(tables, 0..Millis::MAX, 1).first() {
            Some(first) => tables.put(&self.index.cursor, &(), first),
            None => tables.remove(&self.index.cursor, &()),
        }
    }
}
