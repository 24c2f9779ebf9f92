//! A server's process on the real machine.

use std::ffi::{OsStr, OsString};
use std::future::pending;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use quorate_storage::ram::Memory;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::process::{Child, Command};
use tokio::sync::oneshot;

use super::{Ended, Process};
use crate::process::children::{self, Own};

/// The variable with jemalloc's options. It reads them only at the start of a process.
const ALLOCATOR_OPTIONS: &str = "_RJEM_MALLOC_CONF";
/// With fewer bytes of memory, a server returns freed memory at once. By default, jemalloc keeps it for 10 s,
/// and the copies of several flushes then add up.
const TIGHT_MEMORY: u64 = 1 << 30;

/// A process with its file descriptor (pidfd). Signals go to the descriptor, because the system can
/// reuse the pid for another process.
#[derive(Debug)]
pub struct OsProcess {
    pid: u32,
    descriptor: OwnedFd,
    end: End,
}

/// Returns the path of the installed program. If an upgrade replaced the running file, Linux
/// appends ` (deleted)` to its path.
fn current(program: PathBuf) -> PathBuf {
    match program.as_os_str().as_bytes().strip_suffix(b" (deleted)") {
        Some(path) => OsStr::from_bytes(path).into(),
        None => program,
    }
}

/// Returns the allocator's options for a server, unless the operator has `given` some.
fn allocator_options(given: Option<OsString>, memory: Memory) -> Option<OsString> {
    let is_tight = memory.limit().is_some_and(|bytes| bytes < TIGHT_MEMORY);
    given.or_else(|| is_tight.then(|| "dirty_decay_ms:0".into()))
}

/// How the detector learns that the process has exited.
#[derive(Debug)]
enum End {
    /// A child of this process.
    Child { child: Child, _own: Own },
    /// An adopted process. A thread waits for its descriptor, and sends a message when it exits.
    Adopted(oneshot::Receiver<()>),
}

impl OsProcess {
    /// Launches this program with `arguments`. The new process survives if its parent is killed.
    pub(super) fn launch(arguments: &[OsString]) -> io::Result<Self> {
        let mut command = Command::new(current(std::env::current_exe()?));
        let options = allocator_options(std::env::var_os(ALLOCATOR_OPTIONS), Memory::of_process());
        command.envs(options.map(|options| (ALLOCATOR_OPTIONS, options)));
        // In a process group of its own, the server does not get Ctrl-C from the terminal. The
        // detector stops it.
        let (mut child, own) = children::spawn(command.args(arguments).process_group(0))?;
        let pid = child.id().ok_or_else(|| io::Error::other("the process has already exited"))?;
        match descriptor(pid) {
            Ok(descriptor) => Ok(Self { pid, descriptor, end: End::Child { child, _own: own } }),
            Err(error) => {
                // Without a descriptor, the process cannot be monitored.
                child.start_kill()?;
                Err(error)
            }
        }
    }

    /// Adopts a running process, which need not be a child of this one.
    pub(super) fn adopt(pid: u32) -> io::Result<Self> {
        let descriptor = descriptor(pid)?;
        let watched = descriptor.try_clone()?;
        let (ended, end) = oneshot::channel();
        // tokio cannot wait for this descriptor without `unsafe` code.
        std::thread::Builder::new().name("adopted".to_owned()).spawn(move || {
            let mut watched = [PollFd::new(&watched, PollFlags::IN)];
            while poll(&mut watched, None) == Err(rustix::io::Errno::INTR) {}
            // The detector may be shutting down.
            let _ = ended.send(());
        })?;
        Ok(Self { pid, descriptor, end: End::Adopted(end) })
    }
}

impl Process for OsProcess {
    fn pid(&self) -> u32 {
        self.pid
    }

    fn is_adopted(&self) -> bool {
        matches!(self.end, End::Adopted(_))
    }

    async fn ended(&mut self) -> Ended {
        match &mut self.end {
            End::Child { child, .. } => match child.wait().await {
                Ok(status) => Ended { how: status.to_string(), code: status.code() },
                Err(e) => Ended { how: format!("unknown exit status: {e}"), code: None },
            },
            End::Adopted(end) => match end.await {
                Ok(()) => Ended { how: "unknown exit status: the server was adopted".to_owned(), code: None },
                // The thread failed. Missing heartbeats will show that the server is dead.
                Err(_) => pending().await,
            },
        }
    }

    fn terminate(&self) -> io::Result<()> {
        Ok(pidfd_send_signal(&self.descriptor, Signal::TERM)?)
    }

    fn kill(&self) -> io::Result<()> {
        Ok(pidfd_send_signal(&self.descriptor, Signal::KILL)?)
    }
}

fn descriptor(pid: u32) -> io::Result<OwnedFd> {
    let number = i32::try_from(pid).ok().and_then(Pid::from_raw);
    let number = number.ok_or_else(|| io::Error::other(format!("{pid} is not a valid pid")))?;
    Ok(pidfd_open(number, PidfdFlags::empty())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_has_the_default_allocator_or_the_one_that_the_operator_has_chosen() {
        assert_eq!(allocator_options(None, Memory::of(2 << 30)), None);
        assert_eq!(allocator_options(Some("".into()), Memory::of(256 << 20)), Some("".into()));
    }

    #[test]
    fn a_server_with_very_little_memory_keeps_none_that_it_has_freed() {
        assert_eq!(allocator_options(None, Memory::of(256 << 20)), Some("dirty_decay_ms:0".into()));
    }

    #[test]
    fn launches_the_new_version_after_an_upgrade() {
        let path = |text: &str| current(PathBuf::from(text));
        assert_eq!(path("/usr/bin/quorate (deleted)"), PathBuf::from("/usr/bin/quorate"));
        assert_eq!(path("/usr/bin/quorate"), PathBuf::from("/usr/bin/quorate"));
    }
}
