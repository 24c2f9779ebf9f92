//! The membership of a worker in its queue.

use std::sync::Arc;
use std::time::Duration;

use quorate_services::jobs::{Claim, JobEvent, Phase, ReadyEvent, RingEvent, SLOTS, Standing};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::task::{Renewal, Shared};
use super::{Attempt, PAUSE};
use crate::locks::Moment;
use crate::{Client, Event, Position, task};

/// The worker's state as a member of its queue.
pub(super) struct Member {
    pub(super) id: u64,
    pub(super) renewal: watch::Sender<Renewal>,
    /// The epoch and phase of the ring that the cluster waits for this member to acknowledge.
    pub(super) asked: Option<(u64, Phase)>,
    /// The epoch and phase that the member has acknowledged last.
    pub(super) acknowledged: (u64, Phase),
    /// The slots that the member owns: the first and the last one of each range.
    pub(super) owns: Vec<(u32, u32)>,
    pub(super) job: Option<Held>,
    /// A lost job whose work has not ended yet.
    pub(super) ending: Option<Held>,
    /// Whether there may be a job to claim.
    pub(super) may_have_jobs: bool,
    /// The revision of the last claim that found no job.
    pub(super) nothing_at: u64,
    pub(super) events: Events,
}

/// A job that this worker has claimed.
pub(super) struct Held {
    pub(super) claim: Claim,
    /// The revision of the claim.
    pub(super) since: u64,
    pub(super) shared: Arc<watch::Sender<Shared>>,
    /// Whether the work has failed, and the cluster has not yet recorded its final progress.
    pub(super) owes_progress: bool,
    pub(super) work: JoinHandle<Attempt>,
    /// The outcome of the work, which the cluster has not acknowledged yet.
    pub(super) outcome: Option<Attempt>,
}

impl Held {
    pub(super) fn set_outcome(&mut self, outcome: Attempt) {
        self.owes_progress = outcome.is_err() && !self.shared.borrow().progress.is_empty();
        self.outcome = Some(outcome);
    }

    /// Tells the work to stop. It ends within the worker's grace.
    pub(super) fn stop(&self) {
        self.shared.send_modify(|shared| shared.is_lost = true);
    }

    /// Stops the work, and waits until it has ended.
    pub(super) async fn end(mut self) {
        self.stop();
        if self.outcome.is_none() {
            // The outcome does not matter.
            let _ = (&mut self.work).await;
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        // A clone of the task may outlive the handler.
        self.stop();
        self.work.abort();
    }
}

/// The events of a queue that matter to a worker: new and cancelled jobs, and changes of the ring.
/// A separate task watches them, so that the worker's other steps do not interrupt it while it
/// connects.
pub(super) struct Events {
    /// `None` means that some events may have been missed.
    inbox: mpsc::Receiver<Option<Event>>,
    task: JoinHandle<()>,
}

/// The maximum number of events that wait for the worker.
const WAITING: usize = 64;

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
    pub(super) fn new(standing: &Standing, sent: Moment, events: Events) -> Self {
        let mut member = Self {
            id: standing.member,
            renewal: watch::Sender::new(Renewal { sent, lease: Duration::ZERO }),
            asked: None,
            acknowledged: (0, Phase::Normal),
            owns: Vec::new(),
            job: None,
            ending: None,
            may_have_jobs: true,
            nothing_at: 0,
            events,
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

    /// The token of the current job; 0 without a job.
    pub(super) fn token(&self) -> u64 {
        self.job.as_ref().or(self.ending.as_ref()).map_or(0, |held| held.claim.token)
    }

    /// The rest of the lease, by the worker's own clock.
    pub(super) fn remaining(&self) -> Duration {
        self.renewal.borrow().remaining()
    }

    /// When the lease expires, if work on a job depends on it. If the work is done, its outcome is
    /// reported in any case, and the answer shows whether the worker still had the job.
    pub(super) fn lease_end(&self) -> Option<Instant> {
        let works = self.job.as_ref().is_some_and(|held| held.outcome.is_none());
        works.then(|| Instant::now() + self.remaining())
    }

    /// Handles an event of the queue. Returns whether it cancels the current job.
    pub(super) fn handle_event(&mut self, event: Event) -> bool {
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
                let of = |held: &Held, job: u64| held.claim.id == job && event.position.revision > held.since;
                if let Ok(cancelled) = serde_json::from_value::<JobEvent>(event.data) {
                    return self.job.as_ref().is_some_and(|held| of(held, cancelled.job));
                }
            }
            // A later claim has already found no job.
            _ if event.position.revision <= self.nothing_at => {}
            _ => {
                if let Ok(ready) = serde_json::from_value::<ReadyEvent>(event.data) {
                    let owns = |slot| self.owns.iter().any(|(first, last)| (*first..=*last).contains(&slot));
                    self.may_have_jobs |= ready.slot.is_none_or(owns);
                }
            }
        }
        false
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
