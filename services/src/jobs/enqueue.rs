//! A new job with all its options. The log and the schedules store it by position.

use serde::{Deserialize, Serialize};

use crate::jobs;

/// Maximum of `max_backoff_ms`: 30 days.
pub const LONGEST_BACKOFF_MS: u64 = 30 * 86_400_000;
/// Maximum of `unique_for_ms`: 10 years.
pub const MAX_UNIQUE_MS: u64 = jobs::MAX_DELAY_MS;

/// A new job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Enqueue {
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
    /// Pause before the second attempt, in milliseconds. It doubles for each further attempt. Above
    /// 5 minutes, it needs a `max_backoff_ms` that is at least as long.
    #[serde(default = "jobs::default_backoff")]
    #[cfg_attr(feature = "schemas", schemars(range(max = LONGEST_BACKOFF_MS)))]
    pub backoff_ms: u64,
    /// The longest pause between two attempts, in milliseconds. Each pause is then shortened at random, by
    /// up to half. Null: 5 minutes, without jitter.
    #[serde(default)]
    #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = LONGEST_BACKOFF_MS)))]
    pub max_backoff_ms: Option<u64>,
    /// A unique key. While it lasts, the queue takes no other job with it.
    #[serde(default)]
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = crate::names::MAX_NAME_BYTES)))]
    pub unique: Option<String>,
    /// How long the unique key lasts, in milliseconds of uptime. Null: 24 hours, or until the job has
    /// ended if that is later.
    #[serde(default)]
    #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = MAX_UNIQUE_MS)))]
    pub unique_for_ms: Option<u64>,
    /// With true, the unique key lasts exactly until the job has ended.
    #[serde(default)]
    pub unique_while_pending: bool,
}

impl Enqueue {
    /// Creates a job with the defaults for all other fields.
    pub fn new(queue: impl Into<String>, payload: impl Into<String>) -> Self {
        Self {
            queue: queue.into(),
            payload: payload.into(),
            key: None,
            priority: jobs::DEFAULT_PRIORITY,
            delay_ms: 0,
            attempts: jobs::DEFAULT_ATTEMPTS,
            backoff_ms: jobs::DEFAULT_BACKOFF_MS,
            max_backoff_ms: None,
            unique: None,
            unique_for_ms: None,
            unique_while_pending: false,
        }
    }
}
