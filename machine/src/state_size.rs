//! Counts the bytes in the rows of services, for the setting `max-state-size`, and measures how a command
//! would grow them.
//!
//! The count exists only while the setting is on. A large state cannot be read at once, so the first
//! count takes one step with each log entry.
//!
//! Invariants:
//! - [`Count::bytes`] is the size of the keys and values of all counted rows before [`Count::next`].
//! - The rows of the machine itself are not counted. Those of sessions are written at different
//!   times on each replica.

use std::ops::{Bound, ControlFlow};

use quorate_service::tables::draft::Changes;
use quorate_service::tables::{Damage, Rows, Table, View, end_of};
use quorate_service::{Refusal, Tables};
use serde::{Deserialize, Serialize};

use crate::bounds::footprint;
use crate::fence::LOCKS_SERVICE;
use crate::versions::VERSION_7;
use crate::{access, events, sessions, system};

/// In the namespace of the system.
const COUNT: Table<(), Count> = Table::new("state_size");
/// By how many bytes the rows of locks and leases have grown beyond the limit. Absent if by none, and
/// before cluster version 4.
const RESERVE_USED: Table<(), u64> = Table::new("state_reserve");
/// By how many bytes the memory of the rows has grown since it was full. Absent if by none.
const EXCESS: Table<(), u64> = Table::new("memory_excess");

/// One step of the first count reads about this many bytes.
const STEP_BYTES: u64 = 4 << 20;
/// Reading a row takes as long as reading this many bytes.
const ROW_COST: u64 = 512;

/// Where the keys record their removals, in a fixed number of rows.
const REMOVALS: &str = "quorate-removals";

const UNCOUNTED: [&str; 5] =
    [access::NAMESPACE, events::NAMESPACE, REMOVALS, sessions::NAMESPACE, system::NAMESPACE];

/// The keys of the refusals. Their texts are not part of the state.
const STATE_FULL: &str = "state_full.limit";
const MEMORY_FULL: &str = "state_full.memory";
const MEMORY_WASTED: &str = "state_full.wasted";
const DISK_FULL: &str = "state_full.disk";
const NO_ROOM_FOR_REPLY: &str = "state_full.reply";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Count {
    pub(super) bytes: u64,
    /// The first key that is not counted yet; `None` when all are.
    next: Option<Vec<u8>>,
}

impl Count {
    pub(super) fn begin(cluster_version: u32) -> Self {
        // The store keeps the position of its last flush under the key `[0]`. That row is no part of the state: its
        // size differs between replicas, and a replay lacks it. Servers of 0.6.0 count it, so this one must too.
        let first = if cluster_version >= VERSION_7 { vec![1] } else { Vec::new() };
        Self { bytes: 0, next: Some(first) }
    }

    pub(super) fn read(view: &View<'_>) -> Option<Self> {
        view.get(&COUNT, &())
    }

    pub(super) fn write(count: Option<&Self>, tables: &mut Tables<'_>) {
        match count {
            Some(count) => tables.put(&COUNT, &(), count),
            None => tables.remove(&COUNT, &()),
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.next.is_none()
    }

    /// Counts further rows.
    pub(super) fn step(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        let mut spent = 0;
        while let Some(from) = self.next.take_if(|_| spent < STEP_BYTES) {
            let scanned = rows.scan(Bound::Included(&from), Bound::Unbounded, &mut |key, value| {
                let uncounted = uncounted_prefix(key);
                if uncounted.is_some() || spent >= STEP_BYTES {
                    self.next = Some(uncounted.map_or_else(|| key.to_vec(), end_of));
                    return ControlFlow::Break(());
                }
                self.bytes += size(key, Some(value));
                spent += size(key, Some(value)) + ROW_COST;
                ControlFlow::Continue(())
            });
            scanned.map_err(|error| Damage::row(&from, error))?;
        }
        Ok(())
    }

    /// Adds the growth of the rows that are counted already.
    pub(super) fn add(&mut self, growth: &Growth) -> Result<(), Damage> {
        let negative =
            Damage::Count { service: system::NAMESPACE, count: "the size of the state", value: self.bytes };
        self.bytes = self.bytes.checked_add_signed(growth.counted).ok_or(negative)?;
        Ok(())
    }
}

/// By how many bytes a command would grow the state.
#[derive(Default)]
pub(super) struct Growth {
    pub(super) total: i64,
    /// The part in the rows of locks and leases.
    pub(super) of_locks: i64,
    /// The part in the rows that the [`Count`] has reached.
    pub(super) counted: i64,
    /// The change of the rows' [`footprint`].
    pub(super) memory: i64,
}

impl Growth {
    pub(super) fn of(rows: &dyn Rows, changes: &Changes, count: Option<&Count>) -> Result<Self, Damage> {
        let mut growth = Self::default();
        for (key, value) in changes.iter().filter(|(key, _)| uncounted_prefix(key).is_none()) {
            let old = rows.get(key).map_err(|error| Damage::row(key, error))?;
            let change = |measure: fn(&[u8], Option<&[u8]>) -> u64| {
                measure(key, value.as_deref()).cast_signed() - measure(key, old.as_deref()).cast_signed()
            };
            growth.total += change(size);
            growth.memory += change(footprint);
            if matches!(key.strip_prefix(LOCKS_SERVICE.as_bytes()), Some([0, ..])) {
                growth.of_locks += change(size);
            }
            if count.is_some_and(|count| count.next.as_ref().is_none_or(|next| key < next)) {
                growth.counted += change(size);
            }
        }
        Ok(growth)
    }
}

/// By how many bytes locks and leases may grow while the state is beyond `limit`. They have their own
/// count, because other data can be beyond the limit by any amount, such as after it was lowered.
pub(super) fn reserve(limit: u64) -> u64 {
    (limit / 16).clamp(1 << 20, 64 << 20)
}

/// How far the state has grown beyond its limits, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Overdraft {
    /// What locks and leases have used of their [`reserve`].
    pub(super) of_locks: u64,
    /// What all rows have used of the [`memory_reserve`](crate::bounds::memory_reserve).
    pub(super) memory: u64,
}

impl Overdraft {
    pub(super) fn read(view: &View<'_>) -> Self {
        let read = |table| view.get(table, &()).unwrap_or(0);
        Self { of_locks: read(&RESERVE_USED), memory: read(&EXCESS) }
    }

    pub(super) fn write(self, tables: &mut Tables<'_>) {
        for (table, bytes) in [(&RESERVE_USED, self.of_locks), (&EXCESS, self.memory)] {
            if bytes > 0 {
                tables.put(table, &(), &bytes);
            } else if tables.get(table, &()).is_some() {
                tables.remove(table, &());
            }
        }
    }
}

pub(super) fn refusal(bytes: u64, limit: u64) -> Refusal {
    Refusal::of(STATE_FULL).with("bytes", bytes).with("limit", limit).with_status(507).rendered(refusal_text)
}

pub(super) fn memory_refusal(limit: u64) -> Refusal {
    Refusal::of(MEMORY_FULL).with("limit", limit).with_status(507).rendered(refusal_text)
}

pub(super) fn wasted_memory_refusal(limit: u64) -> Refusal {
    Refusal::of(MEMORY_WASTED).with("limit", limit).with_status(507).rendered(refusal_text)
}

pub(super) fn disk_refusal() -> Refusal {
    Refusal::of(DISK_FULL).with_status(507).rendered(refusal_text)
}

pub(super) fn reply_refusal() -> Refusal {
    Refusal::of(NO_ROOM_FOR_REPLY).with_status(507).rendered(refusal_text)
}

pub(super) fn refusal_text(key: &str) -> Option<&'static str> {
    match key {
        STATE_FULL => Some(
            "the cluster's data takes {bytes} bytes, and this command would take it beyond max-state-size \
             ({limit} bytes): nothing was changed. Delete data, or raise the limit with `quorate cluster set \
             max-state-size SIZE`",
        ),
        MEMORY_FULL => Some(
            "the cluster's data has filled the {limit} bytes of memory that the servers have for it, and this \
             command would add more: nothing was changed. Delete data, or give the servers more memory",
        ),
        MEMORY_WASTED => Some(
            "most servers have nearly used up their memory, although the data needs only {limit} bytes, and this \
             command would add more: nothing was changed. Restart the servers one at a time",
        ),
        DISK_FULL => Some(
            "the cluster's disks are full, and this command would add data: nothing was changed. Delete data, \
             or free some space",
        ),
        NO_ROOM_FOR_REPLY => Some(
            "the cluster's disks or memory are full, so the session cannot store this long reply: nothing was \
             changed. Read with a query or without a session, or delete data",
        ),
        _ => None,
    }
}

fn size(key: &[u8], value: Option<&[u8]>) -> u64 {
    value.map_or(0, |value| (key.len() + value.len()) as u64)
}

/// The namespace of a row with its separator, if its rows are not counted.
fn uncounted_prefix(key: &[u8]) -> Option<&[u8]> {
    let end = key.iter().position(|byte| *byte == 0)?;
    UNCOUNTED.iter().any(|name| name.as_bytes() == &key[..end]).then_some(&key[..=end])
}
