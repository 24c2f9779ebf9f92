//! The revisions of keys. From cluster version 7, each write *stamps* its row with the revision of its command,
//! even if the value stays the same.
//!
//! A removed row takes its stamp with it, but Redis's `WATCH` must notice a key that was set and then deleted.
//! So each removal raises one of 4,096 *slots*, which a hash of the name selects, to the stamp of the row. An
//! absent key was not written after a revision if its slot is no higher. Keys that share a slot can only cause a
//! needless conflict.

use quorate_service::tables::row_hash;
use quorate_service::{Context, Readable, Table, Tables, Timed};

/// The first cluster version in which rows get stamps.
pub(super) const SINCE: u32 = 7;

/// The namespace of the slots. They do not count as data, so that each delete makes room.
pub(super) const NAMESPACE: &str = "quorate-removals";
/// A row for each slot would take as much memory as the first 4,096 deletes free.
const SLOTS: Table<u64, [u64; SLOTS_IN_ROW]> = Table::of(NAMESPACE, "slots");
const SLOTS_IN_ROW: usize = 32;
const SLOT_COUNT: u128 = 4_096;

/// The most that a stamp adds to its row, in bytes.
const STAMP_BYTES: u64 = 12;

/// Whether the keys have revisions.
pub(super) fn exist(tables: &impl Timed) -> bool {
    tables.basis().cluster_version >= SINCE
}

/// The revision of a key that was last written before that version. All stamps are higher. It differs after a
/// restore, because the old cluster may have shown a later value with the same revision.
pub(super) fn of_unstamped(tables: &impl Timed) -> u64 {
    tables.basis().restored_at.unwrap_or(1)
}

/// Returns the stamp for a write, and lets a full state take it. `previous` is the stamp of the row that
/// the write replaces: 1 if that has none, and 0 without a row.
#[inline]
pub(super) fn stamp(context: &mut Context<'_>, previous: u64) -> Option<u64> {
    if context.cluster_version() < SINCE {
        return None;
    }
    let revision = context.revision();
    // A number needs more bytes only if it has more bits, or leaves the 251 values of a single byte.
    if previous != 0 && (previous < 256 || previous.ilog2() < revision.ilog2()) {
        context.allow_growth(STAMP_BYTES);
    }
    Some(revision)
}

/// The row of a name's slot, and its place there.
fn slot_of(name: &str) -> (u64, usize) {
    let slot = (row_hash(&[], name.as_bytes()) % SLOT_COUNT) as usize;
    ((slot / SLOTS_IN_ROW) as u64, slot % SLOTS_IN_ROW)
}

/// Records that the row `name` with this stamp was removed.
pub(super) fn note_removal(tables: &mut Tables<'_>, name: &str, stamp: u64) {
    let (row, place) = slot_of(name);
    let mut slots = tables.get(&SLOTS, &row).unwrap_or_default();
    if stamp > slots[place] {
        slots[place] = stamp;
        tables.put(&SLOTS, &row, &slots);
    }
}

/// No removed row with this name had a higher stamp.
pub(super) fn last_removed(tables: &impl Readable, name: &str) -> u64 {
    let (row, place) = slot_of(name);
    tables.get(&SLOTS, &row).map_or(0, |slots| slots[place])
}
