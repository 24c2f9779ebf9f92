//! The expected state transitions, in a list of jobs.

use super::{BACKOFF, Job, Model, State};

impl Model {
    /// Sets the state of a job that enters the queue: waiting behind another job of its key,
    /// delayed, or ready.
    pub(super) fn enqueue(&mut self, id: u64) {
        let (key, now) = (self.jobs[&id].key, self.time);
        let busy = |other: &Job| matches!(other.state, State::Delayed | State::Ready | State::Running);
        let behind =
            key.is_some() && self.jobs.iter().any(|(other, job)| *other != id && job.key == key && busy(job));
        let behind = behind || key.is_some_and(|key| self.cancelled.values().any(|(kept, _)| *kept == key));
        let job = self.jobs.get_mut(&id).unwrap();
        job.worker = None;
        job.state = match (behind, job.due > now) {
            (true, _) => State::Waiting,
            (false, true) => State::Delayed,
            (false, false) => State::Ready,
        };
    }

    pub(super) fn end(&mut self, id: u64, state: State) {
        let job = self.jobs.get_mut(&id).unwrap();
        let was_head = job.state != State::Waiting;
        (job.state, job.worker) = (state, None);
        let key = job.key;
        if was_head && let Some(key) = key {
            self.advance_key(key);
        }
    }

    pub(super) fn advance_key(&mut self, key: &'static str) {
        let next = self.jobs.iter().find(|(_, job)| job.key == Some(key) && job.state == State::Waiting);
        if let Some((&next, _)) = next {
            self.enqueue(next);
        }
    }

    pub(super) fn release_key(&mut self, worker: &str) {
        if let Some((key, _)) = self.cancelled.remove(worker) {
            self.advance_key(key);
        }
    }

    /// Ends an attempt that had no result.
    pub(super) fn end_attempt(&mut self, id: u64, pause: u64) {
        let now = self.time;
        let job = self.jobs.get_mut(&id).unwrap();
        if job.attempts >= job.most {
            self.end(id, State::Dead);
        } else {
            job.due = now + pause;
            self.enqueue(id);
        }
    }

    pub(super) fn held(&self, worker: &str) -> Option<u64> {
        self.jobs.iter().find(|(_, job)| job.worker == Some(worker)).map(|(id, _)| *id)
    }

    pub(super) fn return_job(&mut self, worker: &str) {
        if let Some(id) = self.held(worker) {
            let job = self.jobs.get_mut(&id).unwrap();
            job.attempts -= 1;
            job.restarts += 1;
            // Only the first restart is free. Later ones wait like failed attempts.
            job.due = match job.restarts {
                1 => job.due.min(self.time),
                restarts => self.time + (BACKOFF << (restarts - 2)),
            };
            self.enqueue(id);
        }
    }
}
