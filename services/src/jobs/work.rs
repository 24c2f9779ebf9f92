//! The commands of a worker that runs several jobs at once, and their replies. The log stores them by
//! position.

use serde::{Deserialize, Serialize};

use crate::jobs::{self, JobDetails, Standing, State};

/// Maximum number of jobs that one worker holds.
pub const MAX_CONCURRENCY: u32 = 2_048;
/// Maximum size of a stored traceback, in bytes. Longer ones are truncated.
pub const MAX_TRACEBACK_BYTES: usize = 16 << 10;

/// A request for jobs. Send one at a time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Take {
    /// Queue name.
    #[serde(default = "jobs::default_queue")]
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = jobs::MAX_NAME_BYTES)))]
    pub queue: String,
    /// Member id, from the `join` of the service `jobs`.
    pub member: u64,
    /// The `after` of the last reply to `take` that the worker has handled; at first 0.
    #[serde(default)]
    pub after: u64,
    /// Maximum number of jobs. One reply has at most 256, and about 128 KiB of payloads.
    pub count: u32,
}

impl Take {
    /// Creates the request.
    pub fn new(queue: impl Into<String>, member: u64, after: u64, count: u32) -> Self {
        Self { queue: queue.into(), member, after, count }
    }
}

/// The reply to `take`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Taken {
    /// The jobs. Those from a reply that the worker has missed come first.
    pub jobs: Vec<TakenJob>,
    /// The value of `after` for the next `take` and `renew`.
    pub after: u64,
    /// Whether a `take` would return something now. While a retry runs, also take again after each job.
    pub has_more: bool,
    /// The state of the membership.
    pub standing: Standing,
    /// The details of those jobs that have any. Absent if none has.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "crate::appended::or_default"
    )]
    pub details: Vec<JobDetails>,
}

/// A job as a worker gets it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct TakenJob {
    /// Job id.
    pub id: u64,
    /// Fencing token of the attempt. It is also a fence for any command.
    pub token: u64,
    /// The key; null if the job has none.
    pub key: Option<String>,
    /// Number of the attempt, from 1.
    pub attempt: u32,
    /// The text that was submitted.
    pub payload: String,
    /// The last progress that earlier attempts have reported.
    pub progress: String,
}

/// A heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Renew {
    /// Queue name.
    #[serde(default = "jobs::default_queue")]
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = jobs::MAX_NAME_BYTES)))]
    pub queue: String,
    /// Member id, from the `join` of the service `jobs`.
    pub member: u64,
    /// The `after` of the last reply to `take` that the worker has handled; at first 0.
    #[serde(default)]
    pub after: u64,
    /// The fencing tokens of the jobs that the worker still works on, at most 4,096. All its other jobs up
    /// to `after` return to the queue, and their attempts do not count.
    #[serde(default)]
    pub running: Vec<u64>,
    /// The new progress of some of these jobs.
    #[serde(default)]
    pub progress: Vec<Progress>,
    /// With false, the worker's keys move to other workers. Send it while the worker stops or hangs.
    #[serde(default = "yes")]
    pub takes_jobs: bool,
    /// Set it if the worker stops on request while its handlers still run. When its lease expires, the
    /// attempts of its jobs do not count.
    #[serde(default)]
    pub last: bool,
}

fn yes() -> bool {
    true
}

impl Renew {
    /// Creates a heartbeat without progress.
    pub fn new(queue: impl Into<String>, member: u64, after: u64, running: Vec<u64>) -> Self {
        Self {
            queue: queue.into(),
            member,
            after,
            running,
            progress: Vec::new(),
            takes_jobs: true,
            last: false,
        }
    }
}

/// How far a job is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Progress {
    /// Fencing token of the attempt.
    pub token: u64,
    /// The progress. It is truncated to 128 bytes.
    pub text: String,
}

impl Progress {
    /// Creates the report.
    pub fn new(token: u64, text: impl Into<String>) -> Self {
        Self { token, text: text.into() }
    }
}

/// The reply to `renew`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Renewed {
    /// The tokens in `running` whose jobs the worker no longer holds.
    pub lost: Vec<u64>,
    /// Whether a `take` would return something now.
    pub has_more: bool,
    /// The state of the membership.
    pub standing: Standing,
}

/// A failed attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Fail {
    /// Queue name.
    #[serde(default = "jobs::default_queue")]
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = jobs::MAX_NAME_BYTES)))]
    pub queue: String,
    /// Job id.
    pub id: u64,
    /// Fencing token of the attempt.
    pub token: u64,
    /// The cause. It is truncated to 1 KiB.
    pub error: String,
    /// The details, such as a stack trace. The first 1,000 dead letters of a queue keep 16 KiB of them.
    #[serde(default)]
    pub traceback: String,
    /// True if further attempts are useless. The job becomes a dead letter at once.
    #[serde(default)]
    pub last: bool,
    /// The last progress of the job. It is truncated to 128 bytes. Empty: unchanged.
    #[serde(default)]
    pub progress: String,
    /// True if the handler could not be stopped. The jobs of its key then wait while `renew` lists it.
    #[serde(default)]
    pub still_running: bool,
}

impl Fail {
    /// Creates a report with the defaults for all other fields.
    pub fn new(queue: impl Into<String>, id: u64, token: u64, error: impl Into<String>) -> Self {
        Self {
            queue: queue.into(),
            id,
            token,
            error: error.into(),
            traceback: String::new(),
            last: false,
            progress: String::new(),
            still_running: false,
        }
    }
}

/// An attempt that ends early, and does not count.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Postpone {
    /// Queue name.
    #[serde(default = "jobs::default_queue")]
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = jobs::MAX_NAME_BYTES)))]
    pub queue: String,
    /// Job id.
    pub id: u64,
    /// Fencing token of the attempt.
    pub token: u64,
    /// Delay before the job starts again, in milliseconds.
    #[cfg_attr(feature = "schemas", schemars(range(max = jobs::MAX_DELAY_MS)))]
    pub delay_ms: u64,
    /// The last progress of the job. It is truncated to 128 bytes. Empty: unchanged.
    #[serde(default)]
    pub progress: String,
}

impl Postpone {
    /// Creates a report without progress.
    pub fn new(queue: impl Into<String>, id: u64, token: u64, delay_ms: u64) -> Self {
        Self { queue: queue.into(), id, token, delay_ms, progress: String::new() }
    }
}

/// The reply to `fail` and `postpone`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Ended {
    /// Job id.
    pub id: u64,
    /// The new state of the job.
    pub state: State,
    /// Earliest time of the next attempt, in logged milliseconds since 1970.
    pub due_ms: u64,
}
