//! The replies, answers and events of the service `jobs`.

#![expect(
    clippy::disallowed_types,
    reason = "the decoder for `serde(flatten)` names floats; no field has one"
)]

use serde::{Deserialize, Serialize};

use super::stored::Rates;
use super::{Counts, JobDetails, Phase, State};

/// The reply to a [`super::Command`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub enum Reply {
    /// Replies to [`super::Command::Submit`].
    Submitted {
        /// Job id.
        id: u64,
        /// The state of the job.
        state: State,
    },
    /// Replies to [`super::Command::Join`], [`super::Command::Heartbeat`] and
    /// [`super::Command::Acknowledge`].
    Standing(Standing),
    /// Replies to [`super::Command::Claim`].
    Claimed {
        /// The job; null if there is none for this worker.
        job: Option<Claim>,
        /// The state of the membership.
        standing: Standing,
    },
    /// Replies to [`super::Command::Complete`], [`super::Command::Fail`],
    /// [`super::Command::Cancel`] and [`super::Command::Retry`].
    Job {
        /// Job id.
        id: u64,
        /// The new state of the job.
        state: State,
        /// Earliest time of the next attempt, in logged milliseconds since 1970.
        due_ms: u64,
    },
    /// Replies to [`super::Command::Leave`].
    Left,
    /// Replies to [`super::Command::Purge`].
    Purged {
        /// Number of purged jobs. The service deletes them as soon as it can.
        jobs: u64,
        /// Whether the queue is deleted too. It stays if a new job arrives first.
        gone: bool,
    },
}

/// The state of a membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Standing {
    /// Member id.
    pub member: u64,
    /// The end of its lease, in logged milliseconds since 1970. An outage moves it.
    pub until_ms: u64,
    /// Time until the lease ends, in milliseconds.
    pub left_ms: u64,
    /// Fencing token of the job that the member holds; 0: none.
    pub token: u64,
    /// Number of the resize that is in progress, or else of the last one.
    pub epoch: u64,
    /// The phase of that resize.
    pub phase: Phase,
    /// Whether the phase waits for this member's acknowledgement.
    pub asked: bool,
}

/// A job as a worker gets it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Claim {
    /// Job id.
    pub id: u64,
    /// Fencing token, required to complete the job. It is larger than the token of any earlier
    /// claim. Other systems can use it to reject late requests of a worker that has lost its job.
    pub token: u64,
    /// The key; null if the job has none.
    pub key: Option<String>,
    /// Number of the attempt, from 1.
    pub attempt: u32,
    /// The text that was submitted.
    pub payload: String,
}

/// A job without its payload and result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct JobRow {
    /// Job id.
    pub id: u64,
    /// Queue name.
    pub queue: String,
    /// The key; null if the job has none.
    pub key: Option<String>,
    /// Priority, from 0 to 9. The highest runs first.
    pub priority: u8,
    /// The current state.
    pub state: State,
    /// Number of attempts begun so far.
    pub attempts: u32,
    /// Maximum number of attempts.
    pub most_attempts: u32,
    /// When it was submitted, in logged milliseconds since 1970.
    pub submitted_ms: u64,
    /// Earliest time of the next attempt, in logged milliseconds since 1970.
    pub due_ms: u64,
    /// Time of the last claim, in logged milliseconds since 1970.
    pub claimed_ms: Option<u64>,
    /// When the job ended, in logged milliseconds since 1970.
    pub ended_ms: Option<u64>,
    /// The worker of the last claim.
    pub worker: Option<String>,
    /// Fencing token of the last claim.
    pub token: u64,
    /// The last progress that any attempt reported.
    pub progress: String,
    /// The error of the last failed attempt.
    pub error: Option<String>,
}

/// The answer to the query `status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct JobStatus {
    /// The job.
    #[serde(flatten)]
    pub job: JobRow,
    /// True while `token` is valid as a fence: the job runs, and was claimed with cluster version 4 or
    /// later. Otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fence: bool,
    /// Absent if the job has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<JobDetails>,
}

/// The job in the answer to the query `result`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct TracedJob {
    /// The job.
    #[serde(flatten)]
    pub job: JobRow,
    /// Why the result of a job that is done was not stored, for example because it was too long. Otherwise absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_error: Option<String>,
    /// The traceback that belongs to `error`. Absent if the worker has sent none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub traceback: String,
    /// Absent if the job has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<JobDetails>,
}

/// A queue in the answer to the query `queues`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct QueueRow {
    /// Queue name.
    pub name: String,
    /// Number of jobs, by state.
    pub jobs: Counts,
    /// Number of workers.
    pub workers: u32,
    /// The phase of the queue's ring.
    pub phase: Phase,
}

/// A queue in the answer to the query `queues`, and whether it is paused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "QueueRow"))]
#[non_exhaustive]
pub struct QueueStatus {
    /// The queue.
    #[serde(flatten)]
    pub queue: QueueRow,
    /// Whether its jobs are kept from starting.
    #[serde(default)]
    pub paused: bool,
    /// Its rate limits. Absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rates: Option<Rates>,
}

/// A worker in the answer to the query `ring`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct MemberRow {
    /// Worker name.
    pub name: String,
    /// Member id.
    pub member: u64,
    /// When its lease ends, in logged milliseconds since 1970. An outage moves it.
    pub until_ms: u64,
    /// Id of the job that it holds; of several, the one that it has held longest.
    pub job: Option<u64>,
    /// The last progress that it reported for that job.
    pub progress: String,
    /// Number of jobs that it has completed.
    pub done: u64,
    /// Whether the current phase waits for its acknowledgement.
    pub asked: bool,
    /// Number of slots that it owns.
    pub slots: u32,
    /// The slots that it owns, as ranges of first and last slot.
    pub owns: Vec<(u32, u32)>,
    /// Number of slots that it owns once the resize is complete.
    pub next_slots: u32,
    /// Those slots, as ranges. Empty except in phase 2.
    pub next_owns: Vec<(u32, u32)>,
}

/// The answer to a [`super::Query`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(untagged)]
pub enum Answer {
    /// Answers [`super::Query::Status`].
    Status(#[cfg_attr(feature = "schemas", schemars(with = "JobStatus"))] JobRow),
    /// Answers [`super::Query::Result`].
    Result {
        /// The job.
        #[serde(flatten)]
        #[cfg_attr(feature = "schemas", schemars(with = "TracedJob"))]
        job: JobRow,
        /// The text that was submitted.
        payload: String,
        /// The result, if the job is done and has no `result_error`.
        result: Option<String>,
    },
    /// Answers [`super::Query::List`].
    List {
        /// One page of jobs.
        jobs: Vec<JobRow>,
        /// The id to pass as `after` for the next page; null if there is none.
        next: Option<u64>,
    },
    /// Answers [`super::Query::Queues`].
    Queues {
        /// One page of queues.
        #[cfg_attr(feature = "schemas", schemars(with = "Vec<QueueStatus>"))]
        queues: Vec<QueueRow>,
        /// The name to pass as `after` for the next page; null on the last page.
        next: Option<String>,
    },
    /// Answers [`super::Query::Ring`].
    Ring {
        /// Queue name.
        queue: String,
        /// Number of the resize that is in progress, or else of the last one.
        epoch: u64,
        /// The phase, from 0 to 3.
        phase: Phase,
        /// The phase as a word.
        phase_name: &'static str,
        /// Start of the phase, in logged milliseconds since 1970. An outage moves it.
        since_ms: u64,
        /// Revision at which the newest ring was computed.
        sync_revision: u64,
        /// Number of members that have not acknowledged the phase.
        pending: u32,
        /// Number of slots in the ring.
        slots: u32,
        /// Logged time of the answer, in milliseconds since 1970.
        now_ms: u64,
        /// The workers, ordered by name.
        workers: Vec<MemberRow>,
    },
    /// Answers [`super::Query::Owner`].
    Owner {
        /// The slot of the key.
        slot: u32,
        /// The worker that owns the key; null if no worker does at the moment.
        worker: Option<String>,
        /// The worker that owns the key once the resize is complete.
        next: Option<String>,
    },
}

/// The event on `ready:QUEUE`: a job can be claimed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadyEvent {
    /// Job id.
    pub job: u64,
    /// The slot of the job's key. Only the slot's owner can claim the job. Null: the job has no key,
    /// or the queue was resumed, so every worker should try.
    pub slot: Option<u32>,
}

/// The event on the topic of the queue: a job has changed its state. If it was cancelled while a
/// worker held it, `cancelled:QUEUE` has the event too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobEvent {
    /// Job id.
    pub job: u64,
    /// The new state.
    pub state: State,
    /// The worker that holds the job, or the last one that did.
    pub worker: Option<String>,
}

/// The event on `ring:QUEUE`: the ring has changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingEvent {
    /// Number of the resize.
    pub epoch: u64,
    /// The phase, from 0 to 3.
    pub phase: Phase,
    /// Number of members that have not acknowledged the phase.
    pub pending: u32,
    /// The worker that caused the event; null for `phase`.
    pub worker: Option<String>,
    /// What happened: `phase`, `joined`, `left`, `evicted`, `acknowledged` or `silent`.
    pub what: String,
}
