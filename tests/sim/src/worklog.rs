//! What the clients of the job queue have done in one run. They write it, and a checker reads it.
//!
//! Each action includes a write to the journal. So the journal tells whether an action was applied,
//! and at which revision, even if its reply was lost.

use std::collections::BTreeMap;

use quorate_service::Millis;
use quorate_services::jobs::State;

use crate::journal::Id;

/// How long a unique key lasts.
pub(crate) const UNIQUE_FOR: Millis = 3_000;

#[derive(Debug, Default)]
pub(crate) struct Worklog {
    /// By the id of their write.
    pub(crate) actions: BTreeMap<Id, Action>,
    /// All events of the queue's jobs, in their order. They are read after the clients have stopped.
    pub(crate) transitions: Vec<Transition>,
}

#[derive(Debug, Clone)]
pub(crate) enum Action {
    Submit {
        key: Option<String>,
        unique: Option<String>,
    },
    Pause,
    Resume,
    /// A write with the tokens of these claims as its fences.
    Write(Vec<Claim>),
    Complete(Claim),
}

/// A job, as a worker has received it.
#[derive(Debug, Clone)]
pub(crate) struct Claim {
    pub(crate) job: u64,
    pub(crate) token: u64,
    pub(crate) worker: String,
}

/// A job has entered a state.
#[derive(Debug, Clone)]
pub(crate) struct Transition {
    pub(crate) revision: u64,
    pub(crate) job: u64,
    pub(crate) state: State,
    pub(crate) worker: Option<String>,
}
