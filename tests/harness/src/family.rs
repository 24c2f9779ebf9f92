//! Finds and ends the descendants of a command, without root.
//!
//! Daemons leave their parent and their process group, but they keep their environment. So a
//! variable marks each family. Destructors do not run after SIGKILL, so a second process, the reaper,
//! waits for the end of this one and kills all that is still marked.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal};

/// `read` returns when the kernel closes this program's end of the pipe. There are two passes,
/// because a process shows no environment during its `exec`.
const REAP: &str = r#"read -r _
for pass in 1 2; do
    while pids=$(grep -lsz "^$0" /proc/[0-9]*/environ | cut -d/ -f3) && [ -n "$pids" ]; do
        kill -KILL $pids; sleep 0.05
    done
done"#;

struct Reaper {
    /// The names of all variables that this program uses as marks begin with it.
    prefix: String,
    _shell: Child,
}

static REAPER: LazyLock<Reaper> = LazyLock::new(|| {
    let prefix = format!("_HARNESS_{:016X}", rand::random::<u64>());
    let mut shell = Command::new("sh");
    // In its own process group, it survives Ctrl-C.
    shell.args(["-c", REAP, &prefix]).process_group(0).current_dir("/");
    shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    Reaper { prefix, _shell: shell.spawn().expect("sh can be run") }
});

/// Makes the command and its descendants end with this program.
pub(crate) fn mark(command: &mut Command) {
    command.env(&REAPER.prefix, "1");
}

/// Some commands and their descendants. Dropping it kills them.
#[derive(Debug)]
pub struct Family {
    variable: String,
}

impl Default for Family {
    fn default() -> Self {
        Self { variable: format!("{}_{:016X}", REAPER.prefix, rand::random::<u64>()) }
    }
}

impl Family {
    /// Adds a command, which may also belong to other families. A later `env_clear` undoes it.
    pub fn adopt(&self, command: &mut Command) {
        command.env(&self.variable, "1");
    }

    pub fn pids(&self) -> Vec<u32> {
        all_pids().filter(|pid| read_proc(*pid, "environ").contains(&self.variable)).collect()
    }

    pub fn signal(&self, signal: Signal) {
        for pid in self.pids() {
            kill(signal, pid);
        }
    }

    /// Sends SIGKILL, and waits for the end of all members, including those that start meanwhile.
    pub fn kill(&self) {
        while let pids @ [_, ..] = &self.pids()[..] {
            kill_and_wait(pids);
        }
    }
}

impl Drop for Family {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Sends a signal, and returns whether the process exists.
pub fn kill(signal: Signal, pid: u32) -> bool {
    Pid::from_raw(pid.cast_signed()).is_some_and(|pid| kill_process(pid, signal).is_ok())
}

/// Whether no thread of the process is running, or sleeps so that an event would wake it.
pub(crate) fn is_stopped(pid: u32) -> bool {
    let mut threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.all(|thread| {
        let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        !status.contains("State:\tR") && !status.contains("State:\tS")
    })
}

/// Kills processes that need not be children. Returns when they have released their ports and files.
pub(crate) fn kill_and_wait(pids: &[u32]) {
    let killed = Vec::from_iter(pids.iter().filter_map(|pid| {
        let process = pidfd_open(Pid::from_raw(pid.cast_signed())?, PidfdFlags::empty()).ok()?;
        pidfd_send_signal(&process, Signal::KILL).is_ok().then_some(process)
    }));
    for process in killed {
        let ended = || poll(&mut [PollFd::new(&process, PollFlags::IN)], None);
        rustix::io::retry_on_intr(ended).expect("the end of the process");
    }
}

pub(crate) fn all_pids() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").expect("/proc").flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Reads `/proc/PID/FILE`. The text is empty if the process has ended.
pub fn read_proc(pid: u32, file: &str) -> String {
    String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default()).into_owned()
}
