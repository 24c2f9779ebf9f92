//! A second process, which kills the command if the lock's holder is killed or paused.
//!
//! The watchdog reads numbers from a pipe: a deadline, the command's process group, and then later
//! deadlines. It sends SIGKILL to the group when the last deadline passes, or the pipe closes.
//! Deadlines are on `CLOCK_BOOTTIME`, which is the same in all processes, and counts a suspend.

use std::io::{self, PipeWriter, Write as _};
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use nix::sys::signal::SigSet;
use nix::time::ClockId;
use quorate_agent::process::children::{self, Own};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, ioctl_fionbio, read};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};

/// The program is a watchdog if this is its whole command line.
pub(crate) const NAME: &str = "quorate-watchdog";
/// The longest sleep between two readings of the clock, because a sleep does not count a suspend.
pub(super) const CLOCK_CHECK: Duration = Duration::from_millis(250);

/// The time since the machine has booted. Without a clock, every deadline has passed.
pub(super) fn now() -> Duration {
    ClockId::CLOCK_BOOTTIME.now().map_or(Duration::MAX, Duration::from)
}

/// The holder's handle on the watchdog. Dropping it kills the command.
pub(super) struct Watchdog {
    child: Child,
    _own: Own,
    pipe: PipeWriter,
}

impl Watchdog {
    pub(super) fn start() -> io::Result<Self> {
        let (input, pipe) = io::pipe()?;
        // A watchdog that does not read must not block the holder.
        ioctl_fionbio(&pipe, true)?;
        // This path also works after an upgrade has replaced the program's file.
        let mut command = Command::new("/proc/self/exe");
        // In a process group of its own, it misses the signals for the holder's or the command's group.
        command.arg0(NAME).process_group(0).stdin(input).stdout(Stdio::null()).stderr(Stdio::null());
        let (child, own) = children::spawn(&mut command).map_err(|error| {
            io::Error::other(format!("its watchdog, /proc/self/exe, does not start: {error}"))
        })?;
        Ok(Self { child, _own: own, pipe })
    }

    /// Replaces the deadline, which is a time like that of [`now`].
    pub(super) fn set_deadline(&self, deadline: Duration) -> io::Result<()> {
        send(&self.pipe, deadline.as_nanos().try_into().map_err(io::Error::other)?)
    }

    /// Returns a function with which a new process puts its own group under watch. The function is
    /// async-signal-safe. Set a deadline before it runs.
    pub(super) fn enlist(&self) -> io::Result<impl Fn() -> io::Result<()> + use<>> {
        let pipe = self.pipe.try_clone()?;
        Ok(move || send(&pipe, std::process::id().into()))
    }

    /// Ends the watchdog, so that it kills nothing.
    pub(super) async fn dismiss(mut self) {
        // If it was reaped, its pid may belong to another process.
        if matches!(self.child.try_wait(), Ok(None)) {
            // This only fails if it has ended.
            let _ = self.child.kill().await;
        }
    }
}

/// A write of this size to a pipe is atomic.
fn send(mut pipe: &PipeWriter, number: u64) -> io::Result<()> {
    pipe.write_all(&number.to_ne_bytes())
}

/// The whole life of the watchdog's process.
pub(crate) fn run() -> ExitCode {
    // A service manager sends SIGTERM to all processes of a service, and the command may outlast it.
    // Blocking fails only for invalid arguments.
    let _ = SigSet::all().thread_block();
    let (Some(deadline), Some(group)) = (receive(), receive()) else { return ExitCode::SUCCESS };
    // After an error, too, nobody would watch the command any more.
    let _ = await_deadline(Duration::from_nanos(deadline));
    // To the kernel, group 1 means all processes.
    let group = i32::try_from(group).ok().filter(|group| *group > 1).and_then(Pid::from_raw);
    match group.map(|group| kill_process_group(group, Signal::KILL)) {
        Some(Ok(())) => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

/// Returns when the last deadline has passed, or the pipe has closed.
fn await_deadline(mut deadline: Duration) -> io::Result<()> {
    let stdin = io::stdin();
    loop {
        let left = deadline.saturating_sub(now());
        let limit = Timespec::try_from(left.min(CLOCK_CHECK)).map_err(io::Error::other)?;
        // Even after the deadline, the pipe comes first: this process may be the one that is late.
        match poll(&mut [PollFd::new(&stdin, PollFlags::IN)], Some(&limit)) {
            Ok(0) if left.is_zero() => return Ok(()),
            Ok(0) | Err(Errno::INTR) => {}
            Ok(_) => match receive() {
                Some(later) => deadline = Duration::from_nanos(later),
                None => return Ok(()),
            },
            Err(error) => return Err(error.into()),
        }
    }
}

/// Reads one number. It bypasses the buffer of stdin, which `poll` would not see.
fn receive() -> Option<u64> {
    let mut bytes = [0; 8];
    (read(io::stdin(), &mut bytes) == Ok(8)).then(|| u64::from_ne_bytes(bytes))
}
