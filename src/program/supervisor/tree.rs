//! Finds the descendants of this process in `/proc`.
//!
//! A subreaper inherits the orphans of its descendants. So none leaves its tree, whatever it does to
//! its process group, its session or its environment.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use procfs::FromRead as _;
use procfs::process::{self, Stat, Status};

/// Maximum time for killed processes to end. One that takes longer hangs in the kernel.
pub(super) const DYING: Duration = Duration::from_secs(1);
/// The shortest pause between two searches.
pub(super) const RESCAN: Duration = Duration::from_millis(5);
/// Maximum number of processes that a message names.
const NAMED: usize = 20;

pub(super) struct Process {
    pub(super) pid: Pid,
    name: String,
    /// The start time in clock ticks.
    start: u64,
    is_zombie: bool,
}

impl Process {
    fn of(stat: Stat) -> Self {
        // The state is that of the first thread.
        let is_zombie = stat.state == 'Z' && stat.num_threads == 1;
        Self { pid: Pid::from_raw(stat.pid), name: stat.comm, start: stat.starttime, is_zombie }
    }

    /// The value that an environment variable had when the process started its program.
    pub(super) fn variable(&self, name: &str) -> Option<String> {
        let mut all = process::Process::new(self.pid.as_raw()).ok()?.environ().ok()?;
        Some(all.remove(OsStr::new(name))?.to_string_lossy().into_owned())
    }

    pub(super) fn signal(&self, signal: Signal) {
        // This fails if the process has ended, or belongs to another user.
        let _ = kill(self.pid, signal);
    }
}

/// A name or an argument need not be UTF-8.
fn read(pid: Pid, file: &str) -> Option<String> {
    Some(String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{file}")).ok()?).into_owned())
}

/// Whether `line` is the whole command line of a process.
pub(super) fn has_command_line(pid: Pid, line: &str) -> bool {
    read(pid, "cmdline").is_some_and(|words| words.trim_end_matches('\0') == line)
}

/// The pids of a process, from the pid namespace of `/proc` down to its own.
fn aliases(pid: Pid) -> Vec<Pid> {
    let status = Status::from_read(read(pid, "status").unwrap_or_default().as_bytes()).ok();
    status.and_then(|status| status.nspid).unwrap_or_default().into_iter().map(Pid::from_raw).collect()
}

/// Returns the descendants, parents first. If `wanted` rejects a process, its subtree is left out.
///
/// Children count until they are reaped. So a process that forks and exits during the search cannot
/// make the tree look empty.
pub(super) fn descendants(wanted: impl Fn(&Process) -> bool) -> Vec<Process> {
    let (Ok(own), Ok(all)) = (process::Process::myself(), process::all_processes()) else {
        return Vec::new();
    };
    let root = Pid::from_raw(own.pid);
    let mut children = BTreeMap::<Pid, Vec<Process>>::new();
    for stat in all.filter_map(|process| process.ok()?.stat().ok()) {
        children.entry(Pid::from_raw(stat.ppid)).or_default().push(Process::of(stat));
    }
    // After `unshare --pid`, `/proc` may still show the pids of an outer namespace.
    let depth = aliases(root).len().saturating_sub(1);
    let local = |pid| if depth == 0 { Some(pid) } else { aliases(pid).get(depth).copied() };

    let (mut found, mut parents) = (Vec::new(), vec![root]);
    while let Some(parent) = parents.pop() {
        for process in children.remove(&parent).unwrap_or_default() {
            let listed = process.pid;
            let Some(pid) = local(listed) else { continue };
            let process = Process { pid, ..process };
            if (parent == root || !process.is_zombie) && wanted(&process) {
                parents.push(listed);
                found.push(process);
            }
        }
    }
    found
}

/// Kills the processes that `find` returns, until there are none. Returns those that do not end.
pub(super) fn kill_all(mut find: impl FnMut() -> Vec<Process>) -> Vec<Process> {
    let (mut left, began) = (find(), Instant::now());
    while !left.is_empty() {
        let is_last_round = began.elapsed() >= DYING;
        left.iter().for_each(|process| process.signal(Signal::SIGKILL));
        sleep(RESCAN);
        for process in &left {
            // This fails unless it is a child.
            let _ = waitpid(process.pid, Some(WaitPidFlag::WNOHANG));
        }
        left = find();
        if is_last_round {
            break;
        }
    }
    left
}

/// Kills the former descendants of a child that is dying, and is not reaped yet. Processes that are
/// older than the child, or than the boot time `since`, are spared: they may be the daemons of earlier commands, or
/// a shell may have started them before it executed this program. So are those that `is_foreign` accepts, with their
/// descendants.
pub(super) fn kill_orphans_of(child: Pid, since: Duration, is_foreign: impl Fn(&Process) -> bool) {
    let Some(dead) = descendants(|process| process.pid == child).pop() else { return };
    let first_tick = (since.as_millis() * u128::from(procfs::ticks_per_second()) / 1_000) as u64;
    let is_newer =
        |process: &Process| (process.start, process.pid) > (dead.start, child) && process.start >= first_tick;
    kill_all(|| {
        let mut found =
            descendants(|process| process.pid == child || is_newer(process) && !is_foreign(process));
        found.retain(|process| process.pid != child);
        found
    });
}

/// Lists processes for a message. It shows no arguments, because they may hold secrets.
pub(super) fn names(processes: &[Process]) -> String {
    let name = |process: &Process| format!("{} (pid {})", process.name.escape_debug(), process.pid);
    let mut names = Vec::from_iter(processes.iter().take(NAMED).map(name));
    if processes.len() > NAMED {
        names.push(format!("and {} more", processes.len() - NAMED));
    }
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &str, state: char, threads: u32) -> (Process, Pid) {
        let line =
            format!("7 ({name}) {state} 5 7 2 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0 99{}", " 0".repeat(30));
        let stat = Stat::from_read(line.as_bytes()).unwrap();
        let parent = Pid::from_raw(stat.ppid);
        (Process::of(stat), parent)
    }

    #[test]
    fn a_name_cannot_hide_a_process() {
        let (process, parent) = parse("a) Z 1 (\n", 'S', 1);
        assert_eq!((parent.as_raw(), process.start, process.is_zombie), (5, 99, false));
        assert_eq!(names(&[process]), r"a) Z 1 (\n (pid 7)");
    }

    #[test]
    fn a_process_lives_as_long_as_any_of_its_threads() {
        assert!(parse("a", 'Z', 1).0.is_zombie);
        assert!(!parse("a", 'Z', 2).0.is_zombie);
    }
}
