//! Cancels or retries a job only if it still is as the caller has seen it.
//!
//! A person confirms a question, or a program works through a list, seconds after the read. Meanwhile a
//! ready job may have started, and somebody may have cancelled a dead letter.

use quorate_service::{Context, Refusal, Service as _, Tables};
use serde::{Deserialize, Serialize};

use super::Ended;
use crate::jobs::{self, Jobs, State, attempts};

/// A job as the caller has last read it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Expected {
    /// Queue name.
    #[serde(default = "jobs::default_queue")]
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = jobs::MAX_NAME_BYTES)))]
    pub queue: String,
    /// Job id.
    pub id: u64,
    /// The state that the job must have.
    pub state: State,
    /// The `token` that the job must have, which changes with each attempt. Null: any.
    #[serde(default)]
    pub token: Option<u64>,
}

impl Expected {
    /// Expects a job to be in `state`, after any number of attempts.
    pub fn new(queue: impl Into<String>, id: u64, state: State) -> Self {
        Self { queue: queue.into(), id, state, token: None }
    }
}

/// Applies `command` to the expected job, unless that has changed.
pub(super) fn apply(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    expected: &Expected,
    command: jobs::Command,
) -> Result<Ended, Refusal> {
    let Expected { queue, id, .. } = expected;
    let (job, token) = attempts::last(tables, queue, *id)?;
    if job.state != expected.state {
        return Err(Refusal::of("conflict.state").with("job", id).with_current(job.state));
    }
    if expected.token.is_some_and(|expected| expected != token) {
        return Err(Refusal::of("conflict.attempt").with("job", id).with_current(job.state));
    }
    Jobs.apply(tables, context, command)?;
    attempts::last(tables, queue, *id).map(|(job, _)| job)
}
