//! A watch of the service `kv`. It sends the current values of the keys that have changed, not their events.
//!
//! The parts of a [`KeyDelta`] form *groups*. After the last part of a group, the client has one state.
//!
//! A group after the revision R has the positions `R+1.N`, and its last part has the revision that it reaches. So
//! clients can drop repeats as in any other watch, and a position within a group resumes after R.

use quorate_machine::{EventFilter, Position, Reader};
use quorate_service::Service as _;
use quorate_service::tables::Damage;
use quorate_services::kv::{Changes, Kv, Row};

use super::PAGE;
use super::delta::{KeyDelta, Listed, PartLimit};
use super::hub::{Next, Subscription};

/// The state of a watch between two parts.
#[derive(Debug)]
pub(super) struct KeyWatch {
    /// The client has the state at this revision.
    complete: u64,
    /// The number in the position of the next part that is not the last.
    number: u32,
    /// The next part, without its keys.
    next: Changes,
    delta: KeyDelta,
}

fn limit(bytes: usize) -> PartLimit {
    PartLimit { bytes, changed: PAGE, listed: PAGE as u32 }
}

impl KeyWatch {
    pub(super) fn resume((revision, number): Position) -> Self {
        let (complete, number) = match number.checked_add(1) {
            Some(next) => (revision.saturating_sub(1), next),
            None => (revision, 0),
        };
        let listed = if complete == 0 { Listed::Nothing } else { Listed::All };
        Self {
            complete,
            number,
            next: Changes::default(),
            delta: KeyDelta::new((complete, u32::MAX), listed),
        }
    }

    /// The position up to which it has noted the events.
    pub(super) fn after(&self) -> Position {
        self.delta.after()
    }

    /// Whether the client has only some parts of a group.
    pub(super) fn is_within_group(&self) -> bool {
        self.next.more
    }

    /// Notes the hub's events. That spares a search of the table, which also has the events of all other keys.
    /// Returns false if there is certainly nothing to [read](Self::read).
    pub(super) fn note_hub(&mut self, subscription: &Subscription, most_bytes: usize) -> bool {
        if self.delta.is_full(limit(most_bytes)) {
            return true;
        }
        let Next::Events(events, next) = subscription.next(self.after(), most_bytes) else { return true };
        self.delta.note(events.iter().map(|published| &published.event), next);
        !events.is_empty() || self.delta.has_keys() || self.is_within_group()
    }

    /// Reads the next part and its position. `None` if no key has changed, if this server is behind the client, or
    /// if the end of a group must wait for the removal of expired keys.
    pub(super) fn read(
        &mut self,
        machine: &Reader<'_>,
        filter: &EventFilter,
        most_bytes: usize,
    ) -> Result<Option<(Position, Changes)>, Damage> {
        let now = (machine.revision(), u32::MAX);
        if self.after() > now {
            return Ok(None);
        }
        if !self.delta.is_full(limit(most_bytes)) {
            self.delta.note_table(machine, filter)?;
        }
        if !self.is_within_group() {
            if self.delta.is_empty_at(now.0) {
                return Ok(None);
            }
            machine.view(Kv::NAME, |view| self.delta.note_mass_expiry(view, filter))?;
        }
        if *self.delta.listed() == Listed::Nothing {
            self.next = Changes::default();
            self.next.all = true;
        }
        let part = machine.view(Kv::NAME, |view| self.delta.read(view, filter, limit(most_bytes)))?;
        let Some(part) = part else { return Ok(None) };
        let keys = self.delta.advance(part);
        let more = !self.delta.is_empty_at(now.0);
        let mut part = self.next.clone();
        part.keys = keys.into_iter().map(Row::without_details).collect();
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

    /// Notes that no key has changed up to its position, so that the next positions follow a sign of life.
    pub(super) fn note_idle(&mut self) {
        let (revision, _) = self.after();
        if revision > self.complete && !self.is_within_group() {
            self.complete = revision;
            self.number = 0;
        }
    }
}
