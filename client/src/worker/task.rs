//! A job as its handler sees it, and what the handler shares with its worker.

use std::sync::Arc;
use std::time::Duration;

use quorate_services::jobs::{Claim, MAX_PROGRESS_BYTES};
use tokio::sync::watch;

use crate::BatchCommand;
use crate::locks::Moment;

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

/// The state of an attempt.
#[derive(Debug, Default)]
pub(super) struct Shared {
    pub(super) progress: String,
    /// The commands to apply with the completion.
    pub(super) attached: Vec<BatchCommand>,
    /// Whether the worker has asked the handler to stop.
    pub(super) is_lost: bool,
    /// Whether the handler has stopped because the lease was about to end.
    pub(super) is_abandoned: bool,
}

/// A job that a worker has to execute.
#[derive(Debug, Clone)]
pub struct Task {
    /// The job, with its payload.
    pub claim: Claim,
    pub(super) last_progress: String,
    pub(super) fence: Option<u64>,
    pub(super) renewal: watch::Receiver<Renewal>,
    pub(super) shared: Arc<watch::Sender<Shared>>,
}

impl Task {
    /// The progress that the cluster had recorded when this attempt began, or `None` if no earlier
    /// attempt has reported any. Before cluster version 3, new attempts always get `None`.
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
        Some(self.last_progress.as_str()).filter(|text| !text.is_empty())
    }

    /// Sets the progress of the job, a text that is truncated to 128 bytes. The cluster records it
    /// with the worker's next heartbeat, and when the attempt fails or the worker returns the job.
    /// An empty text does not replace the recorded one.
    pub fn progress(&self, text: &str) {
        self.shared.send_modify(|shared| prefix(text, MAX_PROGRESS_BYTES).clone_into(&mut shared.progress));
    }

    /// Attaches a command to the job's completion. The cluster applies the attached commands in order,
    /// in one [atomic batch](crate::Client::atomic) that also makes the job done. So they happen exactly
    /// once, however often the job runs. If one is refused, none is applied, and the attempt fails.
    ///
    /// An attempt can attach 1,023 commands. This needs cluster version 4.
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

    /// The attempt's token for [`Client::fenced`](crate::Client::fenced). `None` if the job was claimed
    /// before cluster version 4, when its token was no fence.
    pub fn fence(&self) -> Option<u64> {
        self.fence
    }

    /// The time until the worker's lease ends, unless it is renewed. After that, another worker may
    /// get the job. Time counts also while the machine is suspended.
    pub fn remaining(&self) -> Duration {
        self.renewal.borrow().remaining()
    }

    /// Waits until the work has to stop: the worker has lost the job, or stops at once. The handler then
    /// has the time of [`Worker::stop_grace`](crate::Worker::stop_grace), and its outcome is ignored.
    pub async fn lost(&self) {
        // This task keeps the channel open.
        let _ = self.shared.subscribe().wait_for(|shared| shared.is_lost).await;
    }

    /// Makes the worker ignore the handler's outcome, as if its lease had ended. Call this if you stop
    /// the work because too little time [remains](Self::remaining). If the worker can renew its lease
    /// after all, it begins the same attempt again.
    pub fn abandon(&self) {
        self.shared.send_modify(|shared| shared.is_abandoned = true);
    }
}

/// The whole characters in the first `bytes` of `text`.
pub(super) fn prefix(text: &str, bytes: usize) -> &str {
    (0..=bytes.min(text.len())).rev().find_map(|end| text.get(..end)).unwrap_or_default()
}
