//! Contains a panic in a user's code that has changed no state: a query, a hook, or the decoding of a request.
//! Only that request fails. For a panic in `apply`, see [`quorate_machine::panics`].

use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_api::panics::PanicCount;
use quorate_machine::panics::{Cause, Record, panic_text};

/// A contained panic. Only the log gets its message, which may quote data that the caller must not read.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Panicked(String);

impl Panicked {
    /// Logs why `what` of `service`, such as "a query", has failed.
    pub(crate) fn log(what: &str, service: &str, cause: &Cause) -> Self {
        tracing::error!(service, what, %cause, "panic contained, server continues");
        Self(match cause {
            Cause::Panic(_) => format!(
                "{what} of the service {service} panicked: nothing was done. This is a bug in that code, and the \
                 server's log has the cause"
            ),
            Cause::Runaway | Cause::Undecodable { .. } => cause.refusal(service).detail,
        })
    }
}

/// Runs `work`, which is `what` of `service`.
#[inline]
pub(crate) fn contain<R>(what: &'static str, service: &str, work: impl FnOnce() -> R) -> Result<R, Panicked> {
    catch_unwind(AssertUnwindSafe(work))
        .map_err(|panic| Panicked::log(what, service, &Cause::Panic(panic_text(&*panic).to_owned())))
}

/// Runs `decode`, which turns a request into a command of `service`.
#[inline]
pub(crate) fn decoding<R>(service: &str, decode: impl FnOnce() -> R) -> Result<R, Panicked> {
    contain("the decoder of a command", service, decode)
}

/// What a record of skipped calls says without users' data.
pub(crate) fn count_of(record: &Record) -> PanicCount {
    let callback = record.callback.name().to_owned();
    PanicCount { service: record.service.clone(), callback, count: record.count, time_ms: record.time }
}
