//! Runs the code of a service, and tells its bugs from damage.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_service::Runaway;
use quorate_service::tables::Damage;

use crate::ErasedService;
use crate::marks::Cause;

/// The work that one call or query may do: a million reads of short rows, or 64 MiB of changes.
pub(crate) const MAX_WORK: u64 = 64 << 20;
/// Maximum length of a message in a log entry, in bytes.
const MAX_MESSAGE: usize = 512;

impl Cause {
    pub(crate) fn of_panic(payload: &(dyn Any + Send)) -> Self {
        if payload.is::<Runaway>() { Self::Runaway } else { Self::Panic(abridged(panic_text(payload))) }
    }

    /// Returns the `damage` as an error unless a user's `service` has caused it. Checksums cover the files,
    /// so a row that can be read but not decoded was written with another type.
    pub(crate) fn of_damage(service: &dyn ErasedService, damage: Damage) -> Result<Self, Damage> {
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
    let damage = match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(result)) => return Ok(result),
        Ok(Err(damage)) => damage,
        Err(payload) => {
            *payload.downcast::<Damage>().map_err(|other| CallError::Failed(Cause::of_panic(&*other)))?
        }
    };
    Err(Cause::of_damage(service, damage).map_or_else(CallError::Damage, CallError::Failed))
}

/// The limit for a call of a user's service. Without a dry run it has none, but must still unwind at damage.
pub(crate) fn work_limit(service: &dyn ErasedService, most: u64) -> u64 {
    if service.has_dry_run() { most } else { u64::MAX }
}
