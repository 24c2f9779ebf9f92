//! Contains a panic in a user's code that has changed no state: a query, a hook, or the decoding of a request.
//! Only that request fails. A panic in `apply` stops the server instead.

use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_machine::panics::panic_text;

use crate::pipeline::RequestError;

/// Runs `work`, which is `what` of `service`, such as "a query".
///
/// # Errors
/// If it panics. Only the log gets the panic's message, because it may quote data that the caller must not read.
#[inline]
pub(crate) fn contain<R>(what: &str, service: &str, work: impl FnOnce() -> R) -> Result<R, RequestError> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| {
        tracing::error!(service, what, cause = panic_text(&*panic), "panic contained, server continues");
        RequestError::panicked(what, service)
    })
}

/// Runs `decode`, which turns a request into a command of `service`.
///
/// # Errors
/// As [`contain`].
#[inline]
pub(crate) fn decoding<R>(service: &str, decode: impl FnOnce() -> R) -> Result<R, RequestError> {
    contain("the decoder of a command", service, decode)
}
