//! Finds the processes of a cluster, and sends them signals.
//!
//! A process belongs to a cluster only if it uses the cluster's directory. Pid files prove nothing:
//! the system reuses pids, a detector relaunches its server, and people copy directories.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::name::Name;
use super::{PATIENCE, Result, fail, note, within};

/// A process of a cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct Process {
    pub(super) name: Name,
    pub(super) pid: i32,
    /// The start time in clock ticks, which distinguishes processes with the same pid.
    pub(super) start: u64,
}

/// Fields of `/proc/PID/stat`.
struct Stat {
    is_paused: bool,
    start: u64,
}

impl Stat {
    /// Returns `None` if the process has exited.
    fn of(pid: i32) -> Option<Self> {
        let stat = procfs::process::Process::new(pid).ok()?.stat().ok()?;
        // A killed process keeps its ports until its last thread has ended.
        let has_exited = stat.state == 'X' || (stat.state == 'Z' && stat.num_threads == 1);
        (!has_exited).then_some(Self { is_paused: stat.state == 'T', start: stat.starttime })
    }
}

impl Process {
    /// Returns the processes of the cluster in `dir`, oldest first.
    pub(super) fn all_in(dir: &Path) -> Vec<Self> {
        let ours = |pid| {
            let start = Stat::of(pid)?.start;
            let (place, name) = cluster_of(pid)?;
            (place == dir && shares(pid, dir)).then_some(Self { name, pid, start })
        };
        let mut all: Vec<Self> = pids().filter_map(ours).collect();
        all.sort_by_key(|process| process.start);
        all
    }

    fn stat(self) -> Option<Stat> {
        Stat::of(self.pid).filter(|stat| stat.start == self.start)
    }

    pub(super) fn runs(self) -> bool {
        self.stat().is_some()
    }

    pub(super) fn is_paused(self) -> bool {
        self.stat().is_some_and(|stat| stat.is_paused)
    }

    /// Sends a signal, unless the process has exited.
    pub(super) fn signal(self, signal: Signal) -> Result {
        let Some(pid) = Pid::from_raw(self.pid) else { return Ok(()) };
        // The descriptor keeps referring to the process that `runs` has checked.
        let send = |descriptor| if self.runs() { pidfd_send_signal(descriptor, signal) } else { Ok(()) };
        match pidfd_open(pid, PidfdFlags::empty()).and_then(send) {
            Err(error) if error != Errno::SRCH && self.runs() => {
                fail(format!("cannot send a signal to {} (process {}): {error}", self.name, self.pid))
            }
            _ => Ok(()),
        }
    }
}

/// Sends SIGKILL, and waits until the processes have exited.
pub(super) async fn kill(processes: &[Process]) -> Result {
    processes.iter().try_for_each(|process| process.signal(Signal::KILL))?;
    for process @ Process { name, pid, .. } in processes {
        if !within(PATIENCE, async || !process.runs()).await {
            return fail(format!(
                "{name} (process {pid}) still runs {PATIENCE:?} after SIGKILL; check its disk"
            ));
        }
    }
    Ok(())
}

/// Sends SIGTERM, and kills the processes that still run after `limit`.
pub(super) async fn stop(processes: &[Process], limit: Duration) -> Result {
    for process in processes {
        process.signal(Signal::TERM)?;
        // A paused process handles SIGTERM only when it continues.
        process.signal(Signal::CONT)?;
    }
    within(limit, async || !processes.iter().any(|process| process.runs())).await;
    for Process { name, pid, .. } in processes.iter().filter(|process| process.runs()) {
        note(&format!("{name} (process {pid}) still runs {limit:?} after SIGTERM: killing it."));
    }
    kill(processes).await
}

pub(super) fn pids() -> impl Iterator<Item = i32> {
    procfs::process::all_processes().into_iter().flatten().flatten().map(|process| process.pid)
}

/// `procfs` would fail on a path that is not UTF-8.
pub(super) fn command_line(pid: i32) -> Vec<OsString> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let words = line.strip_suffix(&[0]).unwrap_or(&line).split(|byte| *byte == 0);
    words.map(|word| OsStr::from_bytes(word).to_owned()).collect()
}

/// Returns an environment variable with which a process was started.
pub(super) fn variable(pid: i32, name: &str) -> Option<String> {
    let mut all = procfs::process::Process::new(pid).ok()?.environ().ok()?;
    Some(all.remove(OsStr::new(name))?.to_string_lossy().into_owned())
}

/// Returns the directory of the cluster to which a process belongs, and its name there.
///
/// A server and its detector have `--data DIR/NAME/data`. The others write to `DIR/NAME/log`.
pub(super) fn cluster_of(pid: i32) -> Option<(PathBuf, Name)> {
    let words = command_line(pid);
    let role = words.get(1)?.to_str()?;
    let (file, expected) = match role {
        "server" | "lfd" => {
            (fs::read_link(format!("/proc/{pid}/cwd")).ok()?.join(data_flag(&words)?), "data")
        }
        "gfd" | "rm" => (fs::read_link(format!("/proc/{pid}/fd/1")).ok()?, "log"),
        _ => return None,
    };
    let last = file.file_name()?.to_str()?.trim_end_matches(" (deleted)");
    let home = file.parent().filter(|_| last == expected)?;
    let name = match (role, home.file_name()?.to_str()?.parse().ok()?) {
        ("server", name @ Name::Server(_)) | ("gfd", name @ Name::Gfd) | ("rm", name @ Name::Rm) => name,
        ("lfd", Name::Server(number)) => Name::Lfd(number),
        _ => return None,
    };
    Some((resolved(home.parent()?), name))
}

fn data_flag(words: &[OsString]) -> Option<&OsStr> {
    words.iter().enumerate().find_map(|(at, word)| match word.as_bytes().strip_prefix(b"--data")? {
        [] => words.get(at + 1).map(OsString::as_os_str),
        value => value.strip_prefix(b"=").map(OsStr::from_bytes),
    })
}

/// Returns whether `dir` is the same directory for the process. In a container, it may be another.
fn shares(pid: i32, dir: &Path) -> bool {
    let inode = |path: &Path| path.metadata().map(|metadata| (metadata.dev(), metadata.ino())).ok();
    inode(&Path::new(&format!("/proc/{pid}/root")).join(dir.strip_prefix("/").unwrap_or(dir))) == inode(dir)
}

/// Resolves the links in an absolute path, as far as the path exists.
pub(super) fn resolved(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) => resolved(parent).join(name),
        (Some(parent), None) => resolved(parent).parent().unwrap_or(parent).to_owned(),
        (None, _) => path.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_later_process_with_the_same_pid_gets_no_signal() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let pid = child.id().cast_signed();
        let earlier = Process { name: Name::FIRST, pid, start: Stat::of(pid).unwrap().start - 1 };
        assert!(!earlier.runs());
        earlier.signal(Signal::KILL).unwrap();
        // This closes its input.
        assert!(child.wait().unwrap().success());
    }
}
