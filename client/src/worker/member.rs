//! The membership of a worker in its queue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_services::jobs::{JobEvent, Phase, ReadyEvent, RingEvent, SLOTS, Standing};
use quorate_services::queues::{Progress, Renew};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::attendant::Note;
use super::link::Link;
use super::task::{Loss, Renewal};
use super::{PAUSE, Task};
use crate::locks::Moment;
use crate::{Client, Event, Position, task};

/// The worker's state as a member of its queue.
pub(super) struct Member {
    pub(super) link: Arc<Link>,
    pub(super) renewal: watch::Sender<Renewal>,
    /// The epoch and phase of the ring that the cluster waits for this member to acknowledge.
    pub(super) asked: Option<(u64, Phase)>,
    /// The epoch and phase that the member has acknowledged last.
    pub(super) acknowledged: (u64, Phase),
    /// The slots that the member owns: the first and the last one of each range.
    pub(super) owns: Vec<(u32, u32)>,
    /// The jobs whose handlers run or whose outcomes are being reported, by token.
    pub(super) jobs: BTreeMap<u64, Held>,
    /// The tokens of those whose completions are on their way, and for whose places nothing was asked yet.
    pub(super) completing: BTreeSet<u64>,
    /// The attempts whose handlers an outage has ended. They restart if a heartbeat confirms them.
    pub(super) interrupted: Vec<Held>,
    /// The member has received all its jobs up to this token.
    pub(super) after: u64,
    /// Whether there may be a job to take.
    pub(super) may_have_jobs: bool,
    /// The revision of the last request that left no job to take.
    pub(super) nothing_at: u64,
    pub(super) events: Events,
    pub(super) notes: mpsc::UnboundedReceiver<Note>,
    pub(super) notifier: mpsc::UnboundedSender<Note>,
}

/// A job that this worker has taken.
pub(super) struct Held {
    pub(super) task: Task,
    /// The revision at which it was taken.
    pub(super) since: u64,
    pub(super) attendant: JoinHandle<()>,
    /// When the cluster was found to have taken it away.
    pub(super) lost_at: Option<Instant>,
    /// Whether it has failed by its time limit. It then only keeps its key.
    pub(super) is_overdue: bool,
}

impl Held {
    pub(super) fn lose(&mut self, loss: Loss) {
        self.lost_at.get_or_insert_with(Instant::now);
        self.task.stop(loss);
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        // A clone of the task may outlive the handler.
        self.task.stop(Loss::Stopped);
        self.attendant.abort();
    }
}

/// The events of a queue that matter to a worker: new and cancelled jobs, and changes of the ring.
/// A separate task watches them, so that the worker's other steps do not interrupt it while it
/// connects.
pub(super) struct Events {
    /// `None` means that some events may have been missed.
    pub(super) inbox: mpsc::Receiver<Option<Event>>,
    task: JoinHandle<()>,
}

/// The maximum number of events that wait for the worker.
const WAITING: usize = 1_024;

impl Events {
    pub(super) fn follow(client: Client, queue: &str, from: Position) -> Self {
        let topics = ["ready", "cancelled", "ring"].map(|kind| format!("{kind}:{queue}"));
        let (events, inbox) = mpsc::channel(WAITING);
        let mut from = Some(from);
        let task = task::spawn_restarting(format!("watching queue {queue}"), move || {
            follow(client.clone(), topics.clone(), from.take(), events.clone())
        });
        Self { inbox, task }
    }

    pub(super) async fn next(&mut self) -> Option<Event> {
        // The task does not end while `self` exists.
        self.inbox.recv().await.flatten()
    }
}

/// Watches the queue for ever. Without a position, this first reports that some events may have
/// been missed.
async fn follow(
    client: Client,
    topics: [String; 3],
    from: Option<Position>,
    events: mpsc::Sender<Option<Event>>,
) {
    let mut from = from;
    loop {
        // After a failed watch, the worker must look for changes whose events it has missed.
        if from.is_none() && events.send(None).await.is_err() {
            return;
        }
        let mut watch = client.watch("jobs", &topics.each_ref().map(String::as_str), from.take());
        while let Ok(event) = watch.next().await {
            if events.send(Some(event)).await.is_err() {
                return;
            }
        }
        sleep(PAUSE).await;
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The range of all slots.
pub(super) const EVERYTHING: (u32, u32) = (0, SLOTS - 1);

impl Member {
    pub(super) fn new(link: Link, standing: &Standing, sent: Moment, events: Events) -> Self {
        let (notifier, notes) = mpsc::unbounded_channel();
        let mut member = Self {
            link: Arc::new(link),
            renewal: watch::Sender::new(Renewal { sent, lease: Duration::ZERO }),
            asked: None,
            acknowledged: (0, Phase::Normal),
            owns: Vec::new(),
            jobs: BTreeMap::new(),
            completing: BTreeSet::new(),
            interrupted: Vec::new(),
            after: 0,
            may_have_jobs: true,
            nothing_at: 0,
            events,
            notes,
            notifier,
        };
        member.update_standing(standing, sent);
        member
    }

    /// Updates the lease and the phase with the standing in the reply to a request that was sent at
    /// `sent`.
    pub(super) fn update_standing(&mut self, standing: &Standing, sent: Moment) {
        let renewal = Renewal { sent, lease: Duration::from_millis(standing.left_ms) };
        if renewal.remaining() > self.remaining() {
            self.renewal.send_replace(renewal);
        }
        if standing.asked {
            self.note_phase((standing.epoch, standing.phase));
        }
    }

    fn note_phase(&mut self, asked: (u64, Phase)) {
        if asked.1 != Phase::Normal && asked > self.acknowledged {
            self.asked = Some(asked);
        }
    }

    /// The jobs that count towards the worker's concurrency.
    pub(super) fn active(&self) -> impl Iterator<Item = &Held> {
        self.jobs.values().filter(|held| !held.is_overdue)
    }

    pub(super) fn lose_all(&mut self, loss: Loss) {
        self.jobs.values_mut().for_each(|held| held.lose(loss));
    }

    /// A heartbeat that lists these jobs.
    pub(super) fn heartbeat<'a>(&self, tasks: impl Iterator<Item = &'a Task>) -> Renew {
        let mut renew = Renew::new(&self.link.queue, self.link.member, self.after, Vec::new());
        for task in tasks {
            renew.running.push(task.claim.token);
            let progress = &task.shared.borrow().progress;
            renew.progress.extend((!progress.is_empty()).then(|| Progress::new(task.claim.token, progress)));
        }
        renew
    }

    /// The rest of the lease, by the worker's own clock.
    pub(super) fn remaining(&self) -> Duration {
        self.renewal.borrow().remaining()
    }

    /// Handles an event of the queue. `None` means that some may have been missed.
    pub(super) fn handle_event(&mut self, event: Option<Event>) {
        let Some(event) = event else {
            self.may_have_jobs = true;
            return;
        };
        match event.topic.split(':').next().unwrap_or_default() {
            "ring" => {
                if let Ok(ring) = serde_json::from_value::<RingEvent>(event.data)
                    && ring.what == "phase"
                {
                    self.note_phase((ring.epoch, ring.phase));
                }
            }
            "cancelled" => {
                // An event from before the claim belongs to an earlier attempt.
                if let Ok(cancelled) = serde_json::from_value::<JobEvent>(event.data) {
                    let is_of = |held: &&mut Held| {
                        held.task.claim.id == cancelled.job && event.position.revision > held.since
                    };
                    for held in self.jobs.values_mut().filter(is_of) {
                        held.lose(Loss::Taken("it was cancelled"));
                    }
                }
            }
            // A later request has left no job to take.
            _ if event.position.revision <= self.nothing_at => {}
            _ => {
                if let Ok(ready) = serde_json::from_value::<ReadyEvent>(event.data) {
                    let owns = |slot| self.owns.iter().any(|(first, last)| (*first..=*last).contains(&slot));
                    self.may_have_jobs |= ready.slot.is_none_or(owns);
                }
            }
        }
    }
}

/// Returns the slots in `owned` that are not in `next`, as ranges.
pub(super) fn lost(owned: &[(u32, u32)], next: &[(u32, u32)]) -> Vec<(u32, u32)> {
    let has = |runs: &[(u32, u32)], slot| runs.iter().any(|(first, last)| (*first..=*last).contains(&slot));
    let mut lost: Vec<(u32, u32)> = Vec::new();
    for slot in (0..SLOTS).filter(|slot| has(owned, *slot) && !has(next, *slot)) {
        match lost.last_mut().filter(|(_, last)| last + 1 == slot) {
            Some((_, last)) => *last = slot,
            None => lost.push((slot, slot)),
        }
    }
    lost
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_slots_are_those_that_are_not_owned_next() {
        assert_eq!(lost(&[(0, 9), (20, 29)], &[(5, 24)]), [(0, 4), (25, 29)]);
        assert_eq!(lost(&[(0, 9)], &[EVERYTHING]), []);
        assert_eq!(lost(&[EVERYTHING], &[]), [EVERYTHING]);
    }
}
