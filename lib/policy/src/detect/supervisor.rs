//! Decides when a local fault detector launches its server. The detector itself handles the
//! process.
//!
//! - There is at most one process: a launch is only due while none is running.
//! - A command from the manager to launch the server names the incarnation that has ended. So a
//!   repeated command launches it only once.
//! - If the server exits soon after each launch, the pause before the next launch doubles.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// When a local fault detector launches its server again after an exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Restart {
    /// The detector launches the server at once.
    Always,
    /// The detector waits for a command from the replication manager or an operator.
    OnCommand,
    /// The detector waits for a command from an operator.
    Never,
}

impl Restart {
    /// The names of the values on the command line.
    pub const NAMES: [&str; 3] = ["always", "on-command", "never"];

    /// Parses a name from the command line.
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "always" => Some(Self::Always),
            "on-command" => Some(Self::OnCommand),
            "never" => Some(Self::Never),
            _ => None,
        }
    }
}

/// If a server exits after less than this time, it counts as a crash at its start.
const SETTLED: Duration = Duration::from_secs(10);
/// The pause after the second crash at the start in a row. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// Why a launch is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The server is held down.
    #[error("the server is held down; to start it anyway, send the request without `after`")]
    Held,
    /// Only an operator may launch the server ([`Restart::Never`]).
    #[error("this detector does not launch its server for the replication manager (--restart never)")]
    Never,
}

/// The result of a command to launch the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Launch {
    /// The server will be launched.
    Soon,
    /// Nothing to do: the server is running, or it was launched again after the named incarnation.
    Already,
}

/// Decides when to launch one server.
#[derive(Debug)]
pub struct Supervisor {
    restart: Restart,
    held: bool,
    /// The number of the last launch; 0 before the first one.
    incarnation: u64,
    /// The start of the running process.
    running: Option<Instant>,
    /// The number of crashes at the start in a row.
    crashes: u32,
    /// The time of the next launch.
    due: Option<Instant>,
}

impl Supervisor {
    /// Creates a supervisor without a process, whose first launch is due `now`.
    pub fn new(restart: Restart, now: Instant) -> Self {
        Self { restart, held: false, incarnation: 0, running: None, crashes: 0, due: Some(now) }
    }

    /// The number of the last launch; 0 before the first one.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Whether the server is held down.
    pub fn held(&self) -> bool {
        self.held
    }

    /// Whether the server's process is running.
    pub fn running(&self) -> bool {
        self.running.is_some()
    }

    /// The time of the next launch. `None` if no launch is due, as while the process is running.
    pub fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Records a launch at `now`, and returns its incarnation. The incarnation is derived from the
    /// wall clock (`wall`, in milliseconds since the Unix epoch), so it is also greater than those
    /// of an earlier detector process, unless the clock has stepped back.
    pub fn launched(&mut self, now: Instant, wall: u64) -> u64 {
        self.incarnation = wall.max(self.incarnation + 1);
        self.runs(now);
        self.incarnation
    }

    /// Records that the detector has adopted a running process. If an operator has started it, it
    /// has no incarnation (0), and gets one as if it were launched now.
    pub fn adopted(&mut self, incarnation: u64, now: Instant, wall: u64) {
        if incarnation == 0 {
            self.launched(now, wall);
            return;
        }
        self.incarnation = incarnation.max(self.incarnation);
        self.runs(now);
    }

    fn runs(&mut self, now: Instant) {
        debug_assert!(self.running.is_none(), "a server has at most one process");
        (self.running, self.due) = (Some(now), None);
    }

    /// Records that the process has exited, or that its launch failed.
    pub fn ended(&mut self, now: Instant) {
        let ran = self.running.take().map_or(Duration::ZERO, |since| now.saturating_duration_since(since));
        self.crashes = if ran >= SETTLED { 0 } else { self.crashes.saturating_add(1) };
        self.due = (self.restart == Restart::Always && !self.held).then(|| now + self.pause());
    }

    /// Schedules a launch without a command from the manager. A fenced server needs this to rejoin as
    /// a new replica: without a manager, the cluster would lose a replica for good. A node does it
    /// after every exit.
    pub fn relaunch(&mut self, now: Instant) {
        if self.restart != Restart::Never && !self.held && !self.running() {
            self.due = Some(now + self.pause());
        }
    }

    /// Holds the server down until an operator launches it.
    pub fn hold(&mut self) {
        (self.held, self.due) = (true, None);
    }

    /// Handles a command to launch the server. The replication manager passes the incarnation
    /// `after` which it wants a launch. An operator passes `None`, which also releases a server
    /// that is held down.
    ///
    /// # Errors
    /// [`Refused`] if only an operator may launch the server now.
    pub fn launch(&mut self, after: Option<u64>, now: Instant) -> Result<Launch, Refused> {
        match after {
            None => {
                (self.held, self.crashes) = (false, 0);
            }
            Some(_) if self.held => return Err(Refused::Held),
            Some(_) if self.restart == Restart::Never => return Err(Refused::Never),
            Some(after) if after != self.incarnation => return Ok(Launch::Already),
            Some(_) => {}
        }
        if self.running() {
            return Ok(Launch::Already);
        }
        if after.is_none() || self.due.is_none() {
            self.due = Some(now + self.pause());
        }
        Ok(Launch::Soon)
    }

    /// The pause before the next launch. There is none after a single crash, because any server may
    /// be killed at any time.
    fn pause(&self) -> Duration {
        match self.crashes {
            0 | 1 => Duration::ZERO,
            crashes => (FIRST_PAUSE * 2_u32.saturating_pow(crashes - 2)).min(LONGEST_PAUSE),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn crash(supervisor: &mut Supervisor, at: Instant, after: Duration) {
        supervisor.launched(at, 0);
        supervisor.ended(at + after);
    }

    #[test]
    fn the_pause_doubles_in_a_crash_loop() {
        let now = Instant::now();
        let mut supervisor = Supervisor::new(Restart::Always, now);
        assert_eq!(supervisor.due(), Some(now));
        let pauses: Vec<u128> = (0..11)
            .map(|_| {
                crash(&mut supervisor, now, Duration::ZERO);
                (supervisor.due().unwrap() - now).as_millis()
            })
            .collect();
        assert_eq!(pauses, [0, 200, 400, 800, 1_600, 3_200, 6_400, 12_800, 25_600, 30_000, 30_000]);
        crash(&mut supervisor, now, SETTLED);
        assert_eq!(supervisor.due(), Some(now + SETTLED), "this was not a crash at the start");
        assert_eq!(supervisor.incarnation(), 12);
    }

    #[test]
    fn a_repeated_command_launches_once() {
        let now = Instant::now();
        let mut supervisor = Supervisor::new(Restart::OnCommand, now);
        let first = supervisor.launched(now, 1_000);
        assert_eq!(supervisor.launch(Some(first), now), Ok(Launch::Already), "it is running");
        supervisor.ended(now + SETTLED);
        assert_eq!(supervisor.due(), None, "there was no command");
        assert_eq!(supervisor.launch(Some(first - 1), now), Ok(Launch::Already), "an earlier incarnation");
        assert_eq!(supervisor.launch(Some(first), now), Ok(Launch::Soon));
        let due = supervisor.due();
        assert_eq!(supervisor.launch(Some(first), now + SETTLED), Ok(Launch::Soon));
        assert_eq!(supervisor.due(), due, "the repetition does not delay the launch");
        let second = supervisor.launched(now, 500);
        assert_eq!(second, first + 1, "greater, although the clock has stepped back");
        supervisor.ended(now);
        assert_eq!(
            supervisor.launch(Some(first), now),
            Ok(Launch::Already),
            "this command was already executed"
        );
    }

    #[test]
    fn only_an_operator_can_launch_a_server_that_is_held_down() {
        let now = Instant::now();
        let mut supervisor = Supervisor::new(Restart::Always, now);
        let first = supervisor.launched(now, 7);
        supervisor.hold();
        supervisor.ended(now);
        assert_eq!((supervisor.due(), supervisor.held()), (None, true));
        assert_eq!(supervisor.launch(Some(first), now), Err(Refused::Held));
        assert_eq!(supervisor.launch(None, now), Ok(Launch::Soon));
        assert_eq!((supervisor.due(), supervisor.held()), (Some(now), false));
        let mut never = Supervisor::new(Restart::Never, now);
        let first = never.launched(now, 7);
        never.ended(now);
        assert_eq!(never.launch(Some(first), now), Err(Refused::Never));
        assert_eq!(never.launch(None, now), Ok(Launch::Soon));
    }

    #[test]
    fn a_fenced_server_is_launched_again_unless_an_operator_decides_otherwise() {
        let now = Instant::now();
        for (restart, hold, launched) in [
            (Restart::OnCommand, false, true),
            (Restart::Always, false, true),
            (Restart::Never, false, false),
            (Restart::OnCommand, true, false),
        ] {
            let mut supervisor = Supervisor::new(restart, now);
            supervisor.launched(now, 7);
            if hold {
                supervisor.hold();
            }
            supervisor.ended(now + SETTLED);
            supervisor.relaunch(now + SETTLED);
            assert_eq!(supervisor.due().is_some(), launched, "{restart:?} {hold}");
        }
    }

    #[test]
    fn an_adopted_process_keeps_its_incarnation() {
        let now = Instant::now();
        let mut supervisor = Supervisor::new(Restart::OnCommand, now);
        supervisor.adopted(2_000, now, 9_000);
        assert_eq!((supervisor.running(), supervisor.due(), supervisor.incarnation()), (true, None, 2_000));
        supervisor.ended(now);
        assert_eq!(supervisor.launched(now, 1_000), 2_001);
        supervisor.ended(now);
        supervisor.adopted(0, now, 9_000);
        assert_eq!(supervisor.incarnation(), 9_000, "an operator has started it");
    }
}
