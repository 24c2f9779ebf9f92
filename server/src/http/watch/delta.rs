//! Computes which keys a client lacks, and reads them in parts. The stream and the long poll both use it.
//!
//! The server pins no view of the state. Instead, each part has current values, and a key that changes after
//! it was sent is sent again. For example, a client lists `a` to `z`, and a transaction moves 5 from `a` to `z`
//! after the first part. The events name both keys. The second part then has the new `a`, and the rest of the list.
//!
//! Invariant: a key with the client's prefix is current at the client, or it is in `changed`, or the listing has
//! not reached it, or it has an event after `after`. So if none of these is left, the client has one state.

use std::collections::{BTreeSet, VecDeque};

use quorate_machine::{EventFilter, Position, Reader};
use quorate_service::tables::Damage;
use quorate_service::{Service as _, View};
use quorate_services::Listing;
use quorate_services::counter::Counter;
use quorate_services::kv::{self, Row};
use quorate_services::register::Register;

use super::PAGE;

/// The services whose events are changes of keys.
pub(super) const SERVICES: [&str; 2] = [Counter::NAME, Register::NAME];

/// Limits one part. The last key may exceed `bytes`.
#[derive(Debug, Clone, Copy)]
pub(super) struct PartLimit {
    pub(super) bytes: usize,
    /// Maximum number of changed keys.
    pub(super) changed: usize,
    /// Maximum number of listed keys, up to 1,000.
    pub(super) listed: u32,
}

/// How far a listing of all keys has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Listed {
    /// The client has no key yet, or must forget all that it has.
    Nothing,
    /// It has the keys up to this name.
    Through(String),
    All,
}

/// The difference between the keys of one client and those of the server.
#[derive(Debug)]
pub(super) struct KeyDelta {
    /// The events up to here are noted.
    after: Position,
    /// The keys that have changed since they were sent, each with the position before its first event.
    changed: VecDeque<(String, Position)>,
    names: BTreeSet<String>,
    listed: Listed,
}

/// The next part. It counts as sent only after [`KeyDelta::advance`].
pub(super) struct Part {
    keys: Vec<Row>,
    /// How many of the changed keys it has.
    changed: usize,
    listed: Listed,
}

impl KeyDelta {
    pub(super) fn new(after: Position, listed: Listed) -> Self {
        Self { after, changed: VecDeque::new(), names: BTreeSet::new(), listed }
    }

    pub(super) fn after(&self) -> Position {
        self.after
    }

    pub(super) fn listed(&self) -> &Listed {
        &self.listed
    }

    /// The position from which a new delta, with the same [listing](Self::listed), misses nothing.
    pub(super) fn resume_after(&self) -> Position {
        self.changed.front().map_or(self.after, |(_, before)| *before)
    }

    /// Whether there are keys to send, even without further events.
    pub(super) fn has_keys(&self) -> bool {
        self.listed != Listed::All || !self.changed.is_empty()
    }

    /// Whether to send keys before noting further events. This bounds the memory.
    pub(super) fn is_full(&self, limit: PartLimit) -> bool {
        self.changed.len() >= limit.changed
    }

    fn wants(&self, service: &str, topic: &str) -> bool {
        let was_sent = match &self.listed {
            Listed::Nothing => false,
            Listed::Through(last) => topic <= last.as_str(),
            Listed::All => true,
        };
        was_sent && SERVICES.contains(&service) && !self.names.contains(topic)
    }

    /// Notes events, which must be all that the client's filter accepts up to `through`.
    pub(super) fn note<'a>(
        &mut self,
        events: impl IntoIterator<Item = (Position, &'a str, &'a str)>,
        through: Position,
    ) {
        for (position, service, topic) in events {
            if self.wants(service, topic) {
                self.names.insert(topic.to_owned());
                self.changed.push_back((topic.to_owned(), self.after));
            }
            self.after = position;
        }
        self.after = through;
    }

    /// Notes a page of the table of events. If they are no longer kept, it begins to list all keys.
    pub(super) fn note_table(&mut self, machine: &Reader<'_>, filter: &EventFilter) -> Result<(), Damage> {
        let now = (machine.revision(), u32::MAX);
        if self.listed == Listed::Nothing || !machine.may_have_events(self.after, filter) {
            self.after = now;
            return Ok(());
        }
        let wanted =
            |service: &str, topic: &str| filter.accepts(service, topic) && self.wants(service, topic);
        match machine.events_by_topic(self.after, PAGE, wanted)? {
            Ok((events, next)) => {
                let through = if events.len() < PAGE { now } else { next };
                self.note(events.iter().map(|(at, event)| (*at, &*event.service, &*event.topic)), through);
            }
            Err(_) => *self = Self::new(now, Listed::Nothing),
        }
        Ok(())
    }

    /// Reads changed keys, and then listed ones. With topics, a listing has just those, even if they are absent.
    pub(super) fn read(&self, view: &View<'_>, filter: &EventFilter, limit: PartLimit) -> Part {
        let get = |key: &String| kv::get(view, key.clone()).row;
        let mut bytes = 0;
        let mut fits = |row: &Row| {
            let has_room = bytes < limit.bytes;
            bytes += row.key.len() + row.bytes().map_or(0, <[u8]>::len);
            has_room
        };
        let mut keys = Vec::from_iter(self.changed.iter().map(|(key, _)| get(key)).take_while(&mut fits));
        let changed = keys.len();
        let after = match &self.listed {
            Listed::Nothing => None,
            Listed::Through(last) => Some(last.clone()),
            Listed::All => return Part { keys, changed, listed: Listed::All },
        };
        let (rows, next) = if filter.topics.is_empty() {
            let listing = Listing { prefix: filter.prefix.clone(), after, limit: limit.listed };
            kv::list(view, &listing).map_or_else(|_| (Vec::new(), None), |page| (page.keys, page.next))
        } else {
            let topics = BTreeSet::from_iter(filter.topics.iter().filter(|key| Some(*key) > after.as_ref()));
            (topics.into_iter().map(get).collect(), None)
        };
        let count = rows.len();
        keys.extend(rows.into_iter().take_while(&mut fits));
        let listed = match keys[changed..].last() {
            _ if keys.len() == changed + count => next.map_or(Listed::All, Listed::Through),
            Some(last) => Listed::Through(last.key.clone()),
            None => self.listed.clone(),
        };
        Part { keys, changed, listed }
    }

    /// Counts a part as sent, and returns its keys.
    pub(super) fn advance(&mut self, part: Part) -> Vec<Row> {
        for (key, _) in self.changed.drain(..part.changed) {
            self.names.remove(&key);
        }
        self.listed = part.listed;
        part.keys
    }

    /// Whether the client has the state at `revision`.
    pub(super) fn is_empty_at(&self, revision: u64) -> bool {
        !self.has_keys() && self.after >= (revision, u32::MAX)
    }
}
