//! Stores events in a replicated, bounded table, so that any server can resume any watch.
//!
//! The table keeps the last [`MAX_EVENTS`], and older ones while they are within the [`Retention`]. Events
//! have no time. So while there are more than these, each second leaves a *stamp*: the uptime, and the
//! position of the newest event.

use std::collections::VecDeque;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use quorate_service::codec::{self, CodecError};
use quorate_service::events::{BLOCK_BYTES, Emitted, Extent, Stored, TopicHash, stored};
use quorate_service::tables::{Table, Tables, View};
use quorate_service::{Event, Extended as _, MAX_EVENT_BYTES, Millis, Position};
use serde::{Deserialize, Serialize};

use super::last_events::LastEvents;
use super::settings::Settings;
use super::versions::VERSION_4;

/// The namespace of the events' tables. The name is reserved, so no service has it.
pub const NAMESPACE: &str = "event";

/// Maximum number of events that are kept, whatever their age.
pub const MAX_EVENTS: usize = 16_384;
/// Maximum size of those events, in bytes.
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
const STAMPS: Table<Millis, Position> = Table::new("stamps");
/// The shortest time between two stamps.
const STAMP_MS: Millis = 1_000;

/// Which events stay beyond the last [`MAX_EVENTS`].
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Retention {
    /// Those that are younger than this uptime. With 0, none stay.
    ms: Millis,
    /// Maximum size of all events.
    bytes: usize,
}

impl Retention {
    /// Keeps only the events that are always kept.
    pub(super) fn shortest(self) -> Self {
        Self { ms: 0, ..self }
    }

    pub(super) fn of(settings: &Settings, cluster_version: u32) -> Self {
        if cluster_version < VERSION_4 {
            return Self::default();
        }
        Self {
            ms: settings.event_retention().as_millis() as Millis,
            bytes: settings.max_events_size() as usize,
        }
    }
}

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
    /// A copy of the table [`STAMPS`].
    stamps: VecDeque<(Millis, Position)>,
    pub(super) last: LastEvents,
    /// Copies of the blocks stored since [`Self::collect`]; `None` if nobody wants them.
    collected: Option<Vec<Vec<u8>>>,
    /// Whether events are dropped instead of stored. No service can read them, so a dry run needs none.
    is_discarding: bool,
}

impl Kept {
    pub(super) fn discarding() -> Self {
        Self {
            blocks: VecDeque::new(),
            events: 0,
            bytes: 0,
            stamps: VecDeque::new(),
            last: LastEvents::unused(),
            collected: None,
            is_discarding: true,
        }
    }

    pub(super) fn find(tables: &View<'_>) -> Self {
        let evicted = tables.get(&STATE, &()).unwrap_or_default();
        let mut kept = Self { last: LastEvents::unknown_through(evicted.through), ..Self::default() };
        tables.range(&STAMPS, (Bound::Unbounded, Bound::Unbounded), |uptime, position| {
            kept.stamps.push_back((uptime, position));
            ControlFlow::Continue(())
        });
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

    /// Stores the emitted events. Call [`Self::evict`] next.
    pub(super) fn store(&mut self, tables: &mut Tables<'_>, emitted: &mut Emitted) {
        if self.is_discarding {
            return emitted.finish(|_, _| ());
        }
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
        self.stamps.iter().for_each(|(uptime, _)| tables.remove(&STAMPS, uptime));
        tables.put(&STATE, &(), &Evicted { through });
        *self = Self { last: LastEvents::unknown_through(through), ..Self::default() };
    }

    /// Evicts the oldest events if a limit is exceeded. `now` is the uptime.
    pub(super) fn evict(&mut self, tables: &mut Tables<'_>, retention: Retention, now: Millis) {
        if self.events <= MAX_EVENTS && self.bytes <= MAX_BYTES {
            return;
        }
        let old = self.stamp(tables, retention.ms, now);
        let most_bytes =
            if self.bytes > retention.bytes { retention.bytes.saturating_sub(ROOM.1) } else { usize::MAX };
        let mut through = None;
        while (self.events > MAX_EVENTS - ROOM.0 || self.bytes > MAX_BYTES - ROOM.1)
            && (self.bytes > most_bytes || self.blocks.front().is_some_and(|block| Some(block.last) <= old))
        {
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

    /// Adds a stamp if one is due, and removes those of the age `ms`. Returns the position in the last
    /// removed one: the events up to there are at least as old.
    fn stamp(&mut self, tables: &mut Tables<'_>, ms: Millis, now: Millis) -> Option<Position> {
        let newest = self.blocks.back()?.last;
        if ms > 0 && self.stamps.back().is_none_or(|(at, last)| at + STAMP_MS <= now && *last < newest) {
            tables.put(&STAMPS, &now, &newest);
            self.stamps.push_back((now, newest));
        }
        let mut old = None;
        while let Some((at, position)) = self.stamps.pop_front_if(|(at, _)| *at + ms <= now) {
            tables.remove(&STAMPS, &at);
            old = Some(position);
        }
        if ms == 0 { Some(newest) } else { old }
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
        let mut found = Vec::new();
        let mut next = after;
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

#[cfg(test)]
mod tests {
    use quorate_service::tables::{MemRows, Rows as _, Scratch};

    use super::*;

    /// A table that gets 10,000 events a second, in ten entries.
    #[derive(Default)]
    struct Busy {
        rows: MemRows,
        kept: Kept,
        revision: u64,
    }

    impl Busy {
        fn run(&mut self, seconds: u64, retention: Retention) {
            let scratch = Scratch::default();
            let mut emitted = Emitted::default();
            let mut tables = Tables::new(&mut self.rows, &scratch, NAMESPACE);
            for _ in 0..10 * seconds {
                self.revision += 1;
                (0..1_000).for_each(|_| emitted.push(self.revision, "counter", "a topic of some length", &1));
                self.kept.store(&mut tables, &mut emitted);
                self.kept.evict(&mut tables, retention, 100 * self.revision);
            }
        }

        fn restart(&mut self) {
            self.kept = Kept::find(&View::new(&self.rows, &Scratch::default(), NAMESPACE));
        }
    }

    #[test]
    fn events_stay_for_the_retention_also_through_a_restart() {
        let retention = Retention { ms: 4_000, bytes: 32 << 20 };
        let [mut steady, mut restarted] = [Busy::default(), Busy::default()];
        for second in 1..=9 {
            [&mut steady, &mut restarted].into_iter().for_each(|busy| busy.run(1, retention));
            restarted.restart();
            assert_eq!(steady.rows.hash(), restarted.rows.hash());
            let kept = steady.kept.events;
            assert!((10_000 * second.min(4)..=57_000).contains(&kept), "{kept} after {second} s");
        }
        steady.run(1, Retention { ms: 0, ..retention });
        assert!(steady.kept.events <= MAX_EVENTS && steady.kept.stamps.is_empty());
    }

    #[test]
    fn the_size_limits_young_events() {
        let mut busy = Busy::default();
        let retention = Retention { ms: 60_000, bytes: 2 << 20 };
        busy.run(9, retention);
        assert!(
            (1 << 20..=2 << 20).contains(&(busy.kept.bytes + BLOCK_BYTES)) && busy.kept.events > MAX_EVENTS
        );
    }
}
