//! Contains a panic in a user's code that has changed no state: a query, a hook, or the decoding of a request.
//! Only that request fails. A panic in `apply` stops the server instead.

use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_machine::panics::panic_text;

/// A contained panic. Only the log gets its message, which may quote data that the caller must not read.
#[derive(Debug, thiserror::Error)]
#[error(
    "{what} of the service {service} panicked: nothing was done. This is a bug in that code, and the server's \
     log has the cause"
)]
pub(crate) struct Panicked {
    what: &'static str,
    service: String,
}

/// Runs `work`, which is `what` of `service`, such as "a query".
#[inline]
pub(crate) fn contain<R>(what: &'static str, service: &str, work: impl FnOnce() -> R) -> Result<R, Panicked> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| {
        tracing::error!(service, what, cause = panic_text(&*panic), "panic contained, server continues");
        Panicked { what, service: service.to_owned() }
    })
}

/// Runs `decode`, which turns a request into a command of `service`.
#[inline]
pub(crate) fn decoding<R>(service: &str, decode: impl FnOnce() -> R) -> Result<R, Panicked> {
    contain("the decoder of a command", service, decode)
}
