//! The messages between a holder and its watchdog: lines of JSON on a socket pair.
//!
//! For each command, the holder sends [`Order::Start`], and then other orders. The watchdog's last
//! [`Answer`] for it is an [`ExitReport`].
//! Both run the same executable, so the format needs no version.

use std::ffi::OsString;
use std::fs::File;
use std::time::Duration;

use nix::time::ClockId;
use serde::{Deserialize, Serialize};

use super::inherited::Inherited;

/// The variable with the number of the watchdog's socket.
pub(super) const CHANNEL: &str = "QUORATE_WATCHDOG_FD";
/// The longest sleep between two readings of the clock, because a sleep does not count a suspend.
pub(super) const CLOCK_CHECK: Duration = Duration::from_millis(250);

/// The clock of deadlines. It is the same in all processes, and counts a suspend. Without a clock,
/// every deadline has passed.
pub(super) fn now() -> Duration {
    ClockId::CLOCK_BOOTTIME.now().map_or(Duration::MAX, Duration::from)
}

/// What a command shares with the holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Mode {
    /// The standard streams and the process group. To the terminal and the shell, both are one job.
    Terminal,
    /// The standard streams. A signal for the holder's group reaches the command once, as forwarded.
    Streams,
    /// Nothing: its standard streams are pipes to the holder.
    Piped,
}

impl Mode {
    /// The mode for a command that takes the place of this process.
    pub(super) fn inherited() -> Self {
        if File::open("/dev/tty").is_ok() { Self::Terminal } else { Self::Streams }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Start {
    pub(super) words: Vec<OsString>,
    /// What the command gets besides the holder's environment.
    pub(super) variables: Vec<(String, OsString)>,
    pub(super) mode: Mode,
    pub(super) inherited: Option<Inherited>,
    /// When all processes get SIGKILL, by [`now`].
    pub(super) deadline: Duration,
    /// The time between SIGTERM and SIGKILL.
    pub(super) grace: Duration,
    pub(super) linger: Duration,
    pub(super) timeout: Option<Duration>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Order {
    Start(Start),
    /// Move the deadline to this time, if that is later.
    Postpone(Duration),
    /// Forward a signal. With `to_group`, the holder's process group already has it.
    Signal {
        number: i32,
        to_group: bool,
    },
    /// End all processes, because the lease is lost.
    End,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Answer {
    /// The watchdog of an enclosing lock or job is ending the holder and the command.
    Dismissed,
    ExitReport(ExitReport),
}

#[derive(Serialize, Deserialize)]
pub(super) struct ExitReport {
    pub(super) outcome: Outcome,
    /// Lines for stderr.
    pub(super) warnings: Vec<String>,
    /// Whether the watchdog can run another command.
    pub(super) is_reusable: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Outcome {
    /// The status, as `waitpid` returns it.
    Exited(i32),
    TimedOut,
    Lost,
    NotStarted(String),
}

pub(super) fn encode(message: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(message).expect("JSON can express each message");
    line.push(b'\n');
    line
}
