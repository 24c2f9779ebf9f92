//! Starts watchdogs, and keeps those of a worker for its next jobs.
//!
//! A watchdog is this whole program, which takes several times as long to start as a small command. It can serve
//! again if no process of its last command is left, because it then has no children to confuse with the next one's.

use std::io;
use std::os::fd::AsRawFd as _;
use std::process::Stdio;

use nix::sys::signal::SigSet;
use nix::unistd::Pid;
use parking_lot::Mutex;
use quorate_agent::process::children::{self, Own};
use rustix::io::{FdFlags, fcntl_setfd};
use tokio::io::BufReader;
use tokio::net::UnixStream;
use tokio::process::{Child, Command};

use super::protocol::{CHANNEL, Mode};
use super::watchdog;

/// Maximum number of idle watchdogs. Each takes a process and about 2 MiB.
const MAX_IDLE: usize = 64;

/// The holder's handle on a watchdog. If it is dropped, the watchdog ends its command, and exits.
pub(super) struct WatchdogProcess {
    pub(super) child: Child,
    pub(super) pid: Pid,
    pub(super) channel: BufReader<UnixStream>,
    _own: Own,
}

impl WatchdogProcess {
    /// Starts a watchdog. Its commands inherit the open files of this process.
    pub(super) fn start(mode: Mode) -> io::Result<Self> {
        let (channel, theirs) = std::os::unix::net::UnixStream::pair()?;
        channel.set_nonblocking(true)?;
        let channel = BufReader::new(UnixStream::from_std(channel)?);
        // This path also works after an upgrade has replaced the program's file.
        let mut command = Command::new("/proc/self/exe");
        command.arg0(watchdog::NAME).env(CHANNEL, theirs.as_raw_fd().to_string());
        if mode != Mode::Terminal {
            command.process_group(0);
        }
        if mode == Mode::Piped {
            command.stdin(Stdio::null()).stdout(Stdio::null());
        }
        #[expect(unsafe_code, reason = "std cannot pass a further file or a signal mask to a child")]
        // SAFETY: the closure only makes system calls, and allocates nothing.
        unsafe {
            command.pre_exec(move || {
                SigSet::all().thread_block()?;
                Ok(fcntl_setfd(&theirs, FdFlags::empty())?)
            })
        };
        let (child, own) = children::spawn(&mut command).map_err(|error| {
            io::Error::other(format!("its watchdog, /proc/self/exe, does not start: {error}"))
        })?;
        let pid = Pid::from_raw(child.id().ok_or(io::ErrorKind::NotFound)?.cast_signed());
        Ok(Self { child, pid, channel, _own: own })
    }
}

/// The idle watchdogs of a worker.
#[derive(Default)]
pub(crate) struct WatchdogPool(Mutex<Vec<WatchdogProcess>>);

impl WatchdogPool {
    /// Returns an idle watchdog that nobody has killed, or else a new one.
    pub(super) fn take(&self) -> io::Result<WatchdogProcess> {
        while let Some(mut idle) = self.pop() {
            if matches!(idle.child.try_wait(), Ok(None)) {
                return Ok(idle);
            }
        }
        WatchdogProcess::start(Mode::Piped)
    }

    fn pop(&self) -> Option<WatchdogProcess> {
        self.0.lock().pop()
    }

    /// Keeps a watchdog that has no children. Returns it if the pool is full.
    pub(super) fn keep(&self, watchdog: WatchdogProcess) -> Option<WatchdogProcess> {
        let mut idle = self.0.lock();
        if idle.len() >= MAX_IDLE {
            return Some(watchdog);
        }
        idle.push(watchdog);
        None
    }
}
