//! Fetches the events of all other members, and records who stops answering and who is back.
//!
//! One request to each member is always waiting there. So a new event spreads within a round trip,
//! and the end of a process shows at once as a broken connection.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quorate_service::Millis;
use quorate_storage::raft_types::NodeId;
use tokio::time::Instant;

use super::journal::{HOLD, Journal, node_subject};
use crate::error::Code;
use crate::message::events::{Cursor, EventId, EventPage, Phase};
use crate::message::{Reply, Request};
use crate::node::shared::core::POLL;
use crate::node::shared::lanes::Lanes;
use crate::transport::lane::{CallError, Lane};

/// A member that has never answered this process may still be starting. It gets this many times
/// [`Timing::recent`](crate::node::Timing::recent).
pub(super) const START_PATIENCE: u32 = 5;

/// Follows each member for as long as it is one.
pub(crate) async fn follow(journal: Arc<Journal>, lanes: Arc<Lanes>) {
    let core = &journal.core;
    let mut followed = BTreeSet::new();
    let mut following = FuturesUnordered::new();
    loop {
        for id in core.members().into_keys().filter(|id| *id != core.id && followed.insert(*id)) {
            following.push(Member::new(&journal, id).follow(&lanes));
        }
        tokio::select! {
            biased;
            Some(id) = following.next() => { followed.remove(&id); }
            () = core.pace(POLL) => {}
        }
    }
}

/// What this server thinks of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Health {
    Unknown,
    Alive,
    Suspected,
    Dead,
}

/// Another member, as this server sees it.
struct Member<'a> {
    journal: &'a Journal,
    id: NodeId,
    health: Health,
    /// Its episode at its last answer.
    episode: u64,
    cursor: Option<Cursor>,
    silent_since: Instant,
    /// When the first request after its last answer failed.
    failed_at: Option<Millis>,
}

impl<'a> Member<'a> {
    fn new(journal: &'a Journal, id: NodeId) -> Self {
        let silent_since = Instant::now();
        Self { journal, id, health: Health::Unknown, episode: 0, cursor: None, silent_since, failed_at: None }
    }

    /// Returns the node id when it is no longer a member.
    async fn follow(mut self, lanes: &Lanes) -> NodeId {
        let core = &self.journal.core;
        // A lane of its own: these requests must neither wait behind commands nor reset their connection.
        let mut kept: Option<Lane> = None;
        while let Some(info) = core.member(self.id) {
            let peer = lanes.address_of(self.id, &info);
            kept.take_if(|lane| lane.peer() != peer);
            let lane = kept.get_or_insert_with(|| lanes.dial_anew(self.id, peer));
            let asked = Instant::now();
            let reply = lane.call(&Request::Events(self.cursor), self.limit()).await;
            if asked.elapsed() > self.limit() + POLL {
                // This process was paused, so the silence says nothing about the other one.
                self.silent_since = Instant::now();
            }
            if !self.note(&info.name, reply) {
                core.pace(HOLD).await;
            }
        }
        self.id
    }

    /// The time limit for a request. A member is suspected after one, and dead after two.
    fn limit(&self) -> Duration {
        HOLD + self.journal.core.recent() / 2
    }

    /// Handles the result of a request. Returns whether to send the next one without a pause.
    fn note(&mut self, name: &str, reply: Result<Reply, CallError>) -> bool {
        let error = match reply {
            Ok(Reply::Events(page)) => {
                self.merge(name, page);
                self.answered(name);
                return true;
            }
            Err(error) if !matches!(&error, CallError::Peer(e) if e.code != Code::Misdirected) => error,
            // A refusal is a sign of life too.
            _ => {
                self.answered(name);
                return false;
            }
        };
        let is_first = self.failed_at.is_none();
        self.failed_at.get_or_insert_with(|| self.journal.now());
        if self.health != Health::Dead {
            self.judge(name, &error);
        }
        // A broken connection proves nothing. The next attempt shows whether the port is closed.
        is_first || matches!(error, CallError::TimedOut { .. })
    }

    fn merge(&mut self, name: &str, EventPage { events, cursor }: EventPage) {
        let was_restarted = self.cursor.replace(cursor).is_some_and(|last| last.run != cursor.run);
        self.journal.merge(events);
        if was_restarted
            && self.health != Health::Dead
            && let Some(time) = self.failed_at
        {
            let cause = format!("its process ended, and a new one answers {}", self.observer());
            self.journal.record_at(time, self.event(Phase::End), "dead", name, &cause);
        }
    }

    fn answered(&mut self, name: &str) {
        let journal = self.journal;
        // The event of its start may be on a later page.
        let run = self.cursor.map_or(0, |cursor| cursor.run);
        self.episode = journal.episode(&node_subject(self.id)).max(run);
        // Only a change counts. Otherwise two servers with different links would contradict each other
        // for ever.
        let was_missed = [Phase::Doubt, Phase::End].iter().any(|phase| journal.has(&self.event(*phase)));
        if self.health != Health::Alive && was_missed && !journal.has_stopped(self.id, self.episode) {
            self.episode = self.episode.saturating_add(1);
            self.record(Phase::Begin, "alive", name, &format!("it answers {} again", self.observer()));
        }
        (self.health, self.silent_since, self.failed_at) = (Health::Alive, Instant::now(), None);
    }

    /// Decides what a failed request means.
    fn judge(&mut self, name: &str, error: &CallError) {
        let silence = self.silent_since.elapsed();
        let observer = self.observer();
        if self.health == Health::Unknown {
            if silence < self.journal.core.recent() * START_PATIENCE {
                return;
            }
            self.episode = self.journal.episode(&node_subject(self.id));
        }
        let silent = format!("it has not answered {observer} for {:.1} s", silence.as_secs_f64());
        let (health, cause) = match error {
            CallError::Unreachable { cause, .. } if cause.to_lowercase().contains("connection refused") => {
                (Health::Dead, format!("{observer} finds its port closed: its process has probably ended"))
            }
            CallError::Peer(_) => (Health::Dead, format!("another server answers {observer} at its address")),
            _ if silence >= self.limit() * 2 => (Health::Dead, silent),
            _ if silence >= self.limit() && self.health == Health::Alive => (Health::Suspected, silent),
            _ => return,
        };
        self.health = health;
        if health == Health::Dead {
            self.record(Phase::End, "dead", name, &cause);
        } else if !self.journal.has(&self.event(Phase::End)) {
            self.record(Phase::Doubt, "suspected", name, &cause);
        }
    }

    fn record(&self, phase: Phase, kind: &str, name: &str, cause: &str) {
        // A removed server has an outdated list of members.
        if !self.journal.core.is_removed() {
            self.journal.record(self.event(phase), kind, name, cause);
        }
    }

    fn event(&self, phase: Phase) -> EventId {
        EventId::new(node_subject(self.id), self.episode, phase)
    }

    fn observer(&self) -> &'a str {
        &self.journal.core.info.name
    }
}
