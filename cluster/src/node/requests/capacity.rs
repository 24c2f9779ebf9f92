//! Derives the [`Bounds`] of log entries from the memory that a majority of the voters has.
//!
//! Every server has the voters' reports, so a new primary knows the limits at once, and each server reports the
//! same ones.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_machine::Reader;
use quorate_machine::bounds::{Bounds, Room, is_nearly_full, memory_reserve};
use quorate_machine::versions::VERSION_7;
use quorate_policy::health::HealthDecision;
use quorate_storage::data_size::DataSize;
use quorate_storage::state_machine::State;

use crate::node::Node;

/// An entry may take this fraction of the memory.
pub const ENTRY_FRACTION: u64 = 16;
/// What caches and buffers take on a large machine, in bytes.
const WORKING_BYTES: u64 = 1 << 30;

/// How much of its memory the data has filled, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryUse {
    /// The estimated memory of all rows.
    pub data: u64,
    /// From this amount on, the cluster refuses growth. `None` if it never does.
    pub limit: Option<u64>,
    /// The limit if all voters had this server's memory.
    pub own_limit: Option<u64>,
    /// Whether `limit` is lowered, because the voters use far more memory than the rows need.
    pub is_wasted: bool,
}

impl MemoryUse {
    /// Whether the cluster refuses growth.
    pub fn is_full(self) -> bool {
        self.limit.is_some_and(|limit| self.data >= limit)
    }

    /// What the data leaves of its limit.
    pub fn room(self) -> Option<Room> {
        self.limit.map(|limit| Room::new(limit, self.data))
    }
}

/// The part that knows the memory of the voters.
pub(crate) struct Capacity {
    state: State,
    /// The memory of a majority, in bytes; 0 if it is unknown.
    memory: AtomicU64,
    /// Whether a majority has nearly used it up, whatever the rows count.
    is_tight: AtomicBool,
}

impl Capacity {
    pub(crate) fn new(state: State) -> Self {
        let memory = AtomicU64::new(state.memory().limit().unwrap_or(0));
        Self { state, memory, is_tight: AtomicBool::default() }
    }

    pub(crate) fn note(&self, decision: &HealthDecision) {
        self.memory.store(decision.memory.unwrap_or(0), Ordering::Relaxed);
        if !self.is_tight.swap(decision.memory_is_tight, Ordering::Relaxed) && decision.memory_is_tight {
            let hint = "add memory; if the data needs much less, restart the servers one at a time";
            tracing::warn!(hint, "most voters have nearly used up their memory");
        }
    }

    fn memory(&self) -> Option<u64> {
        Some(self.memory.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// The bounds for the next entry.
    pub(crate) fn bounds(
        &self,
        machine: &Reader<'_>,
        size: DataSize,
        is_disk_overgrown: bool,
    ) -> Option<Bounds> {
        let memory = self.memory()?;
        let usage = self.usage_of(machine, size);
        // A server that only wastes its memory must not make the services give up their history.
        let planned = usage.limit.map(|_| data_limit(memory));
        Some(Bounds {
            entry_bytes: memory / ENTRY_FRACTION,
            full_at: if usage.is_full() { usage.limit } else { None },
            limits_replies: is_disk_overgrown
                || planned.is_some_and(|limit| usage.data >= limit + memory_reserve(limit)),
            is_disk_overgrown,
            is_nearly_full: planned.is_some_and(|limit| is_nearly_full(usage.data, limit)),
            room: if machine.versions().cluster >= VERSION_7 { usage.room() } else { None },
        })
    }

    /// Whether the cluster refuses growth.
    pub(crate) fn is_full(&self) -> bool {
        // If the state cannot be read, the server stops anyway.
        self.usage().is_ok_and(MemoryUse::is_full)
    }

    fn usage(&self) -> io::Result<MemoryUse> {
        self.state.read_sized(|machine, size| self.usage_of(machine, size))
    }

    fn usage_of(&self, machine: &Reader<'_>, size: DataSize) -> MemoryUse {
        let mut limit = if machine.is_limited_by_memory() { self.memory().map(data_limit) } else { None };
        let is_wasted =
            self.is_tight.load(Ordering::Relaxed) && limit.is_some_and(|limit| size.memory < limit);
        if is_wasted {
            limit = Some(size.memory);
        }
        let own_limit = self.state.memory().limit().map(data_limit);
        MemoryUse { data: size.memory, limit, own_limit, is_wasted }
    }
}

/// The memory for rows. A server that installs a snapshot holds them twice. Below 2 GiB, the caches and
/// buffers shrink, and take half of the memory.
fn data_limit(memory: u64) -> u64 {
    (memory - WORKING_BYTES.min(memory / 2)) / 2
}

impl Node {
    /// Returns how much of its memory the data has filled.
    ///
    /// # Errors
    /// When the state cannot be read.
    pub fn memory_use(&self) -> io::Result<MemoryUse> {
        self.parts.requests.capacity.usage()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_gets_a_quarter_of_a_small_memory_and_nearly_half_of_a_large_one() {
        let mib = |memory: u64| data_limit(memory << 20) >> 20;
        assert_eq!([256, 2_048, 16_384].map(mib), [64, 512, 7_680]);
    }
}
