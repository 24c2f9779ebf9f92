//! The commands, queries and answers of the service `schedules`. The log stores them by position.

use serde::{Deserialize, Serialize};

use crate::jobs;
use crate::queues::Enqueue;

/// Maximum number of schedules.
pub const MAX_SCHEDULES: u32 = 1_000;
/// Minimum of `every_ms`.
pub const MIN_EVERY_MS: u64 = 1_000;
/// Maximum of `every_ms`: 10 years.
pub const MAX_EVERY_MS: u64 = jobs::MAX_DELAY_MS;
/// Maximum length of `cron` and of `tz`, in bytes.
pub const MAX_CRON_BYTES: usize = 256;

/// A command of the service `schedules`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum Command {
    /// Adds a schedule, or replaces one of the same name and queue. With the same timing, no slot is missed.
    Add(Schedule),
    /// Removes a schedule. The jobs that it has submitted stay.
    Remove(Named),
    /// Keeps a schedule from firing.
    Pause(Named),
    /// Lets a schedule fire again, from its next slot on. The caller becomes its author.
    Resume(Named),
    /// Only the primary sends this. It submits the job of a slot, and stores the next slot.
    Fire(Fire),
    /// Only the primary sends this. It pauses a schedule because of an error.
    Suspend(Suspend),
    /// Submits the job of a schedule now, even if that is paused. Its slots stay.
    Run(Named),
    /// Like `run`, `pause` or `resume`, unless the schedule has changed since the caller listed it. Then the
    /// refusal is `conflict`. Needs cluster version 7.
    Change(Change),
}

/// An action on a schedule as the caller has listed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Change {
    /// Name of the schedule.
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = jobs::MAX_NAME_BYTES)))]
    pub name: String,
    /// Its queue.
    #[serde(default = "jobs::default_queue")]
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = jobs::MAX_NAME_BYTES)))]
    pub queue: String,
    /// What to do.
    pub action: Action,
    /// The `revision` that the schedule must have.
    pub revision: u64,
    /// Whether it must be paused, or must not be.
    pub paused: bool,
}

/// What `change` does to a schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Action {
    /// Submits its job now.
    Run,
    /// Keeps it from firing.
    Pause,
    /// Lets it fire again.
    Resume,
}

/// A job that is submitted again and again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Schedule {
    /// Name of the schedule, unique in the cluster.
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = jobs::MAX_NAME_BYTES)))]
    pub name: String,
    /// When it fires.
    pub timing: Timing,
    /// The job that it submits.
    pub job: Enqueue,
}

impl Schedule {
    /// Creates a schedule.
    pub fn new(name: impl Into<String>, timing: Timing, job: Enqueue) -> Self {
        Self { name: name.into(), timing, job }
    }
}

/// The slots of a schedule. It has either `cron` or `every_ms`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Timing {
    /// A cron expression with five fields, such as `0 3 * * *`.
    #[serde(default)]
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = MAX_CRON_BYTES)))]
    pub cron: Option<String>,
    /// The IANA time zone of `cron`, such as `Europe/Berlin`. Null: UTC.
    #[serde(default)]
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = MAX_CRON_BYTES)))]
    pub tz: Option<String>,
    /// An interval, in milliseconds. The slots are its multiples since 1970.
    #[serde(default)]
    #[cfg_attr(feature = "schemas", schemars(range(min = MIN_EVERY_MS, max = MAX_EVERY_MS)))]
    pub every_ms: Option<u64>,
}

impl Timing {
    /// The times that match a cron expression in a time zone, by default UTC.
    pub fn cron(expression: impl Into<String>, tz: Option<String>) -> Self {
        Self { cron: Some(expression.into()), tz, every_ms: None }
    }

    /// The multiples of an interval since 1970.
    pub fn every(milliseconds: u64) -> Self {
        Self { cron: None, tz: None, every_ms: Some(milliseconds) }
    }
}

/// Selects a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Named {
    /// Name of the schedule.
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = jobs::MAX_NAME_BYTES)))]
    pub name: String,
    /// Its queue. Without it, the caller needs the permission for all queues.
    #[serde(default)]
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = jobs::MAX_NAME_BYTES)))]
    pub queue: Option<String>,
}

impl Named {
    /// Selects the schedule `name`, if it belongs to `queue`.
    pub fn new(name: impl Into<String>, queue: Option<String>) -> Self {
        Self { name: name.into(), queue }
    }
}

/// A step from one slot to the next.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Fire {
    /// Name of the schedule.
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = jobs::MAX_NAME_BYTES)))]
    pub name: String,
    /// The `revision` of the schedule.
    pub revision: u64,
    /// The stored next slot. Null: there is none yet, and no job is submitted.
    pub slot_ms: Option<u64>,
    /// The first slot that is still ahead.
    pub next_ms: u64,
}

/// An error that keeps a schedule from firing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Suspend {
    /// Name of the schedule.
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = jobs::MAX_NAME_BYTES)))]
    pub name: String,
    /// The `revision` of the schedule.
    pub revision: u64,
    /// The cause, of up to 1 KiB.
    pub error: String,
}

/// The reply to a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Changed {
    /// False if the schedule already was as requested.
    pub changed: bool,
    /// After `run`: the new job, or the one that has its unique key. Otherwise absent.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "crate::appended::or_default"
    )]
    pub job: Option<u64>,
}

/// A query of the service `schedules`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum Query {
    /// Lists schedules, ordered by name.
    List {
        /// Return only the schedules of this queue.
        #[serde(default)]
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = jobs::MAX_NAME_BYTES)))]
        queue: Option<String>,
        /// Return only names after this one. Pass the `next` of a page to get the following page.
        #[serde(default)]
        after: Option<String>,
    },
}

/// The answer to the query `list`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Listed {
    /// One page of schedules.
    pub schedules: Vec<ScheduleRow>,
    /// The name to pass as `after` for the next page; null on the last page.
    pub next: Option<String>,
}

/// A schedule and its state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ScheduleRow {
    /// Name of the schedule.
    pub name: String,
    /// When it fires.
    pub timing: Timing,
    /// The job that it submits.
    pub job: Enqueue,
    /// The revision at which it was last added or resumed.
    pub revision: u64,
    /// Whether it is kept from firing.
    pub paused: bool,
    /// Why the primary has paused it.
    pub error: Option<String>,
    /// Its next slot, in milliseconds since 1970. Null while it is paused, and briefly after a change.
    pub next_ms: Option<u64>,
    /// The last slot that has fired, in milliseconds since 1970.
    pub last_ms: Option<u64>,
    /// The job of that slot.
    pub last_job: Option<u64>,
}
