//! This server's list of events. Recording takes a lock and changes memory; it waits for no disk and
//! no peer.

use std::sync::Arc;
use std::time::Duration;

use quorate_machine::Checkpoint;
use quorate_machine::backups::Schedule;
use quorate_machine::{BACKUP_SCHEDULE, secrets, span};
use quorate_service::Millis;
use quorate_storage::raft_types::NodeId;
use tokio::sync::watch;

use super::list::{CAUSE_BYTES, List};
use crate::clock::Clock;
use crate::message::events::{Cursor, Event, EventId, EventPage, Phase};
use crate::node::shared::core::Core;

/// How long a server keeps a peer's request while it has no new event.
pub(super) const HOLD: Duration = Duration::from_millis(400);
/// Maximum number of events in a reply to a peer. A long reply would be late on a slow link.
const PAGE: usize = 64;
/// The kind of the event with which a server announces its own end.
pub(super) const STOPPED: &str = "stopped";

/// The part that has the events.
pub(crate) struct Journal {
    pub(super) core: Arc<Core>,
    clock: Arc<dyn Clock>,
    pub(super) list: watch::Sender<List>,
    /// The episode that began with the start of this process.
    run: u64,
}

/// The subject of the events that say whether a node is up.
pub(super) fn node_subject(id: NodeId) -> String {
    format!("node{id}")
}

impl Journal {
    /// Begins with the events of earlier runs.
    pub(crate) fn new(core: Arc<Core>, clock: Arc<dyn Clock>, earlier: Vec<Event>) -> Self {
        let mut list = List::default();
        list.merge(earlier);
        // The other servers may have counted episodes that this list lacks. The time is above those.
        let run = list.episode(&node_subject(core.id)).saturating_add(1).max(clock.wall());
        Self { core, clock, list: watch::Sender::new(list), run }
    }

    pub(crate) fn now(&self) -> Millis {
        self.clock.wall()
    }

    /// Records something that this server has done, or that has happened to it.
    pub(crate) fn record_own(&self, id: EventId, kind: &str, cause: &str) {
        self.record(id, kind, &self.core.info.name, cause);
    }

    pub(super) fn record(&self, id: EventId, kind: &str, server: &str, cause: &str) {
        self.record_at(self.now(), id, kind, server, cause);
    }

    /// Records an event, unless another server has already.
    pub(super) fn record_at(&self, time: Millis, id: EventId, kind: &str, server: &str, cause: &str) {
        if !self.has(&id) {
            let kind = kind.to_owned();
            let server = server.to_owned();
            self.merge(vec![Event { time, id, kind, server, cause: one_line(cause) }]);
        }
    }

    pub(super) fn merge(&self, events: Vec<Event>) {
        self.list.send_if_modified(|list| list.merge(events));
    }

    pub(super) fn has(&self, id: &EventId) -> bool {
        self.list.borrow().get(id).is_some()
    }

    /// Returns whether the node `id` has announced the end of `episode` itself.
    pub(super) fn has_stopped(&self, id: NodeId, episode: u64) -> bool {
        let end = EventId::new(node_subject(id), episode, Phase::End);
        self.list.borrow().get(&end).is_some_and(|event| event.kind == STOPPED)
    }

    /// Returns the latest episode of `subject`; 0 if there is none.
    pub(super) fn episode(&self, subject: &str) -> u64 {
        self.list.borrow().episode(subject)
    }

    /// Records the start of this process. Peers must not get an answer before that.
    pub(crate) fn record_start(&self) {
        let subject = node_subject(self.core.id);
        let (kind, cause) = match self.episode(&subject) {
            0 => ("started", "it has no record of an earlier run"),
            last if self.has_stopped(self.core.id, last) => ("relaunched", "it runs again after a stop"),
            _ => ("relaunched", "it runs again after a crash or a kill"),
        };
        self.record_own(EventId::new(subject, self.run, Phase::Begin), kind, cause);
    }

    /// Records that this process ends. The event has the id that the others would give to its death.
    pub(crate) fn record_stop(&self, cause: &str) {
        let subject = node_subject(self.core.id);
        let episode = self.episode(&subject);
        self.record_own(EventId::new(subject, episode, Phase::End), STOPPED, cause);
    }

    /// Records that the command at `revision` has changed a setting.
    pub(crate) fn record_setting(&self, revision: u64, name: &str, value: &str) {
        let value = match value.parse() {
            // The destination is left out.
            Ok(Schedule { every, keep, .. }) if name == BACKUP_SCHEDULE => {
                format!("every {} keep {keep}", span::show(every))
            }
            _ => value.to_owned(),
        };
        let id = EventId::new("settings", revision, Phase::Begin);
        self.record_own(id, "setting_changed", &format!("{name} was set to {value}"));
    }

    /// Records that this server has installed the snapshot of `revision`.
    pub(crate) fn record_install(&self, revision: u64, checkpoints: &[Checkpoint]) {
        let last = checkpoints.iter().rfind(|checkpoint| checkpoint.revision <= revision);
        let parts = last.map_or_else(String::new, |last| match revision - last.revision {
            0 => format!(": checkpoint {}", last.number),
            1 => format!(": checkpoint {} and 1 delta", last.number),
            deltas => format!(": checkpoint {} and {deltas} deltas", last.number),
        });
        let id = EventId::new(format!("snapshot{}", self.core.id), revision, Phase::Begin);
        self.record_own(
            id,
            "rebuilt",
            &format!("it has installed the snapshot of revision {revision}{parts}"),
        );
    }

    /// Returns the first `limit` events after `cursor`. Another process's cursor counts as none.
    pub(crate) fn page(&self, cursor: Option<Cursor>, limit: usize) -> EventPage {
        let (events, position) = self.list.borrow().after(self.position(cursor), limit);
        EventPage { events, cursor: Cursor { node: self.core.id, run: self.run, position } }
    }

    /// Answers a peer as soon as there are events after its cursor, and at the latest after [`HOLD`].
    pub(crate) async fn page_for_peer(&self, cursor: Option<Cursor>) -> EventPage {
        let mut list = self.list.subscribe();
        let position = self.position(cursor);
        tokio::select! {
            biased;
            _ = list.wait_for(|list| list.position() > position) => {}
            () = self.core.pace(HOLD) => {}
        }
        self.page(cursor, PAGE)
    }

    fn position(&self, cursor: Option<Cursor>) -> u64 {
        let own = cursor.filter(|cursor| (cursor.node, cursor.run) == (self.core.id, self.run));
        own.map_or(0, |cursor| cursor.position)
    }
}

/// Makes a cause fit into the list, and removes tokens from it.
fn one_line(cause: &str) -> String {
    const MORE: char = '…';
    let mut line = String::new();
    for character in secrets::redact(cause).chars() {
        if line.len() + character.len_utf8() + MORE.len_utf8() > CAUSE_BYTES {
            line.push(MORE);
            break;
        }
        line.push(if character.is_control() { ' ' } else { character });
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_becomes_one_short_line() {
        assert_eq!(one_line("a\nb"), "a b");
        let long = one_line(&"ä".repeat(CAUSE_BYTES));
        assert!(long.len() <= CAUSE_BYTES && long.ends_with("ä…"), "{long}");
    }
}
