//! Runs the command of `lock run`, `elect` or `jobs work`, and ends all its processes before the lock
//! or the job can pass on.
//!
//! This process is the *holder*: it renews a lease. Its child, the [`watchdog`], starts the command
//! and ends it. Each renewal postpones the watchdog's *deadline*, which is shortly before the end of
//! the client's timer. So the command also ends in time if the holder is paused or killed. If the
//! watchdog is killed, the holder inherits the processes, and kills them.

mod channel;
mod inherited;
mod pool;
mod protocol;
pub(super) mod signals;
mod tree;
pub(super) mod watchdog;

use std::ffi::OsString;
use std::future::pending;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use futures_util::FutureExt as _;
use nix::sys::signal::{Signal, kill};
use parking_lot::Mutex;
use quorate_agent::process::children;
use quorate_machine::span;
use rustix::process::{getpid, set_child_subreaper};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::pipe;
use tokio::time::sleep;

use self::channel::PipeEnds;
use self::inherited::Inherited;
pub(super) use self::pool::WatchdogPool;
use self::pool::WatchdogProcess;
use self::protocol::{Answer, CLOCK_CHECK, ExitReport, Mode, Order, Outcome, Start, encode, now};
use self::signals::Signals;
use self::tree::DYING;

/// Maximum time between SIGTERM and SIGKILL.
const MAX_GRACE: Duration = Duration::from_secs(10);
/// An upper bound on the time from the loss of a lease until [`Supervisor::run`] returns.
pub(super) const TIME_TO_END: Duration = MAX_GRACE.saturating_add(DYING.saturating_mul(5));

/// The variable by which a worker tells the processes of its attempts apart.
pub(super) const MARK: &str = "QUORATE_TOKEN";

/// Parses `--linger`.
pub(super) fn linger(text: &str) -> Result<Duration, String> {
    span::parse_in(text, &(Duration::ZERO..=Duration::from_secs(24 * 60 * 60)))
}

/// A command, and its time limits.
pub(super) struct Work {
    pub(super) words: Vec<OsString>,
    /// The TTL of the lease under which it runs.
    pub(super) ttl: Duration,
    /// How long other processes may continue after the command has exited.
    pub(super) linger: Duration,
    /// The limit for the command and the lingering together.
    pub(super) timeout: Option<Duration>,
}

/// Why a command no longer runs.
pub(super) enum Ended {
    /// It ended by itself, or by a signal that somebody else sent.
    Exited(ExitStatus),
    TimedOut,
    /// The lease was lost, or could not be renewed in time.
    Lost,
    WatchdogDied,
}

/// One command with its watchdog. If it is dropped, the watchdog ends the command.
pub(super) struct Supervisor<'a> {
    work: &'a Work,
    mode: Mode,
    variables: Vec<(String, OsString)>,
    watchdog: WatchdogProcess,
    /// Where the watchdog goes afterwards.
    pool: Option<&'a WatchdogPool>,
    /// Set until the command starts, in [`Mode::Piped`].
    pipe_ends: Option<PipeEnds>,
}

/// The holder's ends of a command's standard streams.
pub(super) struct Pipes {
    pub(super) stdin: pipe::Sender,
    pub(super) stdout: pipe::Receiver,
    pub(super) stderr: pipe::Receiver,
}

/// Keeps this process a subreaper while any watchdog runs.
struct Subreaper;

static WATCHDOGS: Mutex<usize> = Mutex::new(0);

impl Subreaper {
    fn begin() -> io::Result<Self> {
        let mut count = WATCHDOGS.lock();
        set_child_subreaper(Some(getpid()))?;
        *count += 1;
        Ok(Self)
    }
}

impl Drop for Subreaper {
    fn drop(&mut self) {
        let mut count = WATCHDOGS.lock();
        *count -= 1;
        if *count == 0 {
            // This cannot fail, because setting it has worked.
            let _ = set_child_subreaper(None);
        }
    }
}

impl<'a> Supervisor<'a> {
    /// Starts a watchdog for a command that takes the place of this process. The command also gets `variables`.
    pub(super) fn new(work: &'a Work, variables: Vec<(&str, OsString)>) -> io::Result<Self> {
        let mode = Mode::inherited();
        Ok(Self::with(work, mode, variables, WatchdogProcess::start(mode)?))
    }

    /// Like [`Self::new`], for a command whose standard streams are pipes. Its watchdog comes from `pool`.
    pub(super) fn piped(
        work: &'a Work,
        variables: Vec<(&str, OsString)>,
        pool: &'a WatchdogPool,
    ) -> io::Result<(Self, Pipes)> {
        let (their_stdin, stdin) = io::pipe()?;
        let (stdout, their_stdout) = io::pipe()?;
        let (stderr, their_stderr) = io::pipe()?;
        let ends = [
            their_stdin.into(),
            their_stdout.into(),
            their_stderr.into(),
            stdout.try_clone()?.into(),
            stderr.try_clone()?.into(),
        ];
        let pipes = Pipes {
            stdin: pipe::Sender::from_owned_fd(stdin.into())?,
            stdout: pipe::Receiver::from_owned_fd(stdout.into())?,
            stderr: pipe::Receiver::from_owned_fd(stderr.into())?,
        };
        let supervisor = Self::with(work, Mode::Piped, variables, pool.take()?);
        Ok((Self { pool: Some(pool), pipe_ends: Some(ends), ..supervisor }, pipes))
    }

    fn with(work: &'a Work, mode: Mode, variables: Vec<(&str, OsString)>, watchdog: WatchdogProcess) -> Self {
        let variables = variables.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        Self { work, mode, variables, watchdog, pool: None, pipe_ends: None }
    }

    /// Runs the command, forwards `signals` to it, and returns when its processes have ended.
    /// `remaining` reads the lease's timer, and `lost` completes if the command must end before that.
    /// `on_dismissal` is called when an enclosing lock or job begins to end this process and the command.
    /// `note` prints a warning.
    ///
    /// # Errors
    /// If the command cannot start.
    pub(super) async fn run(
        mut self,
        remaining: impl Fn() -> Duration,
        lost: impl Future<Output = ()>,
        on_dismissal: impl Fn(),
        signals: Option<&mut Signals>,
        note: fn(&str),
    ) -> io::Result<Ended> {
        let subreaper = Subreaper::begin()?;
        let begun = now();
        let report = self.follow(remaining, lost, on_dismissal, signals).await;
        if report.is_none() {
            let watchdog = self.watchdog.pid;
            let mark = self.variables.into_iter().find(|(name, _)| name == MARK).map(|(_, value)| value);
            let is_of_other_attempt = move |process: &tree::Process| {
                children::is_own(process.pid)
                    || mark.as_ref().is_some_and(|mark| process.variable(MARK).is_some_and(|it| *mark != *it))
            };
            tokio::task::spawn_blocking(move || tree::kill_orphans_of(watchdog, begun, is_of_other_attempt))
                .await?;
        }
        // In this order, init inherits the command's daemons, unless other commands run.
        drop(subreaper);
        let unneeded = match (self.pool, &report) {
            (Some(pool), Some(ExitReport { is_reusable: true, .. })) => pool.keep(self.watchdog),
            _ => Some(self.watchdog),
        };
        if let Some(mut watchdog) = unneeded {
            // This only fails if the watchdog has ended.
            let _ = watchdog.child.kill().await;
        }

        let Some(ExitReport { outcome, warnings, .. }) = report else { return Ok(Ended::WatchdogDied) };
        warnings.iter().for_each(|warning| note(warning));
        match outcome {
            Outcome::Exited(status) => Ok(Ended::Exited(ExitStatus::from_raw(status))),
            Outcome::TimedOut => Ok(Ended::TimedOut),
            Outcome::Lost => Ok(Ended::Lost),
            Outcome::NotStarted(cause) => Err(io::Error::other(cause)),
        }
    }

    /// Sends orders until the watchdog reports. Returns `None` if it dies before that.
    async fn follow(
        &mut self,
        remaining: impl Fn() -> Duration,
        lost: impl Future<Output = ()>,
        on_dismissal: impl Fn(),
        mut signals: Option<&mut Signals>,
    ) -> Option<ExitReport> {
        let Work { ref words, ttl, linger, timeout } = *self.work;
        let (grace, margin) = (MAX_GRACE.min(ttl / 5), DYING.min(ttl / 20));
        // In this order, a pause between the two readings makes the deadline earlier, never later.
        let deadline = move || now().saturating_add(remaining().saturating_sub(margin));
        let start = Start {
            words: words.clone(),
            variables: self.variables.clone(),
            mode: self.mode,
            inherited: Inherited::at_start(),
            deadline: deadline(),
            grace,
            linger,
            timeout,
        };
        if let Some(ends) = self.pipe_ends.take() {
            // Without them, the watchdog reports that the command has not started.
            let _ = channel::send_pipes(self.watchdog.channel.get_ref(), ends).await;
        }
        self.send(encode(&Order::Start(start))).await;

        let (mut lost, mut line) = (pin!(lost.fuse()), Vec::new());
        loop {
            let signal = async {
                match &mut signals {
                    Some(signals) => signals.next().await,
                    None => pending().await,
                }
            };
            tokio::select! {
                _ = self.watchdog.channel.read_until(b'\n', &mut line) => {
                    match serde_json::from_slice::<Answer>(&std::mem::take(&mut line)).ok()? {
                        Answer::Dismissed => on_dismissal(),
                        Answer::ExitReport(report) => return Some(report),
                    }
                }
                () = &mut lost => self.send(encode(&Order::End)).await,
                received = signal => {
                    let order = Order::Signal { number: received.signal as i32, to_group: received.to_group };
                    self.send(encode(&order)).await;
                }
                () = sleep(margin.min(CLOCK_CHECK)) => {}
            }
            let order = Order::Postpone(deadline());
            self.send(encode(&order)).await;
        }
    }

    /// Errors mean that the watchdog has died, which the next read shows.
    async fn send(&mut self, line: Vec<u8>) {
        // A watchdog that somebody has paused would protect nothing.
        let _ = kill(self.watchdog.pid, Signal::SIGCONT);
        let _ = self.watchdog.channel.write_all(&line).await;
    }
}
