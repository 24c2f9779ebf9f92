//! Records elections, and the times in which this server has no primary.
//!
//! The winner records its election, because it knows the cause best. If that record does not arrive,
//! the others step in after a moment.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use quorate_service::Millis;
use quorate_storage::raft_types::NodeId;
use tokio::time::Instant;

use super::journal::{Journal, node_subject};
use super::peers::START_PATIENCE;
use crate::message::events::{EventId, Phase};
use crate::message::raft::Transfer;
use crate::node::shared::core::POLL;

/// A primary and its term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Primary {
    id: NodeId,
    term: u64,
}

/// Why an election takes the path of a transfer.
#[derive(Clone, Copy)]
pub(crate) enum Handover {
    /// This primary has asked for it.
    By(NodeId),
    /// The detector of this primary has reported its death.
    Death(NodeId),
}

/// An election that this server has noticed.
struct Election {
    time: Millis,
    seen: Instant,
    term: u64,
    winner: String,
    cause: String,
}

/// The part that records what happens to the leadership.
pub(crate) struct Elections {
    journal: Arc<Journal>,
    /// The reason for the last transfer, and who is to lead then.
    transfer: Mutex<Option<(Handover, Primary)>>,
}

fn term_subject(term: u64) -> String {
    format!("term{term}")
}

impl Elections {
    pub(crate) fn new(journal: Arc<Journal>) -> Self {
        Self { journal, transfer: Mutex::default() }
    }

    /// Remembers a transfer as the possible cause of the next election.
    pub(crate) fn note_transfer(&self, handover: Handover, transfer: &Transfer) {
        let term = transfer.from.leader_id.term.saturating_add(1);
        *self.transfer.lock() = Some((handover, Primary { id: transfer.to, term }));
    }

    fn working(&self) -> Option<Primary> {
        let id = self.journal.core.working_leader()?;
        let metrics = self.journal.core.metrics.borrow_watched();
        (metrics.current_leader == Some(id)).then_some(Primary { id, term: metrics.current_term })
    }

    /// Describes the election of `new`. Returns `None` if it may have been long before this server's start.
    fn election(&self, last: Option<Primary>, new: Primary) -> Option<Election> {
        let core = &self.journal.core;
        let term = new.term;
        let handover = self.transfer.lock().filter(|(_, to)| *to == new).map(|(handover, _)| handover);
        let cause = match (handover, last) {
            (Some(Handover::Death(dead)), _) => {
                format!(
                    "the detector of {} reported its death, and it took over for term {term}",
                    core.name_of(dead)
                )
            }
            (Some(Handover::By(from)), _) => {
                format!("{} transferred the leadership to it, for term {term}", core.name_of(from))
            }
            (None, None) if new.id != core.id => return None,
            (None, _) if new.id != core.id => format!("it won the election for term {term}"),
            (None, Some(last)) if last.id != core.id => {
                format!(
                    "the heartbeats of {} timed out, and it won the election for term {term}",
                    core.name_of(last.id)
                )
            }
            (None, _) => format!("it heard no primary, and won the election for term {term}"),
        };
        Some(Election {
            time: self.journal.now(),
            seen: Instant::now(),
            term,
            winner: core.name_of(new.id),
            cause,
        })
    }

    fn record_election(&self, Election { time, term, winner, cause, .. }: Election) {
        let id = EventId::new(term_subject(term), 0, Phase::Begin);
        self.journal.record_at(time, id, "elected", &winner, &cause);
    }

    /// Ends the episode of the `last` primary's term.
    fn record_loss(&self, last: Option<Primary>) {
        let core = &self.journal.core;
        if self.journal.has_stopped(core.id, self.journal.episode(&node_subject(core.id))) {
            // The shutdown of a whole cluster is no outage.
            return;
        }
        let cause = match last {
            _ if core.is_leader() => {
                "it was the primary, but no longer reaches a majority of the voters".to_owned()
            }
            Some(last) => format!("it hears no working primary; the last one was {}", core.name_of(last.id)),
            None => "it has heard no primary since its start".to_owned(),
        };
        let subject = term_subject(last.map_or_else(|| core.term(), |last| last.term));
        let episode = self.journal.episode(&subject);
        self.journal.record_own(EventId::new(subject, episode, Phase::End), "no_primary", &cause);
    }

    /// Begins a new episode of the primary's term, if the last one has ended.
    fn record_return(&self, primary: Primary) {
        let journal = &self.journal;
        let subject = term_subject(primary.term);
        let episode = journal.episode(&subject);
        if !journal.has(&EventId::new(&*subject, episode, Phase::End)) {
            return;
        }
        let cause = if primary.id == journal.core.id {
            "it reaches a majority of the voters again".to_owned()
        } else {
            format!("{} hears it again", journal.core.info.name)
        };
        let id = EventId::new(subject, episode.saturating_add(1), Phase::Begin);
        journal.record(id, "primary_back", &journal.core.name_of(primary.id), &cause);
    }
}

/// Looks at the primary after each change of the leader, and at each [`POLL`].
pub(crate) async fn watch(elections: Arc<Elections>) {
    let core = &elections.journal.core;
    let (mut last, mut unrecorded): (Option<Primary>, Option<Election>) = (None, None);
    // For how long there has been no primary, and whether that is recorded.
    let mut missing = Duration::ZERO;
    let mut is_lost = false;
    let mut polled = Instant::now();
    loop {
        // Time in which this process was paused does not count.
        let passed = std::mem::replace(&mut polled, Instant::now()).elapsed().min(POLL);
        if let Some(primary) = elections.working() {
            if last != Some(primary) {
                unrecorded.take().into_iter().for_each(|earlier| elections.record_election(earlier));
                unrecorded = elections.election(last, primary);
            }
            if last.replace(primary) != Some(primary) || is_lost {
                elections.record_return(primary);
            }
            (missing, is_lost) = (Duration::ZERO, false);
        } else if !is_lost && !core.is_removed() {
            missing += passed;
            // An election that succeeds takes less.
            let patience =
                if last.is_some() { core.timing.election.1 * 2 } else { core.recent() * START_PATIENCE };
            is_lost = missing > patience;
            if is_lost {
                elections.record_loss(last);
            }
        }
        let is_due = |election: &mut Election| {
            election.winner == core.info.name || election.seen.elapsed() > core.recent()
        };
        if let Some(election) = unrecorded.take_if(is_due) {
            elections.record_election(election);
        }
        tokio::select! {
            biased;
            () = core.pace(POLL) => {}
            () = core.leader_may_change(2 * POLL) => {}
        }
    }
}
