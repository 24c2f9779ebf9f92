//! A watch of the service `kv`. It sends the current values of the keys that have changed, not their events.
//!
//! Invariant: after the last part of a group, the client has the state at one revision. The last part is read
//! together with all events up to its revision, so a key that has changed since an earlier part is in a later one.
//!
//! A group after the revision R has the positions `R+1.N`, and its last part has the revision that it reaches. So
//! clients can drop repeats as in any other watch, and a position within a group resumes after R.

use std::collections::BTreeSet;

use quorate_machine::{EventFilter, Position, Reader};
use quorate_service::tables::Damage;
use quorate_service::{Service as _, View};
use quorate_services::Listing;
use quorate_services::counter::Counter;
use quorate_services::kv::{self, Changes, Kv, Row};
use quorate_services::register::Register;

use super::PAGE;

/// The services whose events are changes of keys.
pub(super) const SERVICES: [&str; 2] = [Counter::NAME, Register::NAME];

/// The state of a watch between two parts.
#[derive(Debug)]
pub(super) struct KeyWatch {
    /// The client has the state at this revision.
    complete: u64,
    /// The number in the position of the next part that is not the last.
    number: u32,
    /// The next part, without its keys.
    next: Changes,
    /// The keys that have changed, and were not sent since.
    changed: BTreeSet<String>,
    /// The next page, while all keys are sent.
    listing: Option<Listing>,
}

impl KeyWatch {
    /// Also returns the position after which it needs the events.
    pub(super) fn after((revision, number): Position) -> (Self, Position) {
        let (complete, number) = match number.checked_add(1) {
            Some(next) => (revision.saturating_sub(1), next),
            None => (revision, 0),
        };
        let watch =
            Self { complete, number, next: Changes::default(), changed: BTreeSet::new(), listing: None };
        (watch, (complete, u32::MAX))
    }

    /// Whether the client has no keys yet.
    pub(super) fn is_new(&self) -> bool {
        self.complete == 0
    }

    /// Whether it has something to send, even without further events.
    pub(super) fn is_behind(&self) -> bool {
        self.is_new() || self.next.more || !self.changed.is_empty()
    }

    pub(super) fn note(&mut self, service: &str, topic: &str) {
        if SERVICES.contains(&service) && !self.changed.contains(topic) {
            self.changed.insert(topic.to_owned());
        }
    }

    /// Whether it should first send the keys that it knows to have changed. This bounds its memory.
    pub(super) fn is_full(&self) -> bool {
        self.changed.len() >= PAGE
    }

    /// Reads the next part and its position, and moves `after` past the events that it has noted. `None` if no key
    /// has changed, or this server is behind `after`.
    pub(super) fn read(
        &mut self,
        machine: &Reader<'_>,
        filter: &EventFilter,
        after: &mut Position,
        most_bytes: usize,
    ) -> Result<Option<(Position, Changes)>, Damage> {
        let now = (machine.revision(), u32::MAX);
        if *after > now {
            return Ok(None);
        }
        let must_list = self.is_new() && !self.next.all;
        if must_list || !self.note_events(machine, filter, after)? {
            self.begin_anew(filter);
            *after = now;
        }
        let keys = machine.view(Kv::NAME, |view| self.take_keys(view, most_bytes))?;
        let more = *after < now || self.listing.is_some() || !self.changed.is_empty();
        if keys.is_empty() && !more && !self.next.more && !self.next.all {
            return Ok(None);
        }
        let mut part = self.next.clone();
        part.keys = keys;
        part.more = more;
        if more {
            self.next.part += 1;
            self.next.more = true;
            self.number += 1;
            return Ok(Some(((self.complete + 1, self.number - 1), part)));
        }
        self.next = Changes::default();
        self.number = 0;
        self.complete = now.0;
        Ok(Some((now, part)))
    }

    /// Notes that no key has changed up to this revision, so that the next positions follow a sign of life.
    pub(super) fn reach(&mut self, revision: u64) {
        if revision > self.complete {
            self.complete = revision;
            self.number = 0;
        }
    }

    /// Returns false if the events are no longer kept.
    fn note_events(
        &mut self,
        machine: &Reader<'_>,
        filter: &EventFilter,
        after: &mut Position,
    ) -> Result<bool, Damage> {
        let now = (machine.revision(), u32::MAX);
        if self.is_full() {
            return Ok(true);
        }
        if !machine.may_have_events(*after, filter) {
            *after = now;
            return Ok(true);
        }
        let wanted =
            |service: &str, topic: &str| SERVICES.contains(&service) && filter.accepts(service, topic);
        let Ok((events, next)) = machine.events_by_topic(*after, PAGE, wanted)? else { return Ok(false) };
        *after = if events.len() < PAGE { now } else { next };
        self.changed.extend(events.into_iter().map(|(_, event)| event.topic.to_string()));
        Ok(true)
    }

    /// Begins a group with all keys.
    fn begin_anew(&mut self, filter: &EventFilter) {
        self.next = Changes::default();
        self.next.all = true;
        self.changed = filter.topics.iter().cloned().collect();
        let listing = Listing { prefix: filter.prefix.clone(), after: None, limit: PAGE as u32 };
        self.listing = filter.topics.is_empty().then_some(listing);
    }

    fn take_keys(&mut self, view: &View<'_>, most_bytes: usize) -> Vec<Row> {
        let mut bytes = 0;
        let mut fits = |row: &Row| {
            let has_room = bytes < most_bytes;
            bytes += row.key.len() + row.bytes().map_or(0, <[u8]>::len);
            has_room
        };
        let mut keys = Vec::new();
        if let Some(listing) = self.listing.take()
            && let Ok(page) = kv::list(view, &listing)
        {
            let count = page.keys.len();
            keys.extend(page.keys.into_iter().take_while(&mut fits));
            let after = if keys.len() < count { keys.last().map(|last| last.key.clone()) } else { page.next };
            self.listing = after.map(|after| Listing { after: Some(after), ..listing });
        }
        while let Some(row) = self.changed.first().map(|key| kv::get(view, key.clone()).row).filter(&mut fits)
        {
            self.changed.pop_first();
            keys.push(row);
        }
        keys.into_iter().map(Row::without_details).collect()
    }
}
