//! The process between the holder and the command. It starts the command, and ends its processes.
//!
//! It is their subreaper, so it finds all of them, even after the holder's death. It blocks all
//! signals, and has a process group of its own. While the command runs, it waits for nothing but
//! `poll`: not for the holder, the network or stderr.

use std::io;
use std::os::fd::{FromRawFd as _, OwnedFd, RawFd};
use std::process::ExitCode;
use std::time::Duration;

use nix::libc::{SI_KERNEL, STDERR_FILENO};
use nix::sys::prctl::set_name;
use nix::sys::signal::{SigSet, Signal, kill, killpg};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{Pid, getpgid, getpgrp, getppid, getsid, setsid};
use quorate_agent::process::search_path;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{
    WaitOptions, WaitStatus, getpid, set_child_subreaper, set_parent_process_death_signal, wait,
};
use tokio::process::Command;

use super::channel::Channel;
use super::inherited::Inherited;
use super::protocol::{Answer, CHANNEL, CLOCK_CHECK, ExitReport, Mode, Order, Outcome, Start, now};
use super::signals::{Action, ENDING, FORWARDED, set_action};
use super::tree::{self, Process, RESCAN};

/// The program is a watchdog if this is its whole command line.
pub(crate) const NAME: &str = "quorate-watchdog";
/// A signal that reaches both the command and the holder can end the command this long before the
/// holder forwards it. That is no second signal, so it does not end the lingering.
const ECHO: Duration = Duration::from_millis(250);

/// The whole life of the watchdog's process. It prints the warnings with `note` if the holder is gone.
pub(crate) fn run(note: fn(&str)) -> ExitCode {
    if serve(note).is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn serve(note: fn(&str)) -> io::Result<()> {
    // The name only serves messages. With "quorate" in it, `pkill -9 quorate` would leave nobody to
    // end the command's processes.
    let _ = set_name(c"watchdog");
    let number = std::env::var(CHANNEL).ok().and_then(|number| number.parse::<RawFd>().ok());
    let mut channel = Channel::new(inherited_file(number.ok_or(io::ErrorKind::InvalidInput)?)?.into());
    // The holder ends this process, or closes the channel, when it would no longer inherit the command's daemons.
    while let Ok(order) = channel.receive() {
        // Other orders were meant for the last command.
        let Order::Start(start) = order else { continue };
        channel.set_nonblocking(true)?;
        let report = run_command(start, &mut channel);
        channel.set_nonblocking(false)?;
        let warnings = report.warnings.clone();
        if channel.send(&Answer::ExitReport(report)).is_err() {
            warnings.iter().for_each(|warning| note(warning));
        }
    }
    Ok(())
}

fn run_command(start: Start, channel: &mut Channel) -> ExitReport {
    let only = |outcome| ExitReport { outcome, warnings: Vec::new(), is_reusable: false };
    if now() >= start.deadline.saturating_sub(start.grace) {
        return only(Outcome::Lost);
    }
    match Watchdog::start(start, channel) {
        Ok(watchdog) => watchdog.supervise(),
        Err(error) => only(Outcome::NotStarted(error.to_string())),
    }
}

fn inherited_file(number: RawFd) -> io::Result<OwnedFd> {
    if number <= STDERR_FILENO {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    #[expect(unsafe_code, reason = "std has no other way to take an inherited file")]
    // SAFETY: the holder has left this descriptor open, and nothing else in this process knows it.
    let file = unsafe { OwnedFd::from_raw_fd(number) };
    fcntl_setfd(&file, FdFlags::CLOEXEC)?;
    Ok(file)
}

/// Starts the command. Without `streams`, it has the stdin, stdout and stderr of this process.
fn spawn(start: &Start, streams: Option<[OwnedFd; 3]>) -> io::Result<Pid> {
    let (program, arguments) = start.words.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut command = Command::new(program);
    command.args(arguments).env_remove(CHANNEL).envs(start.variables.iter().cloned());
    search_path::restore_for(&mut command);
    if let Some([stdin, stdout, stderr]) = streams {
        command.stdin(stdin).stdout(stdout).stderr(stderr);
    }
    if start.mode != Mode::Terminal {
        command.process_group(0);
    }
    let inherited = start.inherited;
    #[expect(unsafe_code, reason = "std cannot set a child's signal mask or its parent-death signal")]
    // SAFETY: the closure only makes system calls, and allocates nothing.
    unsafe {
        command.pre_exec(move || {
            inherited.map_or(Ok(()), Inherited::restore)?;
            // In case the holder and the watchdog are killed together.
            set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
            Ok(SigSet::empty().thread_set_mask()?)
        })
    };
    match command.as_std_mut().spawn() {
        Ok(child) => Ok(Pid::from_raw(child.id().cast_signed())),
        Err(error) => Err(io::Error::other(format!("{}: {error}", program.display()))),
    }
}

struct Watchdog<'a> {
    /// The holder's first message, with the latest deadline.
    terms: Start,
    /// `None` once the holder is gone.
    orders: Option<&'a mut Channel>,
    /// See [`super::channel::PipeEnds`].
    _readers: Option<[OwnedFd; 2]>,
    signals: SignalFd,
    holder: Pid,
    /// The process group and the session in which this process began.
    group: Pid,
    session: Pid,
    command: Pid,
    /// Set when the command is reaped. From then on, its pid may belong to another process.
    status: Option<WaitStatus>,
    reaped_at: Duration,
    /// Whether the lease is lost, or its grace period has begun. A later renewal does not reset this.
    is_lost: bool,
    /// Whether an outer watchdog has sent SIGTERM to all processes.
    is_dismissed: bool,
    /// The [`ENDING`] signal that has arrived after the end of the command.
    interrupt: Option<Signal>,
}

impl<'a> Watchdog<'a> {
    fn start(terms: Start, orders: &'a mut Channel) -> io::Result<Self> {
        set_child_subreaper(Some(getpid()))?;
        // If the holder's parent ignores SIGCHLD, the kernel would discard the exit status.
        set_action(Signal::SIGCHLD, Action::Default)?;
        let wanted = SigSet::from_iter(ENDING.into_iter().chain(FORWARDED).chain([Signal::SIGCHLD]));
        let signals = SignalFd::with_flags(&wanted, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;
        let (holder, group, session) = (getppid(), getpgrp(), getsid(None)?);
        let pipes = if terms.mode == Mode::Piped { Some(orders.take_pipes()?) } else { None };
        let (streams, readers) = pipes
            .map(|[stdin, stdout, stderr, out_reader, error_reader]| {
                ([stdin, stdout, stderr], [out_reader, error_reader])
            })
            .unzip();
        let command = spawn(&terms, streams)?;
        if terms.mode == Mode::Terminal {
            // In another group of the session, this process would look like a shell to the kernel.
            // Ctrl-Z would then stop a job that nobody can continue. Only a group's leader fails here.
            let _ = setsid();
        }
        Ok(Self {
            terms,
            orders: Some(orders),
            _readers: readers,
            signals,
            holder,
            group,
            session,
            command,
            status: None,
            reaped_at: Duration::ZERO,
            is_lost: false,
            is_dismissed: false,
            interrupt: None,
        })
    }

    /// Waits for the command, lets its other processes linger, and ends those that are left.
    fn supervise(mut self) -> ExitReport {
        let limit = now().saturating_add(self.terms.timeout.unwrap_or(Duration::MAX));
        // `poll` does not see the orders that were read together with the first message.
        self.read_orders();
        while self.status.is_none() && !self.is_lost && now() < limit {
            self.step(limit);
        }
        // An outer watchdog signals parents first. So if it has ended the command, its signal is here by now.
        self.read_signals();
        let Some(status) = self.status else {
            let outcome = if self.is_lost { Outcome::Lost } else { Outcome::TimedOut };
            let warnings = self.end(Scope::All, "the command's processes");
            return ExitReport { outcome, warnings, is_reusable: false };
        };
        let limit = limit.min(now().saturating_add(self.terms.linger));
        let has_finished = self.empties(Scope::Session, |this| {
            if this.is_lost || this.interrupt.is_some() { Duration::ZERO } else { limit }
        });
        let (outcome, scope) = match self.interrupt {
            _ if !has_finished && self.is_lost => (Outcome::Lost, Scope::All),
            // Interrupted work is no success. A signal's number is the status of a process that it ended.
            Some(signal) if !has_finished => (Outcome::Exited(signal as i32), Scope::All),
            _ if status.exited() => (Outcome::Exited(status.as_raw()), Scope::Session),
            _ => (Outcome::Exited(status.as_raw()), Scope::All),
        };
        let warnings = self.end(scope, "processes that outlived the command");
        let has_children = self.reap();
        ExitReport { outcome, warnings, is_reusable: !has_children && !self.is_dismissed }
    }

    /// Sends SIGTERM, and SIGKILL after the grace period. Returns warnings that name the processes.
    fn end(&mut self, scope: Scope, what: &str) -> Vec<String> {
        let left = self.left(scope);
        if left.is_empty() {
            return Vec::new();
        }
        // A second SIGTERM could cut a clean-up short.
        if !self.is_dismissed {
            // A process that is stopped must continue in order to end.
            for signal in [Signal::SIGTERM, Signal::SIGCONT] {
                left.iter().for_each(|process| process.signal(signal));
            }
        }
        let mut warnings = vec![format!("quorate: warning: ended {what}: {}", tree::names(&left))];
        let limit = now().saturating_add(self.terms.grace);
        if !self.empties(scope, |this| limit.min(this.terms.deadline)) {
            let survivors = tree::kill_all(|| self.left(scope));
            if !survivors.is_empty() {
                warnings.push(format!(
                    "quorate: warning: these processes still run, because they belong to another user or \
                     hang in the kernel: {}",
                    tree::names(&survivors)
                ));
            }
        }
        warnings
    }

    /// Waits until no process is left. Returns false if that has not happened by the time `limit`.
    fn empties(&mut self, scope: Scope, limit: impl Fn(&Self) -> Duration) -> bool {
        // No signal reports that a process has left the session.
        let mut pause = RESCAN;
        while !self.left(scope).is_empty() {
            if now() >= limit(self) {
                return false;
            }
            self.step(limit(self).min(now().saturating_add(pause)));
            pause = CLOCK_CHECK.min(pause * 2);
        }
        true
    }

    fn left(&mut self, scope: Scope) -> Vec<Process> {
        // Most commands leave nothing behind, and so cost no search.
        let mut left = if self.reap() { tree::descendants(|_| true) } else { Vec::new() };
        left.retain(|process| scope == Scope::All || getsid(Some(process.pid)) == Ok(self.session));
        left
    }

    /// Reaps the children that have ended. Returns whether there are others.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) => {
                    if self.status.is_none() && pid.as_raw_nonzero().get() == self.command.as_raw() {
                        (self.status, self.reaped_at) = (Some(status), now());
                    }
                }
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    }

    /// Waits for an event, at most until the time `limit`, and handles all that have happened.
    fn step(&mut self, limit: Duration) {
        let limit = if self.is_lost { limit } else { limit.min(self.grace_begins()) };
        let pause = Timespec::try_from(limit.saturating_sub(now()).min(CLOCK_CHECK)).unwrap_or_default();
        let mut sources = vec![PollFd::new(&self.signals, PollFlags::IN)];
        sources.extend(self.orders.iter().map(|orders| PollFd::new(orders, PollFlags::IN)));
        // An error only ends the wait early.
        let _ = poll(&mut sources, Some(&pause));

        // The orders are read after the clock, because this process may be the one that is late.
        let time = now();
        self.read_orders();
        self.is_lost |= time >= self.grace_begins();
        self.read_signals();
        self.reap();
    }

    fn grace_begins(&self) -> Duration {
        self.terms.deadline.saturating_sub(self.terms.grace)
    }

    fn read_orders(&mut self) {
        while let Some(orders) = &mut self.orders {
            match orders.receive() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Ok(Order::Postpone(deadline)) => self.terms.deadline = self.terms.deadline.max(deadline),
                Ok(Order::Signal { number, to_group }) => {
                    if let Ok(signal) = Signal::try_from(number) {
                        self.forward(signal, to_group);
                    }
                }
                Ok(Order::End) => self.is_lost = true,
                Ok(Order::Start(_)) | Err(_) => (self.orders, self.is_lost) = (None, true),
            }
        }
    }

    /// Drops the signals of strangers: a service manager signals the holder and the command, too.
    fn read_signals(&mut self) {
        while let Ok(Some(info)) = self.signals.read_signal() {
            let sender = Pid::from_raw(info.ssi_pid.cast_signed());
            let is_ours = || tree::descendants(|_| true).iter().any(|process| process.pid == sender);
            match Signal::try_from(info.ssi_signo.cast_signed()) {
                Ok(Signal::SIGCHLD) | Err(_) => {}
                // The terminal sent it while the command was starting.
                Ok(signal) if info.ssi_code == SI_KERNEL => self.forward(signal, false),
                // `kill $PPID` means the holder.
                Ok(signal) if is_ours() && getppid() == self.holder => _ = kill(self.holder, signal),
                // A forwarded signal does not reach this process group, so the sender is ending its command.
                Ok(Signal::SIGTERM) if tree::has_command_line(sender, NAME) => self.dismiss(),
                Ok(_) => {}
            }
        }
    }

    /// Tells the holder at once, because the outer watchdog may kill it before the command has ended.
    fn dismiss(&mut self) {
        self.is_dismissed = true;
        if let Some(orders) = &mut self.orders {
            // This only fails if the holder is gone.
            let _ = orders.send(&Answer::Dismissed);
        }
    }

    /// Sends a signal to the command's process group, without the processes of the holder's caller.
    fn forward(&mut self, signal: Signal, to_group: bool) {
        let is_ending = ENDING.contains(&signal);
        if let Some(status) = self.status {
            let is_echo = (to_group || status.signaled()) && now() < self.reaped_at.saturating_add(ECHO);
            if is_ending && !is_echo {
                self.interrupt = Some(signal);
            }
            return;
        }
        let Ok(group) = getpgid(Some(self.command)) else { return };
        let signals = std::iter::once(signal).chain(is_ending.then_some(Signal::SIGCONT));
        if group == self.command {
            // This fails if all its processes belong to another user.
            signals.for_each(|signal| _ = killpg(group, signal));
        } else if !to_group || group != self.group {
            // The search ends at the watchdog of a nested holder, which forwards the signal itself.
            let members = tree::descendants(|process| getpgid(Some(process.pid)) == Ok(group));
            signals.for_each(|signal| members.iter().for_each(|process| process.signal(signal)));
        }
    }
}

/// Which descendants must end.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    All,
    /// All but daemons, which have left the session.
    Session,
}
