//! The ways in which the code of a service can fail, and what its caller hears.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_service::Refusal;
use quorate_service::tables::{Damage, Runaway};
use serde::{Deserialize, Serialize};

use crate::ErasedService;

/// The work that one call may do: a million reads of short rows, or 64 MiB of changes.
pub(super) const MAX_WORK: u64 = 64 << 20;
/// The work that one query may do. It holds no draft in memory, and only one server runs it.
pub(crate) const MAX_QUERY_WORK: u64 = 10 * MAX_WORK;
/// Maximum length of a message in a log entry, in bytes.
const MAX_MESSAGE: usize = 512;

/// The keys of the refusals. Their texts are not part of the state.
const PANIC: &str = "panicked.service";
const RUNAWAY: &str = "panicked.runaway";
const UNDECODABLE: &str = "panicked.undecodable";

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
    pub(super) fn of_panic(payload: &(dyn Any + Send)) -> Self {
        if payload.is::<Runaway>() { Self::Runaway } else { Self::Panic(abridged(panic_text(payload))) }
    }

    /// Returns the `damage` as an error unless a user's `service` has caused it. Checksums cover the files,
    /// so a row that can be read but not decoded was written with another type.
    pub(super) fn of_damage(service: &dyn ErasedService, damage: Damage) -> Result<Self, Damage> {
        let is_own = |owner: &str| owner == service.name() && !service.is_built_in();
        match damage {
            Damage::Undecodable { service: owner, table, .. } if is_own(owner) => {
                Ok(Self::Undecodable { table: table.to_owned(), message: abridged(&damage.to_string()) })
            }
            Damage::Count { service: owner, .. } | Damage::Rule { service: owner, .. } if is_own(owner) => {
                Ok(Self::Panic(abridged(&damage.to_string())))
            }
            other => Err(other),
        }
    }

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
             changed. This is a bug in that service",
        ),
        UNDECODABLE => Some(
            "the service {service} cannot decode a row of its table {table}: nothing was changed. The fields of \
             a stored row must never change, even with #[serde(default)]. Put new fields into a new table",
        ),
        _ => None,
    }
}

/// The message of a panic.
pub fn panic_text(payload: &(dyn Any + Send)) -> &str {
    let text = payload.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("no message")
}

fn abridged(message: &str) -> String {
    message[..message.floor_char_boundary(MAX_MESSAGE)].to_owned()
}

/// Why a call of a service has no result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallError {
    /// The service has a bug.
    Failed(Cause),
    /// The server must stop.
    Damage(Damage),
}

/// Runs `work`, which calls the `service`, and changes nothing before that has returned.
pub(crate) fn contain<R>(
    service: &dyn ErasedService,
    work: impl FnOnce() -> Result<R, Damage>,
) -> Result<R, CallError> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(result)) => Ok(result),
        Ok(Err(damage)) => {
            Err(Cause::of_damage(service, damage).map_or_else(CallError::Damage, CallError::Failed))
        }
        Err(payload) => Err(CallError::Failed(Cause::of_panic(&*payload))),
    }
}
