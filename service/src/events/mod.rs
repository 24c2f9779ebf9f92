//! Events that services publish, and their encoding.
//!
//! The content of an event is JSON, or it is *packed*: MessagePack, which takes less than a third of
//! the time to write. A packed event has the names of its fields, so a reader converts it to JSON
//! without its type or its service.

use serde::Serialize;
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

/// The byte before the MessagePack of a packed event. UTF-8 never contains it, so no JSON does.
const PACKED: u8 = 0xc1;
/// Maximum size of a packed event, in bytes. Its JSON is at most six times as long, as `\u0000` is.
const MAX_PACKED_BYTES: usize = MAX_EVENT_BYTES / 6;

/// An event in a block. A block is a list of events, which are stored in one row.
#[derive(Debug, Clone, Copy)]
pub struct Stored<'a> {
    pub position: Position,
    pub service: &'a str,
    pub topic: &'a str,
    data: &'a [u8],
}

impl Stored<'_> {
    /// Copies the event, with its content as JSON.
    pub fn render(&self) -> Result<Event, CodecError> {
        let json = match self.data {
            [PACKED, packed @ ..] => unpack(packed).map_err(|e| CodecError::Malformed(e.to_string()))?,
            json => json.to_vec(),
        };
        let data = String::from_utf8(json).map_err(|e| CodecError::Malformed(e.to_string()))?;
        Ok(Event { service: self.service.to_owned(), topic: self.topic.to_owned(), data })
    }
}

/// Converts MessagePack to JSON.
fn unpack(packed: &[u8]) -> serde_json::Result<Vec<u8>> {
    let mut json = serde_json::Serializer::new(Vec::with_capacity(2 * packed.len()));
    serde_transcode::transcode(&mut rmp_serde::Deserializer::from_read_ref(packed), &mut json)?;
    Ok(json.into_inner())
}

/// Iterates over the events of a block, without copying them.
pub fn stored(block: &[u8]) -> impl Iterator<Item = Result<Stored<'_>, CodecError>> {
    codec::items(block)
        .map(|item| item.map(|(position, service, topic, data)| Stored { position, service, topic, data }))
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
    #[inline]
    pub fn of(service: &str, topic: &str) -> Self {
        let service = xxh3_64(service.as_bytes());
        Self { service, topic: xxh3_64_with_seed(topic.as_bytes(), service) }
    }
}

/// Collects events in blocks, until they are written to rows. A row with thousands of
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
    /// Adds an event as JSON.
    pub fn push(&mut self, revision: u64, service: &str, topic: &str, event: &impl Serialize) {
        self.push_with(revision, service, topic, |out| push_json(event, out));
    }

    /// Adds an event in packed form, unless its JSON could be too large.
    pub(crate) fn push_packed(&mut self, revision: u64, service: &str, topic: &str, event: &impl Serialize) {
        self.push_with(revision, service, topic, |out| {
            let start = out.len();
            out.push(PACKED);
            if rmp_serde::encode::write_named(out, event).is_err() || out.len() - start > MAX_PACKED_BYTES {
                out.truncate(start);
                push_json(event, out);
            }
        });
    }

    fn push_with(&mut self, revision: u64, service: &str, topic: &str, data: impl FnOnce(&mut Vec<u8>)) {
        let position = match self.last {
            (last, number) if last == revision => (revision, number + 1),
            _ => (revision, 0),
        };
        codec::push_number(revision, &mut self.encoded);
        codec::push_number(position.1.into(), &mut self.encoded);
        codec::push_bytes(service.as_bytes(), &mut self.encoded);
        codec::push_bytes(topic.as_bytes(), &mut self.encoded);
        codec::push_sized(&mut self.encoded, data);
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

    /// The size of the events since the last [`Self::finish`], in bytes.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.full.iter().map(|(extent, _)| extent.bytes).sum::<usize>() + self.encoded.len()
    }

    /// The number of complete blocks since the last [`Self::finish`].
    pub(crate) fn blocks(&self) -> usize {
        self.full.len()
    }

    /// Whether a block is complete, so that it should be written before the end of the log entry.
    pub fn is_much(&self) -> bool {
        !self.full.is_empty()
    }

    /// The positions and topics of the events since the last [`Self::finish`], in order.
    pub fn topics(&self) -> &[(Position, TopicHash)] {
        &self.topics
    }

    /// Passes all events to `store`, in blocks, and removes them.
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

#[cfg(test)]
mod tests;
