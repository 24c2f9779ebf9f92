//! The transcript: lines on stdout that show an operator what a process does. The log goes to
//! stderr. Times are UTC, as in the log.

use std::fmt::{Arguments, Display};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_cluster::clock::{Clock as _, SystemClock};
use quorate_cluster::node::Node;
use quorate_machine::{Checkpoint, secrets};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::timeout;

use crate::outlet;

/// Prints the transcript of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Transcript {
    /// Whether `--transcript` is set. Without it, only [`Transcript::members`] and
    /// [`Transcript::ready`] print.
    pub on: bool,
}

impl Transcript {
    /// Prints the members that a detector or the manager considers alive, also without
    /// `--transcript`.
    pub fn members(self, role: &str, names: &[String]) {
        let plural = if names.len() == 1 { "member" } else { "members" };
        let list = if names.is_empty() { String::new() } else { format!(": {}", names.join(", ")) };
        print(format_args!("{role}: {} {plural}{list}", names.len()));
    }

    /// Prints that a server is ready, also without `--transcript`.
    pub fn ready(self, name: &str) {
        print(format_args!("{name} is ready"));
    }

    /// Prints what the detector or manager `by` has noticed or done.
    pub fn event(self, by: &str, what: impl Display) {
        if self.on {
            print(format_args!("[{}] {by}: {what}", time_of_day()));
        }
    }

    /// Prints that `from` sends a heartbeat to `to`.
    pub fn heartbeat_sent(self, count: u64, from: &str, to: &str) {
        self.timed(count, format_args!("{from} sending heartbeat to {to}"));
    }

    /// Prints that `by` has received a heartbeat from `from`.
    pub fn heartbeat_received(self, count: u64, by: &str, from: &str) {
        self.timed(count, format_args!("{by} receives heartbeat from {from}"));
    }

    /// Prints the state before and after a command, if its `reply` (JSON) contains both.
    pub fn processed(self, server: &str, reply: &[u8], request: impl FnOnce() -> String) {
        if self.on
            && let Ok(change) = serde_json::from_slice::<Change>(reply)
        {
            let (time, request) = (time_of_day(), request());
            let (before, after) =
                (shown(&change.before, change.previous_length), shown(&change.after, change.length));
            print(format_args!("[{time}] my_state_{server} = {before} before processing {request}"));
            print(format_args!("[{time}] my_state_{server} = {after} after processing {request}"));
        }
    }

    /// Prints that a client sends a request to a server, also for each retry.
    pub fn sent(self, client: &str, server: &str, number: u64) {
        self.message("Sent", client, server, number, "request");
    }

    /// Prints that a client has received a reply. A refusal does not count as a reply.
    pub fn received(self, client: &str, server: &str, number: u64) {
        self.message("Received", client, server, number, "reply");
    }

    fn message(self, what: &str, client: &str, server: &str, number: u64, kind: &str) {
        if self.on {
            print(format_args!("[{}] {what} <{client}, {server}, {number}, {kind}>", time_of_day()));
            // The client's next output must come after this line.
            outlet::stdout().flush(CLIENT_LIMIT);
        }
    }

    /// Prints each change of a server's role, when it becomes ready, and its checkpoints, until the
    /// node ends.
    pub async fn follow(self, node: Node) {
        if !self.on {
            return;
        }
        let name = node.name();
        let mut checkpoints = node.checkpoints();
        let mut printed = checkpoints.borrow().last().map_or(0, |last| last.number);
        let (mut was, mut was_ready) = (None, false);
        loop {
            let mode = if node.is_passive() { "passive" } else { "active" };
            let now = (mode, if node.is_primary() { "primary" } else { "backup" });
            let ready = node.ready();
            if ready && !was_ready {
                self.ready(name);
            }
            was_ready = ready;
            // A witness is neither a primary nor a backup to clients.
            if ready && !node.is_witness() && was.replace(now) != Some(now) {
                self.timed(now.0, format_args!("[{}] {name}", now.1));
            }
            let kept = checkpoints.borrow_and_update().clone();
            kept.iter().filter(|at| at.number > printed).for_each(|at| self.checkpoint(&node, at));
            printed = kept.last().map_or(printed, |last| last.number);
            if let Ok(Err(_)) = timeout(POLL, checkpoints.changed()).await {
                return;
            }
        }
    }

    /// Prints a checkpoint as a message from the primary to the other servers: they receive it with
    /// the log.
    fn checkpoint(self, node: &Node, checkpoint: &Checkpoint) {
        let name = node.name();
        let mark = format!("checkpoint {}", checkpoint.number);
        let hash = checkpoint.hash;
        if node.is_primary() {
            for other in node.member_names().iter().filter(|other| *other != name) {
                self.timed(&mark, format_args!("[{hash:032x}] {name} sending checkpoint to {other}"));
            }
        } else if let Some(primary) = node.primary_name() {
            self.timed(&mark, format_args!("[{hash:032x}] {name} receives checkpoint from {primary}"));
        }
    }

    fn timed(self, mark: impl Display, text: Arguments<'_>) {
        if self.on {
            print(format_args!("[{}] [{mark}] {text}", time_of_day()));
        }
    }
}

/// The fields of a reply that show how a counter or a register has changed.
#[derive(Deserialize)]
struct Change {
    #[serde(rename = "previous")]
    before: Value,
    #[serde(rename = "value", alias = "text")]
    after: Value,
    /// The lengths in bytes, which a register also reports for a text that it leaves out.
    previous_length: Option<u64>,
    length: Option<u64>,
}

/// Formats a value as JSON, so that a client's text stays within its quotes. A long text is replaced by
/// its length, so that the end of the line is not cut off.
fn shown(value: &Value, length: Option<u64>) -> String {
    let json = value.to_string();
    match length {
        Some(length) if value.is_null() || json.chars().count() > VALUE_MAX => format!("({length} bytes)"),
        _ => json,
    }
}

/// How long a client waits for one of its transcript lines to be printed.
const CLIENT_LIMIT: Duration = Duration::from_secs(2);

/// How often [`Transcript::follow`] checks the role of the server.
const POLL: Duration = Duration::from_millis(100);

/// Maximum number of characters in a line. The rest is cut off.
const LINE_MAX: usize = 1_000;
/// Maximum number of characters in a value. This leaves room for the longest name of a client.
const VALUE_MAX: usize = 500;

/// Whether the transcript goes to the log instead of stdout.
static TO_LOG: AtomicBool = AtomicBool::new(false);

/// Logs the lines of the transcript from now on, instead of printing them. This is for simulations:
/// printing needs a thread.
pub fn print_to_log() {
    TO_LOG.store(true, Ordering::Relaxed);
}

/// Prints a line without waiting for stdout: a paused terminal or a pipe that nobody reads must not
/// block a server.
fn print(line: Arguments<'_>) {
    if TO_LOG.load(Ordering::Relaxed) {
        return tracing::info!("{}", one_line(line));
    }
    outlet::stdout().write(format!("{}\n", one_line(line)).into_bytes());
}

/// Replaces tokens, line separators and other hidden characters, because the line may contain text from
/// clients.
fn one_line(line: Arguments<'_>) -> String {
    secrets::redact(&line.to_string())
        .chars()
        .take(LINE_MAX)
        .map(|c| if quorate_text::is_hidden(c) { ' ' } else { c })
        .collect()
}

/// The current time in UTC, as `HH:MM:SS`.
fn time_of_day() -> String {
    let seconds = SystemClock.wall() / 1000 % 86_400;
    format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_no_token_even_where_it_is_cut() {
        let token = quorate_tls::Secret::new().unwrap().to_token();
        let line = one_line(format_args!("{}{}\n", " ".repeat(LINE_MAX - 20), *token));
        assert_eq!(line.trim(), secrets::REDACTED);
    }

    #[test]
    fn a_text_cannot_forge_a_line_or_displace_its_end() {
        let line = |text: &str| one_line(format_args!("{}", shown(&text.into(), Some(text.len() as u64))));
        assert_eq!(line("a\"\n\u{1b}\u{85}\u{2028}b"), r#""a\"\n\u001b  b""#);
        assert_eq!(line(&"x".repeat(LINE_MAX)), "(1000 bytes)");
        assert_eq!([Some(5_000), None].map(|length| shown(&Value::Null, length)), ["(5000 bytes)", "null"]);
    }
}
