//! The trace: the logs of all processes and of the simulator, with the true time.

use std::fmt;

/// Adds a line to the trace. It costs nothing unless the trace is printed.
pub(crate) use tracing::info as trace;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;

use super::process::{Process, is_zombie};
use super::time::now;

/// Prints the trace to stdout. `filter` has the syntax of `QUORATE_LOG`.
pub(crate) fn print_trace(filter: &str) {
    let prefix: fn(&mut Writer<'_>) -> fmt::Result = |line| {
        let process = Process::try_current().map(|process| process.to_string()).unwrap_or_default();
        let state = if is_zombie() { "(dead)" } else { "" };
        write!(line, "{:8.3} {process:<12}{state}", now().as_secs_f64())
    };
    let format = tracing_subscriber::fmt().with_timer(prefix).with_ansi(false).with_target(false);
    format.with_env_filter(EnvFilter::new(filter)).init();
}
