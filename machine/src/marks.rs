//! What the log and the rows say about calls of services that have failed. See [`crate::panics`].

use quorate_service::Refusal;
use serde::{Deserialize, Serialize};

/// The keys of the refusals. Their texts are not part of the state.
const PANIC: &str = "panicked.service";
const RUNAWAY: &str = "panicked.runaway";
const UNDECODABLE: &str = "panicked.undecodable";

/// What a dry run has found. It is part of the entry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Marks {
    /// The revision before the entry in the dry run. At any other, the marks prove nothing, and the entry
    /// is [void](crate::panics::is_void).
    pub revision: u64,
    /// The calls that have failed, in order.
    pub failed: Vec<Mark>,
}

/// A call that every replica skips.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// Its number among the entry's calls of users' services, from 0.
    pub call: u32,
    /// What went wrong in the dry run.
    pub cause: Cause,
}

/// Why a call of a service has failed. Entries and rows store this type, so append new variants.
///
/// Its text may quote users' data. Callers get only the [refusal](Self::refusal).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Cause {
    /// It has panicked with this message, or has found a broken rule in its tables.
    #[error("{0}")]
    Panic(String),
    /// It has exceeded the limit on its work.
    #[error("it has read or written too many rows, as an endless loop does")]
    Runaway,
    /// A row does not have the type of its table.
    #[error("{message}. The fields of a row in the table {table} must never change")]
    Undecodable {
        /// The name of the table.
        table: String,
        /// The key of the row, and the error of the codec.
        message: String,
    },
}

impl Cause {
    /// What a client of the `service` gets.
    pub fn refusal(&self, service: &str) -> Refusal {
        let refusal = match self {
            Self::Panic(_) => Refusal::of(PANIC),
            Self::Runaway => Refusal::of(RUNAWAY),
            Self::Undecodable { table, .. } => Refusal::of(UNDECODABLE).with("table", table),
        };
        refusal.with("service", service).with_status(500).rendered(refusal_text)
    }
}

pub(crate) fn refusal_text(key: &str) -> Option<&'static str> {
    match key {
        PANIC => Some(
            "the service {service} panicked: nothing was changed. This is a bug in that service, and the \
             servers' logs have the cause",
        ),
        RUNAWAY => Some(
            "the service {service} read or wrote too many rows in one call, as an endless loop does: nothing was \
             changed. This is a bug in that service. A range also counts the removed rows that it skips",
        ),
        UNDECODABLE => Some(
            "the service {service} cannot decode a row of its table {table}: nothing was changed. The fields of \
             a stored row must never change, even with #[serde(default)]. Put new fields into a new table",
        ),
        _ => None,
    }
}

/// The code of a service that the machine has called, and that has not returned yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Running {
    /// The place of the service in the registry.
    pub(crate) place: usize,
    pub(crate) callback: Callback,
    pub(crate) session: u64,
}

/// The methods of a service that the machine calls. Rows store this type, so append new variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each variant is the method of `Service` with that name")]
pub enum Callback {
    Apply,
    Tick,
    SessionEnded,
    NextDeadline,
    NextUptimeDeadline,
    Restored,
    Cloned,
}

impl Callback {
    /// The callbacks that a dry run tries.
    pub const TRIED: [Self; 5] =
        [Self::Apply, Self::Tick, Self::SessionEnded, Self::NextDeadline, Self::NextUptimeDeadline];

    /// The name of the method.
    pub fn name(self) -> &'static str {
        match self {
            Self::Apply => "apply",
            Self::Tick => "tick",
            Self::SessionEnded => "session_ended",
            Self::NextDeadline => "next_deadline",
            Self::NextUptimeDeadline => "next_uptime_deadline",
            Self::Restored => "restored",
            Self::Cloned => "cloned",
        }
    }
}
