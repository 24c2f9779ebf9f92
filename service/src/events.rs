//! Events that services publish, and their encoding.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::codec::{self, CodecError, Raw};

/// The position of an event: the revision of its delta, and its number within the delta, from 0.
pub type Position = (u64, u32);

/// An event that a service published.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The service that emitted it.
    pub service: String,
    /// The topic on which it was published.
    pub topic: String,
    /// The content as JSON text.
    pub data: String,
}

/// Maximum size of an event's JSON, in bytes. A larger event is replaced by
/// `{"event_too_large":SIZE}`.
pub const MAX_EVENT_BYTES: usize = 64 << 10;

/// Size at which a block is complete, in bytes.
pub const BLOCK_BYTES: usize = 64 << 10;

/// An event in a block: position, service, topic, data.
pub type Stored<'a> = (Position, &'a str, &'a str, &'a str);

/// Iterates over the events of an encoded [`Block`], without copying them.
pub fn stored(block: &[u8]) -> impl Iterator<Item = Result<Stored<'_>, CodecError>> {
    codec::items(block)
}

/// Identifies the service and the topic of an event, without their names.
#[derive(Debug, Clone, Copy)]
pub struct TopicHash {
    /// The hash of the service alone.
    pub service: u64,
    /// The hash of the service and the topic.
    pub topic: u64,
}

impl TopicHash {
    pub fn of(service: &str, topic: &str) -> Self {
        let service = xxh3_64(service.as_bytes());
        Self { service, topic: xxh3_64_with_seed(topic.as_bytes(), service) }
    }
}

/// Collects events, encoded as [`Block`]s, until they are written to rows. A row with thousands of
/// events is much cheaper than thousands of rows.
#[derive(Default)]
pub struct Emitted {
    full: Vec<(Extent, Vec<u8>)>,
    /// The current, incomplete block.
    encoded: Vec<u8>,
    extent: Option<Extent>,
    /// The position of the last event. Determines the number of the next one.
    last: Position,
    /// The topic of each event. Decoding the blocks to find them would make an add 25 % slower.
    topics: Vec<(Position, TopicHash)>,
}

/// The end of an [`Emitted`] at some moment.
#[derive(Clone, Copy)]
pub struct Mark {
    full: usize,
    encoded: usize,
    topics: usize,
    extent: Option<Extent>,
    last: Position,
}

impl Emitted {
    pub fn push(&mut self, revision: u64, service: &str, topic: &str, event: &impl Serialize) {
        let position = match self.last {
            (last, number) if last == revision => (revision, number + 1),
            _ => (revision, 0),
        };
        // Together, these form a `Stored`: bytes have the same encoding as text.
        codec::push_item(&(position, service, topic), &mut self.encoded);
        codec::push_sized(&mut self.encoded, |out| push_json(event, out));
        self.last = position;
        self.topics.push((position, TopicHash::of(service, topic)));
        let extent =
            self.extent.get_or_insert(Extent { first: position, last: position, events: 0, bytes: 0 });
        extent.last = position;
        extent.events += 1;
        extent.bytes = self.encoded.len();
        if extent.bytes >= BLOCK_BYTES {
            self.full.push((*extent, std::mem::take(&mut self.encoded)));
            self.extent = None;
        }
    }

    /// Remembers the current end, for [`Self::rewind`].
    pub fn mark(&self) -> Mark {
        let (full, encoded, topics) = (self.full.len(), self.encoded.len(), self.topics.len());
        Mark { full, encoded, topics, extent: self.extent, last: self.last }
    }

    /// Removes the events after `mark`. There must have been no [`Self::finish`] since.
    pub fn rewind(&mut self, mark: Mark) {
        if let Some((_, encoded)) = self.full.drain(mark.full..).next() {
            self.encoded = encoded;
        }
        self.encoded.truncate(mark.encoded);
        self.topics.truncate(mark.topics);
        (self.extent, self.last) = (mark.extent, mark.last);
    }

    /// Whether a block is complete, so that it should be written before the end of the log entry.
    pub fn is_much(&self) -> bool {
        !self.full.is_empty()
    }

    /// The positions and topics of the events since the last [`Self::finish`], in order.
    pub fn topics(&self) -> &[(Position, TopicHash)] {
        &self.topics
    }

    /// Passes all events to `store`, as encoded [`Block`]s, and removes them.
    pub fn finish(&mut self, mut store: impl FnMut(Extent, Raw<'_>)) {
        self.topics.clear();
        for (extent, encoded) in self.full.drain(..) {
            store(extent, Raw(&encoded));
        }
        if let Some(extent) = self.extent.take() {
            store(extent, Raw(&self.encoded));
            self.encoded.clear();
        }
    }
}

/// Appends the event as JSON, or an object that explains why it is missing.
fn push_json(event: &impl Serialize, out: &mut Vec<u8>) {
    let start = out.len();
    let is_json = serde_json::to_writer(&mut *out, event).is_ok();
    let length = out.len() - start;
    if !is_json {
        out.truncate(start);
        out.extend_from_slice(b"{\"event_not_json\":true}");
    } else if length > MAX_EVENT_BYTES {
        out.truncate(start);
        out.extend_from_slice(format!("{{\"event_too_large\":{length}}}").as_bytes());
    }
}

/// The positions of a block's first and last event, their number, and the size of the block.
#[derive(Debug, Clone, Copy)]
pub struct Extent {
    pub first: Position,
    pub last: Position,
    pub events: usize,
    pub bytes: usize,
}

/// Several events, in order, which are stored in one row.
pub struct Block {
    pub events: Vec<(Position, Event)>,
    pub bytes: usize,
}

impl<'de> Deserialize<'de> for Block {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let encoded = bytes::Bytes::deserialize(deserializer)?;
        let events = stored(&encoded).map(|item| {
            let (position, service, topic, data) = item.map_err(D::Error::custom)?;
            let event = Event { service: service.to_owned(), topic: topic.to_owned(), data: data.to_owned() };
            Ok((position, event))
        });
        Ok(Self { events: events.collect::<Result<_, _>>()?, bytes: encoded.len() })
    }
}

impl Block {
    /// The extent of the block; `None` if it has no events, which never happens in stored blocks.
    pub fn extent(&self) -> Option<Extent> {
        let ((first, _), (last, _)) = (self.events.first()?, self.events.last()?);
        Some(Extent { first: *first, last: *last, events: self.events.len(), bytes: self.bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Context, Moment};

    #[test]
    fn the_encoding_of_a_block_is_pinned() {
        let mut emitted = Emitted::default();
        emitted.push(7, "a", "t", &1);
        emitted.push(7, "b", "u", &"x");
        emitted.push(8, "a", "t", &2);
        let mut encoded = Vec::new();
        emitted.finish(|extent, block| {
            assert_eq!((extent.first, extent.last, extent.events), ((7, 0), (8, 0), 3));
            encoded = codec::encode(&block);
        });
        let wanted = [
            &[1, 26][..],
            b"\x07\x00\x01a\x01t\x011",
            b"\x07\x01\x01b\x01u\x03\"x\"",
            b"\x08\x00\x01a\x01t\x012",
        ];
        assert_eq!(encoded, wanted.concat(), "the format has changed, so old blocks cannot be read");
        let block: Block = codec::decode(&encoded).unwrap();
        let positions: Vec<Position> = block.events.iter().map(|(position, _)| *position).collect();
        assert_eq!(positions, [(7, 0), (7, 1), (8, 0)]);
        assert_eq!(block.events[1].1.data, "\"x\"");
        emitted.finish(|_, _| panic!("no event was emitted since"));
    }

    #[test]
    fn control_characters_in_a_topic_become_spaces() {
        let mut emitted = Emitted::default();
        Context::new("a", Moment { revision: 7, ..Default::default() }, 0, &mut emitted)
            .emit("one\r\ntwo", &1);
        emitted.finish(|_, block| {
            let block: Block = codec::decode(&codec::encode(&block)).unwrap();
            assert_eq!(block.events[0].1.topic, "one  two");
        });
    }

    #[test]
    fn a_damaged_block_is_refused() {
        assert!(codec::decode::<Block>(&[1, 2, 7, 0]).is_err());
    }
}
