//! A command in a process group of its own, with everything that it starts.
//!
//! To its terminal, such a group is a background job, so the kernel stops it when it reads the
//! terminal or changes its modes. Only then does it get the terminal. Until then, the other programs
//! of a pipeline or a script keep it.

use std::fs::File;
use std::io;

use nix::sys::signal::Signal::{SIGTTIN, SIGTTOU};
use nix::sys::signal::{SigHandler, SigSet, SigmaskHow, signal};
use quorate_agent::process::children::{self, Own};
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process_group, set_child_subreaper,
    set_parent_process_death_signal, test_kill_process_group, wait,
};
use rustix::termios::{tcgetpgrp, tcsetpgrp};
use tokio::process::{Child, Command};

use super::signals::exit_code;
use super::watchdog::Watchdog;

/// A running command. Dropping this takes the terminal back.
pub(super) struct Group {
    /// The id of the command's process, and of the group.
    id: Pid,
    /// [`Self::update`] reaps it, because tokio does not report that a child was stopped.
    _child: (Child, Own),
    /// The controlling terminal, if there is one.
    terminal: Option<File>,
    wants_terminal: bool,
    code: Option<u8>,
}

impl Group {
    /// Starts a command. Call it on a thread that outlives the command.
    pub(super) fn start(mut command: Command, watchdog: &Watchdog) -> io::Result<Self> {
        // Orphans of the command become children of this process. So none stays in the group as a zombie.
        set_child_subreaper(Some(getpid()))?;
        command.process_group(0);
        let enlist = watchdog.enlist()?;
        #[expect(unsafe_code, reason = "the command must be under watch before it runs")]
        // SAFETY: the closure only makes system calls. It allocates nothing, and installs no handler.
        unsafe {
            command.pre_exec(move || {
                // A shell ignores these in `$(…)`. Reads of the terminal would then fail, instead of stop.
                signal(SIGTTIN, SigHandler::SigDfl)?;
                signal(SIGTTOU, SigHandler::SigDfl)?;
                // In case this process and the watchdog are killed together.
                set_parent_process_death_signal(Some(Signal::KILL))?;
                enlist()
            })
        };
        let child = children::spawn(&mut command).map_err(|error| {
            io::Error::other(format!("{}: {error}", command.as_std().get_program().display()))
        })?;
        let id =
            child.0.id().and_then(|id| Pid::from_raw(id.cast_signed())).ok_or(io::ErrorKind::NotFound)?;
        let terminal = File::open("/dev/tty").ok();
        Ok(Self { id, _child: child, terminal, wants_terminal: false, code: None })
    }

    /// The exit code of the command, once [`Self::update`] has seen its end.
    pub(super) fn code(&self) -> Option<u8> {
        self.code
    }

    /// Whether all processes of the group have ended, and were reaped.
    pub(super) fn is_empty(&self) -> bool {
        test_kill_process_group(self.id) == Err(Errno::SRCH)
    }

    pub(super) fn signal(&self, signal: Signal) {
        // This fails if no process is left, or only those of another user.
        let _ = kill_process_group(self.id, signal);
    }

    /// Sends a signal that asks the processes to end. Those that are stopped must continue for that.
    pub(super) fn ask_to_end(&self, signal: Signal) {
        self.signal(signal);
        self.signal(Signal::CONT);
    }

    /// Reaps all children that have ended, and gives the terminal to the command if it waits for it.
    pub(super) fn update(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
            if pid == self.id {
                self.record(status);
            }
        }
        if self.wants_terminal && own_group().is_some_and(|own| self.pass_terminal(own, self.id)) {
            self.wants_terminal = false;
            self.signal(Signal::CONT);
        }
    }

    fn record(&mut self, status: WaitStatus) {
        match status.stopping_signal().and_then(Signal::from_named_raw) {
            // Ctrl-Z. The shell sees only this process, which must keep renewing the lock.
            Some(Signal::TSTP) => self.signal(Signal::CONT),
            Some(Signal::TTIN | Signal::TTOU) => self.wants_terminal = true,
            Some(_) => {}
            None => {
                let exited = status.exit_status().map(|code| code as u8);
                self.code = exited.or(status.terminating_signal().map(exit_code));
            }
        }
    }

    /// Makes `to` the foreground group, if `from` is. Returns whether it did.
    fn pass_terminal(&self, from: Pid, to: Pid) -> bool {
        let Some(terminal) = self.terminal.as_ref().filter(|terminal| tcgetpgrp(terminal) == Ok(from)) else {
            return false;
        };
        // Otherwise the call would stop this process, if it is in the background.
        let Ok(mask) = SigSet::from(SIGTTOU).thread_swap_mask(SigmaskHow::SIG_BLOCK) else { return false };
        let is_passed = tcsetpgrp(terminal, to).is_ok();
        mask.thread_set_mask().is_ok() && is_passed
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(own) = own_group() {
            self.pass_terminal(self.id, own);
        }
    }
}

/// The group of this process, unless it belongs to another pid namespace. rustix does not expect that.
fn own_group() -> Option<Pid> {
    Pid::from_raw(nix::unistd::getpgrp().as_raw())
}
