//! The first rule that a run breaks.

use std::backtrace::Backtrace;
use std::cell::OnceCell;
use std::fmt;

use super::process::{Process, is_zombie};
use super::trace::trace;

/// A debug assertion of openraft 0.10.2 that is wrong. The replication stream of a deposed
/// primary can see the shorter log of its successor. A release build then ends the stream, and the
/// panic does the same.
const WRONG_ASSERTION: &str = "read_log_entries received reversed range";

/// The message of the panics that a simulated user's service has on purpose.
pub(crate) const SOWN: &str = "a sown bug";

thread_local! {
    static BROKEN: OnceCell<Broken> = const { OnceCell::new() };
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Broken {
    /// A short name. Two runs with the same one count as the same failure.
    pub(crate) rule: &'static str,
    pub(crate) detail: String,
}

impl Broken {
    pub(crate) fn new(rule: &'static str, detail: impl fmt::Display) -> Self {
        Self { rule, detail: detail.to_string() }
    }
}

/// Fails the run, unless it has already failed.
pub(crate) fn fail(broken: Broken) {
    if !is_zombie() {
        trace!("BROKEN: {}: {}", broken.rule, broken.detail);
        BROKEN.with(|first| _ = first.set(broken));
    }
}

pub(crate) fn broken() -> Option<Broken> {
    BROKEN.with(|first| first.get().cloned())
}

/// Lets every panic fail the run, also one that tokio or the product catches, unless it is [`SOWN`].
pub(crate) fn fail_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        let process =
            Process::try_current().map_or("the simulator".to_owned(), |process| process.to_string());
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        let message = panic.payload_as_str().unwrap_or("no message");
        if message.contains(WRONG_ASSERTION) || message.starts_with(SOWN) {
            return trace!("ignored: {message}");
        }
        fail(Broken::new("assertion", format!("{message} ({process} at {place})")));
        trace!("{}", Backtrace::capture());
    }));
}
