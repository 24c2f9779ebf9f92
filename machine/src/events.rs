//! Stores events in a replicated, bounded table, so that any server can resume any watch.

use std::collections::VecDeque;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use quorate_service::codec::{self, CodecError};
use quorate_service::events::{BLOCK_BYTES, Emitted, Extent, Stored, TopicHash, stored};
use quorate_service::tables::{Table, Tables, View};
use quorate_service::{Event, Extended as _, MAX_EVENT_BYTES, Position};
use serde::{Deserialize, Serialize};

use super::last_events::LastEvents;

/// The namespace of the events' tables. The name is reserved, so no service has it.
pub(super) const NAMESPACE: &str = "event";

/// Maximum number of events that are kept.
pub const MAX_EVENTS: usize = 16_384;
/// Maximum size of the events that are kept, in bytes.
const MAX_BYTES: usize = 16 << 20;
/// Free number and bytes of events after an eviction, so that evictions are rare.
const ROOM: (usize, usize) = (1_024, 1 << 20);

// An eviction must not remove the newest events: one block always fits into the remaining size,
// unless a topic is extremely long.
const _: () = assert!(ROOM.0 < MAX_EVENTS && ROOM.1 + 2 * (BLOCK_BYTES + MAX_EVENT_BYTES) <= MAX_BYTES);

/// The events of a log entry, by the position of the first one. Many events are split into several
/// rows.
const BLOCKS: Table<Position, Bytes> = Table::new("events");
const STATE: Table<(), Evicted> = Table::new("evicted");

/// The position of the last evicted event.
#[derive(Debug, Default, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Evicted {
    through: Position,
}

/// What is known about the stored events without reading them. Kept in memory and rebuilt at start.
#[derive(Default)]
pub(super) struct Kept {
    /// The extents of the stored blocks, oldest first, so that evictions need no reads.
    blocks: VecDeque<Extent>,
    events: usize,
    bytes: usize,
    pub(super) last: LastEvents,
    /// Copies of the blocks stored since [`Self::collect`]; `None` if nobody wants them.
    collected: Option<Vec<Vec<u8>>>,
}

impl Kept {
    pub(super) fn find(tables: &View<'_>) -> Self {
        let evicted = tables.get(&STATE, &()).unwrap_or_default();
        let mut kept = Self { last: LastEvents::unknown_through(evicted.through), ..Self::default() };
        each_block(tables, Bound::Unbounded, |block| {
            let mut extent = None;
            for event in stored(block) {
                let Stored { position, service, topic, .. } = event?;
                kept.last.note(position, TopicHash::of(service, topic));
                let (first, events) =
                    extent.map_or((position, 0), |Extent { first, events, .. }| (first, events));
                extent = Some(Extent { first, last: position, events: events + 1, bytes: block.len() });
            }
            if let Some(extent) = extent {
                kept.push(extent);
            }
            Ok(ControlFlow::Continue(()))
        });
        kept
    }

    fn push(&mut self, extent: Extent) {
        self.blocks.push_back(extent);
        self.events += extent.events;
        self.bytes += extent.bytes;
    }

    /// Stores the emitted events, and evicts the oldest ones if a limit is exceeded.
    pub(super) fn store(&mut self, tables: &mut Tables<'_>, emitted: &mut Emitted) {
        for &(position, topic) in emitted.topics() {
            self.last.note(position, topic);
        }
        emitted.finish(|extent, block| {
            self.push(extent);
            if let Some(collected) = &mut self.collected {
                collected.push(block.0.to_vec());
            }
            tables.put_new_as(&BLOCKS, &extent.first, &block);
        });
        if self.events > MAX_EVENTS || self.bytes > MAX_BYTES {
            self.evict(tables);
        }
    }

    /// From now on, keeps a copy of each stored block until [`Self::take_collected`].
    pub(super) fn collect(&mut self) {
        self.collected = Some(Vec::new());
    }

    pub(super) fn take_collected(&mut self) -> Option<Vec<Vec<u8>>> {
        self.collected.take()
    }

    /// Removes all events. Watches from before `revision` cannot resume.
    pub(super) fn compact(&mut self, tables: &mut Tables<'_>, revision: u64) {
        let through = (revision, 0);
        self.blocks.iter().for_each(|block| tables.remove(&BLOCKS, &block.first));
        tables.put(&STATE, &(), &Evicted { through });
        *self = Self { last: LastEvents::unknown_through(through), ..Self::default() };
    }

    fn evict(&mut self, tables: &mut Tables<'_>) {
        let mut through = None;
        while self.events > MAX_EVENTS - ROOM.0 || self.bytes > MAX_BYTES - ROOM.1 {
            let Some(Extent { first, last, events, bytes }) = self.blocks.pop_front() else { break };
            self.events -= events;
            self.bytes -= bytes;
            tables.remove(&BLOCKS, &first);
            through = Some(last);
        }
        if let Some(through) = through {
            tables.put(&STATE, &(), &Evicted { through });
        }
    }

    /// Returns up to `limit` events after `after` that both filters accept, and the position for the
    /// next call. Only those with a `wanted_topic` are converted to JSON.
    pub(super) fn read(
        &self,
        tables: &View<'_>,
        after: Position,
        limit: usize,
        wanted_topic: impl Fn(&str, &str) -> bool,
        wanted: impl Fn(&Event) -> bool,
    ) -> Result<(Vec<(Position, Event)>, Position), Compacted> {
        let evicted = tables.get(&STATE, &()).unwrap_or_default();
        if after < evicted.through {
            return Err(Compacted { oldest: evicted.through });
        }
        let (mut found, mut next) = (Vec::new(), after);
        let first = self.blocks.partition_point(|block| block.last <= after);
        let Some(first) = self.blocks.get(first).map(|block| block.first) else { return Ok((found, next)) };
        each_block(tables, Bound::Included(&first), |block| {
            for event in stored(block) {
                let event = event?;
                if found.len() == limit {
                    return Ok(ControlFlow::Break(()));
                }
                if event.position > after {
                    next = event.position;
                    if wanted_topic(event.service, event.topic) {
                        found.extend(Some((next, event.render()?)).filter(|(_, event)| wanted(event)));
                    }
                }
            }
            Ok(ControlFlow::Continue(()))
        });
        Ok((found, next))
    }
}

/// Calls `each` with the stored blocks, until it breaks. An error counts as damage of the block's row.
fn each_block(
    tables: &View<'_>,
    from: Bound<&Position>,
    mut each: impl FnMut(&[u8]) -> Result<ControlFlow<()>, CodecError>,
) {
    tables.range_records(
        &BLOCKS,
        (from, Bound::Unbounded),
        |record| each(codec::decode(record)?),
        |_, flow| flow,
    );
}

/// Events that were requested have already been evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compacted {
    /// The oldest position from which a watch can resume.
    pub oldest: Position,
}
