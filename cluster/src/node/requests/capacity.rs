//! Derives the [`Bounds`] of log entries from the memory that a majority of the voters has.
//!
//! Every server asks the voters, so a new primary knows the limits at once, and each server reports
//! the same ones.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_machine::Reader;
use quorate_machine::bounds::{Bounds, is_nearly_full, memory_reserve};
use quorate_machine::versions::VERSION_5;
use quorate_storage::data_size::DataSize;
use quorate_storage::raft_types::NodeId;
use quorate_storage::state_machine::State;
use tokio::time::Instant;

use crate::message::{Reply, Request};
use crate::node::Node;
use crate::node::shared::core::Core;
use crate::node::shared::lanes::Lanes;

/// Interval between two questions while an answer is missing, or the memory is full. A restart of the
/// servers with more memory then soon lets writes resume.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);
const LONG_INTERVAL: Duration = Duration::from_secs(30);
/// A call that ends unanswered closes a silent connection, so this one outlasts the forwarded commands.
const PATIENCE: Duration = Duration::from_secs(10);
/// An entry may take this fraction of the memory.
const ENTRY_FRACTION: u64 = 16;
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
}

impl MemoryUse {
    /// Whether the cluster refuses growth.
    pub fn is_full(self) -> bool {
        self.limit.is_some_and(|limit| self.data >= limit)
    }
}

/// The part that knows the memory of the voters.
pub(crate) struct Capacity {
    state: State,
    /// The memory of a majority, in bytes; 0 if it is unknown.
    memory: AtomicU64,
}

impl Capacity {
    pub(crate) fn new(state: State) -> Self {
        Self { memory: AtomicU64::new(state.memory().limit().unwrap_or(0)), state }
    }

    fn memory(&self) -> Option<u64> {
        Some(self.memory.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// The bounds for the next entry. Older builds cannot read them, so they need cluster version 5.
    pub(crate) fn bounds(
        &self,
        machine: &Reader<'_>,
        size: DataSize,
        is_disk_overgrown: bool,
    ) -> Option<Bounds> {
        let memory = self.memory().filter(|_| machine.versions().cluster >= VERSION_5)?;
        let usage = self.usage_of(machine, size);
        Some(Bounds {
            entry_bytes: memory / ENTRY_FRACTION,
            full_at: usage.limit.filter(|_| usage.is_full()),
            rations_replies: is_disk_overgrown
                || usage.limit.is_some_and(|limit| usage.data >= limit + memory_reserve(limit)),
            is_disk_overgrown,
            is_nearly_full: usage.limit.is_some_and(|limit| is_nearly_full(usage.data, limit)),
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
        let limit = self.memory().filter(|_| machine.is_limited_by_memory()).map(data_limit);
        MemoryUse { data: size.memory, limit, own_limit: self.state.memory().limit().map(data_limit) }
    }

    /// Keeps the memory of the majority current. A voter that does not answer counts with its last answer.
    pub(crate) async fn watch(self: Arc<Self>, core: Arc<Core>, lanes: Arc<Lanes>) {
        let Some(own) = self.state.memory().limit() else { return };
        let mut known = BTreeMap::new();
        let mut asked = Instant::now();
        loop {
            let voters = core.voters();
            let is_complete = voters.iter().eq(known.keys());
            if !is_complete || asked.elapsed() >= LONG_INTERVAL || self.is_full() {
                let answers = voters.iter().map(async |&id| {
                    Some((id, if id == core.id { own } else { ask(&core, &lanes, id).await? }))
                });
                known.extend(join_all(answers).await.into_iter().flatten());
                known.retain(|id, _| voters.contains(id));
                let memory = of_majority(known.values().copied().collect(), voters.len());
                self.memory.store(memory.unwrap_or(own), Ordering::Relaxed);
                asked = Instant::now();
            }
            core.pace(SHORT_INTERVAL).await;
        }
    }
}

async fn ask(core: &Core, lanes: &Lanes, id: NodeId) -> Option<u64> {
    match lanes.to(id, &core.member(id)?).call(&Request::Memory, PATIENCE).await {
        Ok(Reply::Memory(bytes)) => bytes,
        _ => None,
    }
}

/// The most memory that a majority of the `voters` has. If too few are `known`, it is the least of those.
fn of_majority(mut known: Vec<u64>, voters: usize) -> Option<u64> {
    known.sort_unstable_by(|a, b| b.cmp(a));
    known.get(voters / 2).or(known.last()).copied()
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
        self.parts.capacity.usage()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minority_neither_raises_nor_lowers_the_limit() {
        assert_eq!(of_majority(vec![1, 9, 4], 3), Some(4));
        assert_eq!(of_majority(vec![9, 1, 8, 2], 4), Some(2));
        assert_eq!(of_majority(vec![9, 4], 5), Some(4));
        assert_eq!(of_majority(Vec::new(), 3), None);
    }

    #[test]
    fn the_data_gets_a_quarter_of_a_small_memory_and_nearly_half_of_a_large_one() {
        let mib = |memory: u64| data_limit(memory << 20) >> 20;
        assert_eq!([256, 2_048, 16_384].map(mib), [64, 512, 7_680]);
    }
}
