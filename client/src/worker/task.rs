//! A job as its handler sees it, and what the handler shares with its worker.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorate_services::jobs::{Claim, JobDetails, MAX_PROGRESS_BYTES};
use quorate_services::queues::MAX_TRACEBACK_BYTES;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::locks::Moment;
use crate::{BatchCommand, Error, Pipeline};

/// Ends a progress text that was too long. The Python and TypeScript workers write the same text.
const CUT: &str = " [truncated]";

/// The last renewal of a worker's lease.
#[derive(Debug, Clone, Copy)]
pub(super) struct Renewal {
    /// When the worker sent the request. So the lease ends earlier by its clock than in the cluster.
    pub(super) sent: Moment,
    pub(super) lease: Duration,
}

impl Renewal {
    pub(super) fn remaining(&self) -> Duration {
        self.lease.saturating_sub(self.sent.elapsed())
    }
}

/// Why a handler has to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    /// The lease has ended by the worker's own clock. After an outage, the cluster may still have it.
    Lapsed,
    /// The cluster has taken the job away, for this reason.
    Taken(&'static str),
    /// The handler has reached its time limit.
    TimedOut,
    /// The worker stops at once.
    Stopped,
}

impl Loss {
    /// The reason to give for an error that ends the worker.
    pub(super) fn cause_of(error: &Error) -> &'static str {
        match error.is_wrong_cluster() {
            true => "its cluster was replaced by another one",
            false => "the cluster refuses this worker",
        }
    }
}

/// The state of an attempt.
#[derive(Debug, Default)]
pub(super) struct Shared {
    pub(super) progress: String,
    pub(super) traceback: String,
    /// The commands to apply with the completion.
    pub(super) attached: Vec<BatchCommand>,
    /// The delay by which the handler has postponed the job.
    pub(super) postponed: Option<Duration>,
    pub(super) loss: Option<Loss>,
    /// Whether the handler knows of a loss, so that it may have left its work unfinished.
    has_seen_loss: bool,
    /// Whether the handler has stopped because the lease had ended, or was about to.
    pub(super) is_abandoned: bool,
}

impl Shared {
    /// Whether the outcome of a handler that returns now must not be reported.
    pub(super) fn is_void(&self) -> bool {
        self.loss.is_some_and(|loss| loss != Loss::Lapsed || self.has_seen_loss)
    }

    /// Whether only the worker's own clock has ended the attempt, so that the cluster may still have it.
    pub(super) fn is_interrupted(&self) -> bool {
        self.is_abandoned && self.loss.is_none_or(|loss| loss == Loss::Lapsed)
    }

    /// Whether the worker stops at once.
    pub(super) fn is_stopped(&self) -> bool {
        self.loss == Some(Loss::Stopped)
    }
}

/// A job that a worker has to execute.
#[derive(Debug, Clone)]
pub struct Task {
    /// The job, with its payload.
    pub claim: Claim,
    pub(super) last_progress: String,
    pub(super) details: JobDetails,
    pub(super) renewal: watch::Receiver<Renewal>,
    pub(super) shared: Arc<watch::Sender<Shared>>,
}

impl Task {
    /// The progress that the cluster had recorded when this attempt began, or `None` if no earlier
    /// attempt has reported any, or if the text was too long.
    ///
    /// A worker that died may have done more than it could report, so some work may be repeated.
    ///
    /// ```
    /// use quorate_client::{Attempt, Task};
    ///
    /// async fn count(task: Task) -> Attempt {
    ///     let done: u32 = task.last_progress().and_then(|text| text.parse().ok()).unwrap_or(0);
    ///     for step in done + 1..=100 {
    ///         // Do the step, and then report it.
    ///         task.progress(&step.to_string());
    ///     }
    ///     Ok("counted".to_owned())
    /// }
    /// ```
    pub fn last_progress(&self) -> Option<&str> {
        Some(self.last_progress.as_str()).filter(|text| !text.is_empty() && !text.ends_with(CUT))
    }

    /// The slot for which a schedule has submitted the job. It is the same in every attempt. `None` for other
    /// jobs, and for those from before cluster version 6.
    pub fn slot(&self) -> Option<SystemTime> {
        self.details.slot_ms.map(|millis| SystemTime::UNIX_EPOCH + Duration::from_millis(millis))
    }

    /// How often the job has [postponed](Self::postpone) itself.
    pub fn postponements(&self) -> u32 {
        self.details.postponements
    }

    /// Sets the progress of the job, a text of up to 128 bytes. The cluster records it with the worker's
    /// next heartbeat, and when the attempt fails or the worker returns the job. An empty text does not
    /// replace the recorded one. The beginning of a longer text is shown, but no attempt resumes from it.
    pub fn progress(&self, text: &str) {
        let recorded = if text.len() <= MAX_PROGRESS_BYTES {
            text.to_owned()
        } else {
            [prefix(text, MAX_PROGRESS_BYTES - CUT.len()), CUT].concat()
        };
        self.shared.send_modify(|shared| shared.progress = recorded);
    }

    /// Attaches a command to the job's completion. The cluster applies the attached commands in order,
    /// in one [atomic batch](crate::Client::atomic) that also makes the job done. So they happen exactly
    /// once, however often the job runs. If one is refused, none is applied, and the attempt fails.
    ///
    /// An attempt can attach 1,023 commands.
    ///
    /// ```
    /// use quorate_client::{Attempt, BatchCommand, Task};
    /// use serde_json::json;
    ///
    /// async fn send(task: Task) -> Attempt {
    ///     task.on_complete(BatchCommand::new("counter", "add", json!({"name": "sent", "amount": 1})));
    ///     Ok("sent".to_owned())
    /// }
    /// ```
    pub fn on_complete(&self, command: BatchCommand) {
        self.shared.send_modify(|shared| shared.attached.push(command));
    }

    /// Like [`Self::on_complete`], for the commands that `fill` adds to a [`Pipeline`].
    ///
    /// ```
    /// use quorate_client::{Attempt, Task};
    ///
    /// async fn send(task: Task) -> Attempt {
    ///     task.on_complete_with(|writes| writes.counter("sent").add(1));
    ///     Ok("sent".to_owned())
    /// }
    /// ```
    pub fn on_complete_with<T>(&self, fill: impl FnOnce(&mut Pipeline) -> T) {
        let mut pipeline = Pipeline::new();
        fill(&mut pipeline);
        self.shared.send_modify(|shared| shared.attached.extend(pipeline.commands));
    }

    /// Returns the job to its queue when the handler returns, whatever its outcome is. The job starts
    /// again after `delay`, and this attempt does not count.
    pub fn postpone(&self, delay: Duration) {
        self.shared.send_modify(|shared| shared.postponed = Some(delay));
    }

    /// Sets details that the cluster stores if the job now becomes a dead letter, such as a stack trace. They are
    /// truncated to 16 KiB.
    pub fn traceback(&self, text: &str) {
        self.shared.send_modify(|shared| prefix(text, MAX_TRACEBACK_BYTES).clone_into(&mut shared.traceback));
    }

    /// The attempt's token for [`Client::fenced`](crate::Client::fenced). It is never `None`.
    pub fn fence(&self) -> Option<u64> {
        Some(self.claim.token)
    }

    /// The time until the worker's lease ends, unless it is renewed. After that, another worker may
    /// get the job. Time counts also while the machine is suspended.
    pub fn remaining(&self) -> Duration {
        let remaining = self.renewal.borrow().remaining();
        if remaining.is_zero() {
            self.shared.send_modify(|shared| shared.has_seen_loss = true);
        }
        remaining
    }

    /// Waits until the work has to stop: the worker has lost the job, stops at once, or has reached its
    /// time limit. The handler then has the time of [`Worker::stop_grace`](crate::Worker::stop_grace),
    /// and its outcome is ignored.
    pub async fn lost(&self) {
        self.until(|shared| shared.loss.is_some()).await;
        self.shared.send_modify(|shared| shared.has_seen_loss = true);
    }

    /// Makes the worker ignore the handler's outcome, as if its lease had ended. Call this if you stop
    /// the work because too little time [remains](Self::remaining). If the worker can renew its lease
    /// after all, it begins the same attempt again, unless the job may start at most once.
    pub fn abandon(&self) {
        self.shared.send_modify(|shared| shared.is_abandoned = true);
    }

    pub(super) async fn until(&self, holds: impl FnMut(&Shared) -> bool) {
        // This task keeps the channel open.
        let _ = self.shared.subscribe().wait_for(holds).await;
    }

    /// Waits until the lease has ended by the worker's own clock.
    pub(super) async fn lease_end(&self) {
        let remaining = || self.renewal.borrow().remaining();
        while !remaining().is_zero() {
            sleep(remaining()).await;
        }
    }

    /// Tells the handler to stop. A later reason replaces only a lapse, and a stop replaces every reason.
    pub(super) fn stop(&self, loss: Loss) {
        self.shared.send_modify(|shared| {
            if loss == Loss::Stopped || shared.loss.is_none_or(|earlier| earlier == Loss::Lapsed) {
                shared.loss = Some(loss);
            }
        });
    }
}

/// The whole characters in the first `bytes` of `text`.
pub(super) fn prefix(text: &str, bytes: usize) -> &str {
    (0..=bytes.min(text.len())).rev().find_map(|end| text.get(..end)).unwrap_or_default()
}
