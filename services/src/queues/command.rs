//! The commands, queries and replies of the service `queues`. The log stores them by position.

use serde::{Deserialize, Serialize};

use super::{Ended, Enqueue, Expected, Fail, Limit, Postpone, Rates, Renew, Renewed, Take, Taken};
use crate::jobs;
use crate::jobs::pause::Paused;

/// The least time for which a key without `unique_for_ms` lasts, in milliseconds: 24 hours.
pub const DEFAULT_UNIQUE_MS: u64 = 86_400_000;

/// A command of the service `queues`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum Command {
    /// Puts a job into a queue, unless its unique key is taken.
    Submit(Submit),
    /// Keeps the jobs of a queue from starting. Running jobs continue.
    Pause {
        /// Queue name. A new queue is created.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = jobs::MAX_NAME_BYTES)))]
        queue: String,
    },
    /// Lets the jobs of a paused queue start again.
    Resume {
        /// Queue name.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = jobs::MAX_NAME_BYTES)))]
        queue: String,
    },
    /// Puts a job into a queue, with any options.
    Enqueue(Enqueue),
    /// Gives jobs to a worker, which can hold up to 2,048, and extends its lease.
    Take(Take),
    /// Extends the lease of a worker that uses `take`, and returns the jobs that it no longer lists.
    Renew(Renew),
    /// Reports a failed attempt, with its traceback.
    Fail(Fail),
    /// Returns a running job to its queue for later. The attempt does not count.
    Postpone(Postpone),
    /// Like `enqueue`, for a job that never starts twice, whatever its `attempts` are. Where another job would run
    /// again, it becomes a dead letter.
    EnqueueOnce(Enqueue),
    /// Limits how often the attempts of a queue begin, or those of each of its keys.
    Limit(Limit),
    /// Cancels a job, unless it has changed. Then the refusal is `conflict`, and `current` has the job's state.
    /// This and the following commands need cluster version 7.
    Cancel(Expected),
    /// Returns a dead letter or a cancelled job to its queue, unless it has changed, as for `cancel`.
    Retry(Expected),
}

impl Command {
    pub(super) fn queue(&self) -> &str {
        let (Self::Submit(Submit { queue, .. })
        | Self::Pause { queue }
        | Self::Resume { queue }
        | Self::Enqueue(Enqueue { queue, .. })
        | Self::EnqueueOnce(Enqueue { queue, .. })
        | Self::Limit(Limit { queue, .. })
        | Self::Cancel(Expected { queue, .. })
        | Self::Retry(Expected { queue, .. })
        | Self::Take(Take { queue, .. })
        | Self::Renew(Renew { queue, .. })
        | Self::Fail(Fail { queue, .. })
        | Self::Postpone(Postpone { queue, .. })) = self;
        queue
    }
}

/// A job with a unique key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Submit {
    /// Queue name. A new queue is created.
    #[serde(default = "jobs::default_queue")]
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = jobs::MAX_NAME_BYTES)))]
    pub queue: String,
    /// The text that the worker gets.
    #[cfg_attr(feature = "schemas", schemars(length(max = jobs::MAX_PAYLOAD_BYTES)))]
    pub payload: String,
    /// Jobs of one key run one after the other, in the order of their submission.
    #[serde(default)]
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = crate::names::MAX_NAME_BYTES)))]
    pub key: Option<String>,
    /// Priority, from 0 to 9. The highest runs first.
    #[serde(default = "jobs::default_priority")]
    #[cfg_attr(feature = "schemas", schemars(range(max = jobs::MAX_PRIORITY)))]
    pub priority: u8,
    /// Delay before the job may start, in milliseconds.
    #[serde(default)]
    #[cfg_attr(feature = "schemas", schemars(range(max = jobs::MAX_DELAY_MS)))]
    pub delay_ms: u64,
    /// The job becomes a dead letter after this many failed attempts.
    #[serde(default = "jobs::default_attempts")]
    #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = jobs::MAX_ATTEMPTS)))]
    pub attempts: u32,
    /// Pause before the second attempt, in milliseconds. It doubles for each further attempt.
    #[serde(default = "jobs::default_backoff")]
    #[cfg_attr(feature = "schemas", schemars(range(max = jobs::MAX_BACKOFF_MS)))]
    pub backoff_ms: u64,
    /// The unique key. While it lasts, the queue takes no other job with it.
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = crate::names::MAX_NAME_BYTES)))]
    pub unique: String,
    /// How long the unique key lasts, in milliseconds of uptime. Null: 24 hours, or until the job has
    /// ended if that is later.
    #[serde(default)]
    #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = super::MAX_UNIQUE_MS)))]
    pub unique_for_ms: Option<u64>,
}

impl Submit {
    /// Creates a job with the defaults for all other fields.
    pub fn new(queue: impl Into<String>, payload: impl Into<String>, unique: impl Into<String>) -> Self {
        Self {
            queue: queue.into(),
            payload: payload.into(),
            key: None,
            priority: jobs::DEFAULT_PRIORITY,
            delay_ms: 0,
            attempts: jobs::DEFAULT_ATTEMPTS,
            backoff_ms: jobs::DEFAULT_BACKOFF_MS,
            unique: unique.into(),
            unique_for_ms: None,
        }
    }
}

impl From<Submit> for Enqueue {
    fn from(submit: Submit) -> Self {
        let Submit { queue, payload, key, priority, delay_ms, attempts, backoff_ms, unique, unique_for_ms } =
            submit;
        let unique = Some(unique);
        Self {
            key,
            priority,
            delay_ms,
            attempts,
            backoff_ms,
            unique,
            unique_for_ms,
            ..Self::new(queue, payload)
        }
    }
}

/// The reply to a [`Command`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub enum Reply {
    /// The reply to `submit`, `enqueue` and `enqueue_once`.
    Submitted(Submitted),
    /// The reply to `pause` and `resume`.
    Paused(Paused),
    /// The reply to `take`.
    Taken(Taken),
    /// The reply to `renew`.
    Renewed(Renewed),
    /// The reply to `fail`, `postpone`, `cancel` and `retry`.
    Ended(Ended),
    /// The reply to `limit`.
    Rates(Rates),
}

/// The job that a submission has created, or that already had its unique key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Submitted {
    /// Job id.
    pub id: u64,
    /// False if an earlier submission has created the job.
    pub created: bool,
}

/// A query of the service `queues`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum Query {
    /// Returns the job that has a unique key.
    Find {
        /// Queue name.
        #[serde(default = "jobs::default_queue")]
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = jobs::MAX_NAME_BYTES)))]
        queue: String,
        /// The unique key.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = crate::names::MAX_NAME_BYTES)))]
        unique: String,
    },
}

/// The answer to the query `find`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Found {
    /// Job id; null if the key is free.
    pub id: Option<u64>,
}
