//! Runs a command, and ends its process group before the lock can pass on.
//!
//! Each renewal postpones the *deadline*, which is shortly before the end of the client's timer. The
//! group gets SIGTERM a grace period before the deadline, and SIGKILL at the deadline. The watchdog
//! sends that SIGKILL if this process cannot.

use std::io;
use std::time::Duration;

use quorate_client::LockGuard;
use rustix::process::Signal;
use tokio::process::Command;
use tokio::time::timeout;

use super::group::Group;
use super::signals::{ENDING, FORWARDED, Signals};
use super::watchdog::{CLOCK_CHECK, Watchdog, now};

/// Maximum time between SIGTERM and SIGKILL.
const MAX_GRACE: Duration = Duration::from_secs(10);
/// Maximum time for killed processes to end. One that takes longer hangs in the kernel.
const DYING: Duration = Duration::from_secs(1);

/// Why a command no longer runs.
pub(super) enum Ended {
    /// It ended with this exit code, while the lock was held.
    Exited(u8),
    Lost(Loss),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Loss {
    #[error("it could not be renewed in time, or was released by force")]
    NotHeld,
    #[error("the watchdog process does not respond: {0}")]
    NoWatchdog(io::Error),
}

struct Supervisor<'a> {
    guard: &'a LockGuard,
    watchdog: Watchdog,
    signals: Signals,
    /// When the group gets SIGKILL, as a time like that of [`now`].
    deadline: Duration,
    /// The time between SIGTERM and the deadline.
    grace: Duration,
    /// The time between the deadline and the end of the client's timer.
    margin: Duration,
}

/// Runs `command` under the lock, and returns when its process group has ended.
pub(super) async fn run(
    guard: &LockGuard,
    ttl: Duration,
    command: Command,
    signals: Signals,
) -> io::Result<Ended> {
    let mut supervisor = Supervisor {
        guard,
        watchdog: Watchdog::start()?,
        signals,
        deadline: Duration::MAX,
        grace: MAX_GRACE.min(ttl / 5),
        margin: DYING.min(ttl / 20),
    };
    let ended = supervisor.run(command).await;
    supervisor.watchdog.dismiss().await;
    ended
}

impl Supervisor<'_> {
    async fn run(&mut self, command: Command) -> io::Result<Ended> {
        self.signals.listen(Signal::CHILD)?;
        // With a handler, Ctrl-Z does not stop the renewals.
        self.signals.listen(Signal::TSTP)?;
        if let Err(loss) = self.postpone() {
            return Ok(Ended::Lost(loss));
        }
        let mut group = Group::start(command, &self.watchdog)?;
        let ended = self.watch(&mut group).await;
        self.end(&mut group).await;
        Ok(ended)
    }

    /// Waits until the command exits, or the lock is lost.
    async fn watch(&mut self, group: &mut Group) -> Ended {
        loop {
            self.step(group, self.margin).await;
            // This comes first, because the watchdog may have caused the exit.
            if let Err(loss) = self.postpone() {
                return Ended::Lost(loss);
            }
            if let Some(code) = group.code() {
                return Ended::Exited(code);
            }
        }
    }

    /// Moves the deadline as far as the renewals allow. Fails if the grace period must begin.
    fn postpone(&mut self) -> Result<(), Loss> {
        // In this order, a pause between the two readings makes the deadline earlier, never later.
        let (time, left) = (now(), self.guard.remaining().saturating_sub(self.margin));
        if left <= self.grace {
            return Err(Loss::NotHeld);
        }
        let deadline = time.saturating_add(left);
        self.watchdog.set_deadline(deadline).map_err(Loss::NoWatchdog)?;
        // After a pause, the watchdog may have acted on the previous deadline.
        if now() >= self.deadline {
            return Err(Loss::NotHeld);
        }
        self.deadline = deadline;
        Ok(())
    }

    /// Ends all processes that are left in the group.
    async fn end(&mut self, group: &mut Group) {
        if group.is_empty() {
            return;
        }
        group.ask_to_end(Signal::TERM);
        if !self.empties_by(group, self.deadline.min(now().saturating_add(self.grace))).await {
            group.signal(Signal::KILL);
            self.empties_by(group, now().saturating_add(DYING)).await;
        }
    }

    /// Waits until the group is empty. Returns false if that has not happened by `time`.
    async fn empties_by(&mut self, group: &mut Group, time: Duration) -> bool {
        while !group.is_empty() {
            let left = time.saturating_sub(now());
            if left.is_zero() {
                return false;
            }
            self.step(group, left).await;
        }
        true
    }

    /// Waits at most `limit` for a signal, and handles it.
    async fn step(&mut self, group: &mut Group, limit: Duration) {
        match timeout(limit.min(CLOCK_CHECK), self.signals.next()).await {
            Ok(signal) if ENDING.contains(&signal) => group.ask_to_end(signal),
            Ok(signal) if FORWARDED.contains(&signal) => group.signal(signal),
            _ => {}
        }
        group.update();
    }
}
