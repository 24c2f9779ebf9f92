//! Computes which keys a client lacks, and reads them in parts. The stream and the long poll both use it.
//!
//! The server pins no view of the state. Instead, each part has current values, and a key that changes after
//! it was sent is sent again. For example, a client lists `a` to `z`, and a transaction moves 5 from `a` to `z`
//! after the first part. The events name both keys. The second part then has the new `a`, and the rest of the list.
//!
//! Invariant: a key with the client's prefix is current at the client, or it is in `changed`, or the listing has
//! not reached it, or it has an event after `after`, or it has expired without an event. The last part has the
//! keys of that last kind. So the client then has one state.

use std::collections::BTreeSet;

use quorate_machine::{EventFilter, Position, Reader};
use quorate_service::tables::Damage;
use quorate_service::{Event, Service as _, View};
use quorate_services::Listing;
use quorate_services::counter::Counter;
use quorate_services::kv::{self, Row};
use quorate_services::register::Register;

use super::PAGE;

/// The services whose events are changes of keys.
pub(super) const SERVICES: [&str; 2] = [Counter::NAME, Register::NAME];

/// Limits one part. Its changed keys and its listed ones can each have `bytes`, and one more key.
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
    /// The keys that have changed since they were sent.
    changed: BTreeSet<String>,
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
        Self { after, changed: BTreeSet::new(), listed }
    }

    pub(super) fn after(&self) -> Position {
        self.after
    }

    pub(super) fn listed(&self) -> &Listed {
        &self.listed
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
        was_sent && SERVICES.contains(&service) && !self.changed.contains(topic)
    }

    /// Notes events, which must be all that the client's filter accepts up to `through`.
    pub(super) fn note<'a>(&mut self, events: impl IntoIterator<Item = &'a Event>, through: Position) {
        for Event { service, topic, .. } in events {
            if self.wants(service, topic) {
                self.changed.insert(topic.to_string());
            }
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
                self.note(events.iter().map(|(_, event)| event), through);
            }
            Err(_) => self.list_anew(now),
        }
        Ok(())
    }

    /// Begins to list all keys if too many have expired to name them. Call it before the first part of a state.
    pub(super) fn note_mass_expiry(&mut self, view: &View<'_>, filter: &EventFilter) {
        if filter.topics.is_empty() && kv::expired(view, &filter.prefix).is_none() {
            self.list_anew(self.after);
        }
    }

    /// Forgets what the client has.
    pub(super) fn list_anew(&mut self, now: Position) {
        *self = Self::new(now, Listed::Nothing);
    }

    /// Whether the part has all keys that are known to have changed.
    pub(super) fn fits_into(&self, part: &Part) -> bool {
        part.changed == self.changed.len()
    }

    /// Reads the next part. `None` if it is the last of several, and too many keys have expired to name them. Their
    /// events will name them, so read again later.
    pub(super) fn read(&self, view: &View<'_>, filter: &EventFilter, limit: PartLimit) -> Option<Part> {
        let mut part = self.read_changed_and_listed(view, filter, limit);
        if self.listed != Listed::Nothing && part.listed == Listed::All && self.fits_into(&part) {
            let expired = expired(view, filter)?;
            let sent = BTreeSet::from_iter(part.keys.iter().map(|row| &row.key));
            let unsent = Vec::from_iter(expired.into_iter().filter(|row| !sent.contains(&row.key)));
            part.keys.extend(unsent);
        }
        Some(part)
    }

    /// With topics, a listing has just those, even if they are absent.
    fn read_changed_and_listed(&self, view: &View<'_>, filter: &EventFilter, limit: PartLimit) -> Part {
        let get = |key: &String| kv::get(view, key.clone()).row;
        let mut keys = take_bytes(self.changed.iter().map(get), limit.bytes);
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
        let rows = take_bytes(rows, limit.bytes);
        let next = if rows.len() < count { rows.last().map(|last| last.key.clone()) } else { next };
        let listed = next.map_or(Listed::All, Listed::Through);
        keys.extend(rows);
        Part { keys, changed, listed }
    }

    /// Counts a part as sent, and returns its keys.
    pub(super) fn advance(&mut self, part: Part) -> Vec<Row> {
        for _ in 0..part.changed {
            self.changed.pop_first();
        }
        self.listed = part.listed;
        part.keys
    }

    /// Whether the client has the state at `revision`.
    pub(super) fn is_empty_at(&self, revision: u64) -> bool {
        !self.has_keys() && self.after >= (revision, u32::MAX)
    }
}

fn take_bytes(rows: impl IntoIterator<Item = Row>, most: usize) -> Vec<Row> {
    let mut bytes = 0;
    let fits = |row: &Row| {
        let has_room = bytes < most;
        let value = row.bytes().unwrap_or_default();
        // JSON needs up to six bytes for a control character.
        bytes += row.key.len() + value.len() + 5 * value.iter().filter(|byte| **byte < b' ').count();
        has_room
    };
    rows.into_iter().take_while(fits).collect()
}

/// The keys that have expired without an event. `None` if there are too many to tell.
fn expired(view: &View<'_>, filter: &EventFilter) -> Option<Vec<Row>> {
    if filter.topics.is_empty() {
        return kv::expired(view, &filter.prefix);
    }
    let may_have_expired =
        |key: &&String| kv::expired(view, key).is_none_or(|rows| rows.iter().any(|row| row.key == **key));
    let rows = filter.topics.iter().filter(may_have_expired).map(|key| kv::get(view, key.clone()).row);
    Some(rows.filter(|row| row.value.is_none()).collect())
}
