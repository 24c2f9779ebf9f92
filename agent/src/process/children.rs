//! Starts child processes, and reaps orphans.
//!
//! Process 1 of a container inherits every process whose parent has exited, and must reap it;
//! otherwise, it remains a zombie. Children of this process are different: tokio waits for them and
//! needs their exit status, so this module never reaps them.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;
use parking_lot::{Mutex, MutexGuard};
use tokio::process::{Child, Command};

/// Interval between two searches for orphans that have exited.
const POLL: Duration = Duration::from_millis(200);

/// Process ids of the children that tokio waits for.
static OWN: Mutex<BTreeSet<i32>> = Mutex::new(BTreeSet::new());

fn own() -> MutexGuard<'static, BTreeSet<i32>> {
    OWN.lock()
}

/// Keeps a child process from being reaped as an orphan. Drop it after waiting for the child, or if
/// its exit status is not needed.
#[derive(Debug)]
pub struct Own(Option<i32>);

impl Drop for Own {
    fn drop(&mut self) {
        if let Some(pid) = self.0 {
            own().remove(&pid);
        }
    }
}

/// Starts a child process. Every child must be started by this function, or it may be reaped as an
/// orphan.
///
/// # Errors
/// As [`Command::spawn`].
pub fn spawn(command: &mut Command) -> io::Result<(Child, Own)> {
    crate::process::search_path::restore_for(command);
    // The lock is held until the child is recorded, because the child may exit at once.
    let mut own = own();
    let child = command.spawn()?;
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok());
    own.extend(pid);
    Ok((child, Own(pid)))
}

/// Whether [`spawn`] has started this process.
pub fn is_own(pid: Pid) -> bool {
    own().contains(&pid.as_raw())
}

/// If this is process 1, starts a thread that reaps orphans.
pub fn reap_as_init() {
    if std::process::id() == 1 {
        reap_orphans();
    }
}

/// Starts a thread that reaps orphans, for a process that inherits them.
pub fn reap_orphans() {
    let reaping = std::thread::Builder::new().name("reaper".to_owned()).spawn(|| {
        loop {
            while reap_one() {}
            std::thread::sleep(POLL);
        }
    });
    if let Err(error) = reaping {
        tracing::warn!(%error, "cannot start the thread that reaps orphans");
    }
}

/// Reaps an orphan that has exited. Returns false if there is none, or if the next process to reap
/// is a child of our own. tokio reaps that child, so a later call finds the orphans after it.
fn reap_one() -> bool {
    let own = own();
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG;
    let ended = match waitid(Id::All, flags | WaitPidFlag::WNOWAIT) {
        Ok(WaitStatus::Exited(pid, _) | WaitStatus::Signaled(pid, ..)) => pid,
        Err(Errno::EINTR) => return true,
        Ok(_) | Err(_) => return false,
    };
    if own.contains(&ended.as_raw()) {
        return false;
    }
    reap(ended, flags)
}

fn reap(pid: Pid, flags: WaitPidFlag) -> bool {
    match waitid(Id::Pid(pid), flags) {
        Ok(status) => {
            tracing::debug!(pid = pid.as_raw(), ?status, "reaped orphan");
            true
        }
        Err(error) => error == Errno::EINTR,
    }
}
