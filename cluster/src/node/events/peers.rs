//! Fetches the events of all other members, and records who stops answering and who is back.
//!
//! One request to each member is always waiting there. So a new event spreads within a round trip,
//! and the end of a process shows at once as a broken connection.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quorate_service::Millis;
use quorate_storage::raft_types::NodeId;
use tokio::time::Instant;

use super::journal::{HOLD, Journal, node_subject};
use crate::contacts::Absence;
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
    /// Since when this server has followed it without a pause of its own.
    awake_since: Instant,
    /// When the first request after its last answer failed.
    failed_at: Option<Millis>,
}

impl<'a> Member<'a> {
    fn new(journal: &'a Journal, id: NodeId) -> Self {
        let awake_since = Instant::now();
        Self { journal, id, health: Health::Unknown, episode: 0, cursor: None, awake_since, failed_at: None }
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
            let reply = self.ask(lane, &info.name).await;
            if !self.note(&info.name, asked, reply) {
                core.pace(HOLD).await;
            }
        }
        self.id
    }

    /// Asks for the next events. A late answer still counts, so the silence is judged while the request waits.
    async fn ask(&mut self, lane: &Lane, name: &str) -> Result<Reply, CallError> {
        let core = &self.journal.core;
        let request = Request::Events(self.cursor);
        let mut reply = pin!(lane.call(&request, HOLD + core.timing.answer_limit()));
        loop {
            let begun = Instant::now();
            let reply = tokio::select! {
                biased;
                reply = &mut reply => Some(reply),
                () = core.pace(POLL) => None,
            };
            if begun.elapsed() > 2 * POLL {
                // This process was paused, so the silence says nothing about the other one.
                self.awake_since = Instant::now();
            }
            match reply {
                Some(reply) => return reply,
                None if self.silence() >= self.limit() => self.judge(name, &Absence::Silent),
                None => {}
            }
        }
    }

    /// The time since the member has answered any request of this server.
    fn silence(&self) -> Duration {
        let awake = self.awake_since.elapsed();
        self.journal.core.contacts.silence(self.id).map_or(awake, |silence| silence.min(awake))
    }

    /// A member is suspected after a silence of this length, and dead after two.
    fn limit(&self) -> Duration {
        let core = &self.journal.core;
        HOLD + core.recent() / 2 + core.contacts.longest_round_trip()
    }

    /// Handles the result of a request. Returns whether to send the next one without a pause.
    fn note(&mut self, name: &str, asked: Instant, reply: Result<Reply, CallError>) -> bool {
        let error = match reply {
            Ok(Reply::Events(page)) => {
                self.journal.core.contacts.note_answer(self.id);
                self.merge(name, page);
                self.answered(name);
                return true;
            }
            Ok(_) => return false,
            Err(error) => error,
        };
        let Some(absence) = Absence::of(&error) else {
            // A refusal is a sign of life too.
            self.awake_since = Instant::now();
            self.answered(name);
            return false;
        };
        self.journal.core.contacts.note_failure(self.id, asked, &error);
        let is_first = self.failed_at.is_none();
        self.judge(name, &absence);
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
        self.health = Health::Alive;
        self.failed_at = None;
    }

    /// Decides what an absence means.
    fn judge(&mut self, name: &str, absence: &Absence) {
        self.failed_at.get_or_insert_with(|| self.journal.now());
        if self.health == Health::Dead {
            return;
        }
        let silence = self.silence();
        let observer = self.observer();
        if self.health == Health::Unknown {
            if silence < self.journal.core.recent() * START_PATIENCE {
                return;
            }
            self.episode = self.journal.episode(&node_subject(self.id));
        }
        let silent = format!("it has not answered {observer} for {:.1} s", silence.as_secs_f64());
        let (health, cause) = match absence {
            Absence::PortClosed(_) => {
                (Health::Dead, format!("{observer} finds its port closed: its process has probably ended"))
            }
            Absence::OtherServer(_) => {
                (Health::Dead, format!("another server answers {observer} at its address"))
            }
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
