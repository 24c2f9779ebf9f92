//! The commands and queries of the service `jobs`, with their defaults and limits.

use serde::{Deserialize, Serialize};

use super::{Listing, Phase, State};

/// A command of the service `jobs`. Its variants and fields are final: the log stores them by
/// position, and programs match them exhaustively.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    /// Puts a job into a queue.
    Submit {
        /// Queue name. A new queue is created.
        #[serde(default = "default_queue")]
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = MAX_NAME_BYTES)))]
        queue: String,
        /// The text that the worker gets.
        #[cfg_attr(feature = "schemas", schemars(length(max = MAX_PAYLOAD_BYTES)))]
        payload: String,
        /// Jobs of one key run one after the other, in the order of their submission. The worker
        /// that owns the key runs them.
        #[serde(default)]
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = crate::names::MAX_NAME_BYTES)))]
        key: Option<String>,
        /// Priority, from 0 to 9. The highest runs first.
        #[serde(default = "default_priority")]
        #[cfg_attr(feature = "schemas", schemars(range(max = MAX_PRIORITY)))]
        priority: u8,
        /// Delay before the job may start, in milliseconds.
        #[serde(default)]
        #[cfg_attr(feature = "schemas", schemars(range(max = MAX_DELAY_MS)))]
        delay_ms: u64,
        /// The job becomes a dead letter after this many failed attempts.
        #[serde(default = "default_attempts")]
        #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = MAX_ATTEMPTS)))]
        attempts: u32,
        /// Pause before the second attempt, in milliseconds. It doubles for each further attempt,
        /// up to 5 minutes.
        #[serde(default = "default_backoff")]
        #[cfg_attr(feature = "schemas", schemars(range(max = MAX_BACKOFF_MS)))]
        backoff_ms: u64,
    },
    /// Makes a worker a member of a queue.
    Join {
        /// Queue name. A new queue is created.
        #[serde(default = "default_queue")]
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = MAX_NAME_BYTES)))]
        queue: String,
        /// Worker name, unique in the queue.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = MAX_NAME_BYTES)))]
        worker: String,
        /// The worker is presumed dead after this many milliseconds without a heartbeat.
        #[cfg_attr(feature = "schemas", schemars(range(min = MIN_LEASE_MS, max = MAX_LEASE_MS)))]
        lease_ms: u64,
        /// A random number that the worker chooses when it starts. If the reply to a join is lost,
        /// the worker joins again with the same number, and gets the membership that it already
        /// has.
        #[serde(default)]
        run: u64,
    },
    /// Ends a membership. If the member holds a job, the job returns to its queue, and the attempt
    /// does not count.
    Leave {
        /// Member id.
        member: u64,
    },
    /// Claims the next job. A member that already holds a job gets the same job again.
    /// The query `status` then returns the progress of earlier attempts.
    Claim {
        /// Member id.
        member: u64,
    },
    /// Extends a member's lease, and reports the progress of its job.
    Heartbeat {
        /// Member id.
        member: u64,
        /// Fencing token of the job that the worker is working on; 0 for none.
        #[serde(default)]
        token: u64,
        /// Progress of that job. It is truncated to 128 bytes. Empty: unchanged.
        #[serde(default)]
        progress: String,
    },
    /// Completes a job. A repeat succeeds, but in an atomic batch it is refused with `already_done`.
    Complete {
        /// Job id.
        id: u64,
        /// Fencing token of the claim.
        token: u64,
        /// The result of the job.
        #[serde(default)]
        #[cfg_attr(feature = "schemas", schemars(length(max = MAX_RESULT_BYTES)))]
        result: String,
    },
    /// Reports a failed attempt.
    Fail {
        /// Job id.
        id: u64,
        /// Fencing token of the claim.
        token: u64,
        /// The cause. It is truncated to 1 KiB.
        error: String,
        /// True if further attempts are useless. The job becomes a dead letter at once.
        #[serde(default)]
        last: bool,
    },
    /// Acknowledges a phase of a resize.
    Acknowledge {
        /// Member id.
        member: u64,
        /// Number of the resize.
        epoch: u64,
        /// The phase, from 1 to 3.
        phase: Phase,
        /// Fencing token of the job that the worker is working on; 0 for none.
        #[serde(default)]
        token: u64,
    },
    /// Cancels a job that has not ended, or a dead letter.
    Cancel {
        /// Job id.
        id: u64,
    },
    /// Returns a dead letter or a cancelled job to its queue, with all its attempts and its last
    /// progress.
    Retry {
        /// Job id.
        id: u64,
    },
    /// Deletes the done and cancelled jobs of a queue, a batch at a time. Then deletes the queue,
    /// if it has no other jobs and no workers, and is not paused.
    Purge {
        /// Queue name.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = MAX_NAME_BYTES)))]
        queue: String,
    },
}

pub(crate) fn default_queue() -> String {
    DEFAULT_QUEUE.to_owned()
}

pub(crate) fn default_priority() -> u8 {
    DEFAULT_PRIORITY
}

pub(crate) fn default_attempts() -> u32 {
    DEFAULT_ATTEMPTS
}

pub(crate) fn default_backoff() -> u64 {
    DEFAULT_BACKOFF_MS
}

/// The queue of a request that names none.
pub const DEFAULT_QUEUE: &str = "default";
/// The priority of a job without one, halfway between the lowest and the highest.
pub const DEFAULT_PRIORITY: u8 = 5;
/// The highest priority. The lowest is 0.
pub const MAX_PRIORITY: u8 = 9;
/// Default maximum number of attempts for a job.
pub const DEFAULT_ATTEMPTS: u32 = 5;
/// Upper limit for a job's maximum number of attempts.
pub const MAX_ATTEMPTS: u32 = 1_000;
/// Default pause before the second attempt, in milliseconds.
pub const DEFAULT_BACKOFF_MS: u64 = 1_000;
/// Maximum pause between two attempts, in milliseconds: 5 minutes.
pub const MAX_BACKOFF_MS: u64 = 300_000;
/// Maximum delay of a job, in milliseconds: 10 years.
pub const MAX_DELAY_MS: u64 = 315_360_000_000;
/// Minimum lease, in milliseconds.
pub const MIN_LEASE_MS: u64 = 500;
/// Maximum lease, in milliseconds: 1 hour.
pub const MAX_LEASE_MS: u64 = 3_600_000;
/// Maximum size of a payload, in bytes.
pub const MAX_PAYLOAD_BYTES: usize = 65_536;
/// Maximum size of a result, in bytes.
pub const MAX_RESULT_BYTES: usize = 65_536;
/// Maximum length of the name of a queue or a worker, in bytes.
pub const MAX_NAME_BYTES: usize = 64;
/// Maximum size of a stored error, in bytes. Longer ones are truncated.
pub const MAX_ERROR_BYTES: usize = 1_024;
/// Maximum size of a stored progress text, in bytes. Longer ones are truncated.
pub const MAX_PROGRESS_BYTES: usize = 128;
/// Maximum number of members of a queue.
pub const MAX_MEMBERS: u32 = 64;
/// Maximum number of queues.
pub const MAX_QUEUES: u64 = 10_000;
/// Maximum number of jobs in a queue that are neither done nor cancelled.
pub const MAX_OPEN: u64 = 1_000_000;
/// Number of done or cancelled jobs that each queue keeps.
pub const KEPT: u64 = 100_000;

/// A query of the service `jobs`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Query {
    /// Returns a job without its payload and result.
    Status {
        /// Job id.
        id: u64,
    },
    /// Returns a job with its payload and result.
    Result {
        /// Job id.
        id: u64,
    },
    /// Lists jobs, ordered by id.
    List {
        /// Return only jobs of this queue.
        #[serde(default)]
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = MAX_NAME_BYTES)))]
        queue: Option<String>,
        /// Return only jobs in this state.
        #[serde(default)]
        state: Option<State>,
        /// Return only jobs with an id above this one.
        #[serde(default)]
        after: u64,
        /// Maximum number of results, from 1 to 1,000.
        #[serde(default = "default_limit")]
        #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = super::query::MAX_ROWS)))]
        limit: u32,
    },
    /// Lists queues, ordered by name.
    Queues(Listing),
    /// Returns the ring of a queue: its workers, and the slots that each of them owns.
    Ring {
        /// Queue name.
        #[serde(default = "default_queue")]
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = MAX_NAME_BYTES)))]
        queue: String,
    },
    /// Returns the worker that owns a key.
    Owner {
        /// Queue name.
        #[serde(default = "default_queue")]
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = MAX_NAME_BYTES)))]
        queue: String,
        /// The key.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = crate::names::MAX_NAME_BYTES)))]
        key: String,
    },
}

fn default_limit() -> u32 {
    100
}
