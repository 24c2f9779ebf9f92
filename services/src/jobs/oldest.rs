//! Finds the oldest ready job with a key among the slots of a worker, from cluster version 4.
//!
//! A worker may own all 1,024 slots, and a scan of each would be too slow. So one row lists the oldest
//! job of each slot in a group, and a claim reads at most 16 rows.
//!
//! Invariant: a row is complete. A group without one has no ready jobs, or only those from before
//! version 4. Its row is then built on first use.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use quorate_service::{Table, View};

use super::SLOTS;
use super::editor::QueueEditor;
use super::ring::Slots;
use super::stored::SERVICE;

/// Before this cluster version, a worker takes its slots in turn.
const OLDEST_FIRST_SINCE: u32 = 4;
/// Number of consecutive slots that share a row.
const GROUP_SLOTS: u32 = 64;

/// The oldest ready job of each slot that has one, and that slot. Sorted by job.
type Group = Vec<(u64, u32)>;
/// The groups by queue, level and number.
const OLDEST: Table<(String, (u64, u32)), Group> = Table::of(SERVICE, "oldest");

/// The oldest ready job with a key of each level that has one.
pub(super) fn of_each_level(view: &View<'_>, queue: &str) -> Vec<u64> {
    let mut oldest = BTreeMap::new();
    let bound = |level| (queue.to_owned(), (level, 0));
    view.range(&OLDEST, (Bound::Included(&bound(0)), Bound::Excluded(&bound(u64::MAX))), |key, group| {
        let (_, (level, _)) = key;
        if let Some(&(id, _)) = group.first() {
            oldest.entry(level).and_modify(|other: &mut u64| *other = id.min(*other)).or_insert(id);
        }
        ControlFlow::Continue(())
    });
    oldest.into_values().collect()
}

impl QueueEditor<'_, '_, '_> {
    pub(super) fn starts_oldest_first(&self) -> bool {
        self.context.cluster_version() >= OLDEST_FIRST_SINCE
    }

    /// The oldest ready job of a level in any of `slots`.
    pub(super) fn oldest_of(&mut self, level: u64, slots: &Slots) -> Option<u64> {
        let oldest = (0..SLOTS / GROUP_SLOTS).filter_map(|number| {
            slots.first_from(number * GROUP_SLOTS).filter(|slot| slot / GROUP_SLOTS == number)?;
            self.group(level, number).into_iter().find(|(_, slot)| slots.has(*slot))
        });
        oldest.min().map(|(id, _)| id)
    }

    /// Replaces the oldest ready job of a slot by what `change` makes of it.
    pub(super) fn update_oldest(
        &mut self,
        level: u64,
        slot: u32,
        change: impl FnOnce(Option<u64>) -> Option<u64>,
    ) {
        if !self.starts_oldest_first() {
            return;
        }
        let number = slot / GROUP_SLOTS;
        let mut group = self.group(level, number);
        let old = group.iter().position(|(_, other)| *other == slot).map(|at| group.remove(at).0);
        let new = change(old);
        if new == old {
            return;
        }
        if let Some(id) = new {
            group.insert(group.partition_point(|(other, _)| *other < id), (id, slot));
        }
        let key = (self.name.clone(), (level, number));
        if group.is_empty() {
            self.tables.remove(&OLDEST, &key);
        } else {
            self.tables.put(&OLDEST, &key, &group);
        }
    }

    /// Reads the row of a group, or builds it.
    fn group(&mut self, level: u64, number: u32) -> Group {
        let key = (self.name.clone(), (level, number));
        if let Some(group) = self.tables.get(&OLDEST, &key) {
            return group;
        }
        let ready = self.level_slots(level);
        let slots = (number * GROUP_SLOTS..(number + 1) * GROUP_SLOTS).filter(|slot| ready.has(*slot));
        let mut group: Group = slots.filter_map(|slot| Some((self.keyed(level, slot)?, slot))).collect();
        group.sort_unstable();
        if !group.is_empty() {
            self.tables.put(&OLDEST, &key, &group);
        }
        group
    }
}
