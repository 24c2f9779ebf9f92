//! Logging: writes `tracing` events and panics to stderr through the [`outlet`].

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt;
use std::io::{self, IsTerminal as _};
use std::panic::PanicHookInfo;
use std::sync::Once;
use std::time::Duration;

use quorate_cluster::repeated::Repeated;
use quorate_ports::outlet::{self, LogFormat};
use tracing::field::Field;
use tracing::{Event, Level};
use tracing_subscriber::fmt::format::{DefaultFields, Format, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, MakeWriter};
use tracing_subscriber::{EnvFilter, Registry};

/// Directives that silence dependencies at the levels `info` and `warn`, because Quorate logs the
/// same events itself. openraft logs each failed heartbeat, up to twenty a second, and logs errors
/// for the requests that its own shutdown cancels. If its core stops for another reason, the server
/// exits and logs the cause.
const QUIET: &str =
    "openraft=error,openraft::raft=off,openraft::core::heartbeat=off,openraft::core::sm::handle=off";
/// The same for the libraries that use the crate `log`. sled's errors are the only record of why its
/// background thread has failed. Its warnings are about the remains of a crash.
const QUIET_LOG: &str = "sled=error,rustls=off";
/// `jobs work` reports failed attempts itself.
const QUIET_WORKER: &str = "quorate_client::worker=error";
const LEVELS: [&str; 6] = ["error", "warn", "info", "debug", "trace", "off"];
/// The target of the client's warnings that a wait continues after an error.
const WAITING: &str = "quorate_client::waiting";
const WAITING_INTERVAL: Duration = Duration::from_secs(60);

/// Sends the log of this process to stderr, in the selected [`LogFormat`]. `directives` is a level, or a
/// list such as `quorate=debug,info`.
///
/// # Errors
/// If `directives` is invalid; the text explains why.
pub(crate) fn start(directives: &str) -> Result<(), String> {
    let directives = match directives {
        "info" | "warn" => format!("{directives},{QUIET},{QUIET_LOG},{QUIET_WORKER}"),
        other => other.to_owned(),
    };
    // `EnvFilter` takes a misspelled level for the name of a module.
    let known =
        |word: &str| word.contains('=') || LEVELS.iter().any(|level| word.eq_ignore_ascii_case(level));
    if let Some(word) = directives.split(',').find(|word| !known(word.trim())) {
        return Err(format!("{word:?} is neither a level ({}) nor TARGET=LEVEL", LEVELS.join(", ")));
    }
    let filter = EnvFilter::try_new(&directives).map_err(|error| format!("{directives}: {error}"))?;
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // Otherwise it reports a failed write to stderr with `eprintln!`, which can panic.
        .log_internal_errors(false)
        .with_writer(ToOutlet);
    // A second call in one process (a test) keeps the first log.
    let _ = match LogFormat::current() {
        LogFormat::Text => {
            subscriber.with_ansi(io::stderr().is_terminal()).event_format(Text::new()).try_init()
        }
        LogFormat::Json => subscriber.json().flatten_event(true).with_span_list(false).try_init(),
    };
    Ok(())
}

/// The usual text format, except that a wait reports an outage in a plain line, at most once in
/// [`WAITING_INTERVAL`].
struct Text {
    usual: Format,
    outages: Repeated,
}

impl Text {
    fn new() -> Self {
        Self { usual: Format::default(), outages: Repeated::every(WAITING_INTERVAL) }
    }
}

impl FormatEvent<Registry, DefaultFields> for Text {
    fn format_event(
        &self,
        context: &FmtContext<'_, Registry, DefaultFields>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        if event.metadata().target() != WAITING || *event.metadata().level() != Level::WARN {
            return self.usual.format_event(context, writer, event);
        }
        if self.outages.note().is_none() {
            return Ok(());
        }
        let mut written = Ok(());
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            if field.name() == "error" {
                written = writeln!(writer, "{value:?}; retrying");
            }
        });
        written
    }
}

/// Writes panics to the log. The standard hook writes to stderr directly, so a stderr that blocks
/// would also block the thread that panicked, and everything that waits for it.
pub(crate) fn log_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        std::panic::set_hook(Box::new(|panic| {
            // The store turns its panics into errors, which are reported elsewhere.
            if !quorate_storage::store::catches_panics() {
                outlet::stderr().write(describe(panic).into_bytes());
            }
        }))
    });
}

/// Formats a panic as a log line. It is written at every log level.
fn describe(panic: &PanicHookInfo<'_>) -> String {
    let payload = panic.payload();
    let text = payload.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("no message");
    let thread = std::thread::current();
    let at = panic.location().map(ToString::to_string).unwrap_or_default();
    let fields = [("cause", text), ("thread", thread.name().unwrap_or("unnamed")), ("at", &at)];
    let format = LogFormat::current();
    let mut lines = format.line("ERROR", "panicked", &fields);
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        lines += &format.line("ERROR", &format!("backtrace:\n{backtrace}"), &[]);
    }
    lines
}

/// Passes the line of each event to the outlet.
struct ToOutlet;

impl<'a> MakeWriter<'a> for ToOutlet {
    type Writer = Self;

    fn make_writer(&'a self) -> Self {
        Self
    }
}

impl io::Write for ToOutlet {
    /// `tracing_subscriber` writes each event with one call.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        outlet::stderr().write(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_reports_an_outage_in_one_plain_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt().event_format(Text::new()).with_writer(file.reopen().unwrap());
        tracing::subscriber::with_default(log.finish(), || {
            for error in ["no server", "still no server"] {
                tracing::warn!(target: WAITING, lock = "a", %error, "request failed, retrying");
            }
            tracing::warn!("session expired");
        });
        let text = std::fs::read_to_string(file.path()).unwrap();
        let (first, rest) = text.split_once('\n').unwrap();
        assert_eq!(first, "no server; retrying");
        assert!(rest.contains("WARN") && !rest.contains("retrying"), "{text}");
    }
}
