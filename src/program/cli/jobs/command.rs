//! Runs the command for a job. Its stdin is the payload, and its stdout is the result.

use std::ffi::OsString;
use std::future::pending;
use std::io;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::maybe_done;
use quorate_client::{Attempt, Failed, Task};
use quorate_ports::outlet;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process_group, pidfd_open};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use super::progress::ProgressFile;
use super::scratch::Scratch;
use quorate_agent::process::children::{self, Own};
use quorate_services::jobs::MAX_RESULT_BYTES;

/// Maximum time to wait for a killed command to exit.
const DYING: Timespec = Timespec { tv_sec: 0, tv_nsec: 200_000_000 };
/// Maximum time to wait for the command's pipes to close. Processes that it left in other sessions
/// may hold them open.
const PIPES: Duration = Duration::from_secs(1);
/// Number of bytes from the end of the command's stderr that are stored with a failed attempt.
const ERROR_TAIL: usize = 500;

/// The command to run for each job.
#[derive(Clone)]
pub(super) struct Program {
    pub(super) words: Vec<OsString>,
    pub(super) timeout: Option<Duration>,
    /// Exit codes that make a job a dead letter at once.
    pub(super) dead_on: Vec<i32>,
    /// The directory of the progress files.
    pub(super) scratch: Arc<Scratch>,
}

/// The process group of a command. Dropping this kills all its processes.
struct Group {
    child: Child,
    _own: Own,
}

impl Group {
    /// Returns the pid of the command, until its exit status is collected.
    fn pid(&self) -> Option<Pid> {
        self.child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw)
    }

    fn kill(&self) {
        if let Some(pid) = self.pid() {
            // Fails if no process is left.
            let _ = kill_process_group(pid, Signal::KILL);
        }
    }

    /// Waits until the command exits. Then kills the processes that it left behind, because they
    /// would keep its pipes open.
    async fn ended(&mut self) -> io::Result<ExitStatus> {
        let pid = self.pid().ok_or(io::ErrorKind::NotFound)?;
        let watched = pidfd_open(pid, PidfdFlags::empty())?;
        // Waits for the exit without collecting the status, so that the system does not reuse the
        // pid before `kill`.
        let ended = tokio::task::spawn_blocking(move || {
            let mut watched = [PollFd::new(&watched, PollFlags::IN)];
            while poll(&mut watched, None) == Err(Errno::INTR) {}
        });
        ended.await.map_err(io::Error::other)?;
        self.kill();
        self.child.wait().await
    }
}

impl Drop for Group {
    /// Kills the group, and waits briefly until the command has exited, because the worker then
    /// releases the job.
    fn drop(&mut self) {
        self.kill();
        if let Some(pid) = self.pid()
            && let Ok(watched) = pidfd_open(pid, PidfdFlags::empty())
        {
            // A process that takes longer hangs in the kernel.
            let _ = poll(&mut [PollFd::new(&watched, PollFlags::IN)], Some(&DYING));
        }
    }
}

impl Program {
    /// Runs the command for a job. Returns its result, or the reason why the attempt failed.
    pub(super) async fn run(self, task: Task) -> Attempt {
        let Some((program, arguments)) = self.words.split_first() else {
            return Err("no command given".into());
        };
        let claim = &task.claim;
        // Declared before `group`, so that it is dropped after the command has ended.
        let progress = ProgressFile::new(self.scratch.path(), &task)?;
        let mut command = Command::new(program);
        command
            .args(arguments)
            .env("QUORATE_JOB", claim.id.to_string())
            .env("QUORATE_ATTEMPT", claim.attempt.to_string())
            .env("QUORATE_TOKEN", claim.token.to_string())
            .env("QUORATE_KEY", claim.key.as_deref().unwrap_or_default())
            .env("QUORATE_PROGRESS", progress.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0);
        let (child, own) = children::spawn(&mut command)
            .map_err(|error| format!("cannot run {}: {error}", program.display()))?;
        let mut group = Group { child, _own: own };
        let limit = async {
            match self.timeout {
                Some(timeout) => sleep(timeout).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            result = self.talk(&mut group, &claim.payload) => result,
            () = progress.follow() => Err("cannot read the progress file".into()),
            () = limit => {
                Err(format!("the command took longer than {:?}", self.timeout.unwrap_or_default()).into())
            }
        }
    }

    async fn talk(&self, group: &mut Group, payload: &str) -> Attempt {
        let child = &mut group.child;
        let (Some(mut stdin), Some(stdout), Some(stderr)) =
            (child.stdin.take(), child.stdout.take(), child.stderr.take())
        else {
            return Err("the command has no pipes".into());
        };
        let feed = async move {
            // The command need not read all of its stdin. Only its exit code counts.
            let _ = stdin.write_all(payload.as_bytes()).await;
        };
        let (mut result, mut error) = (Vec::new(), Vec::new());
        let (status, read) = {
            let talk = async {
                let ((), read, ()) =
                    tokio::join!(feed, read_result(stdout, &mut result), read_error(stderr, &mut error));
                read
            };
            let mut talk = pin!(maybe_done(talk));
            let status = tokio::select! {
                status = group.ended() => status,
                () = async { (&mut talk).await; pending().await } => Err(io::ErrorKind::NotFound.into()),
            };
            let _ = timeout(PIPES, &mut talk).await;
            (status, talk.take_output().unwrap_or(Ok(())))
        };
        let status = status.map_err(|error| format!("cannot wait for the command: {error}"))?;
        if !status.success() {
            let cause = cause(&status, &String::from_utf8_lossy(&error));
            let last = status.code().is_some_and(|code| self.dead_on.contains(&code));
            return Err(Failed { cause, last });
        }
        read.map_err(|error| format!("cannot read the command's output: {error}"))?;
        if result.len() > MAX_RESULT_BYTES {
            return Err(format!(
                "the command's output exceeds {MAX_RESULT_BYTES} bytes; store it elsewhere and print its \
                 address"
            )
            .into());
        }
        String::from_utf8(result).map_err(|_| "the command's output is not UTF-8".into())
    }
}

/// Describes why a command failed. The first line has the exit status and the last line of stderr.
/// If stderr has more lines, all of them follow.
fn cause(status: &ExitStatus, stderr: &str) -> String {
    let stderr = stderr.trim();
    match stderr.lines().next_back() {
        None => status.to_string(),
        Some(last) if last.len() == stderr.len() => format!("{status}: {stderr}"),
        Some(last) => format!("{status}: {}\n{stderr}", last.trim()),
    }
}

/// Reads the result, and one byte more if it is too long. Discards the rest, so that the command
/// does not block.
async fn read_result(stdout: impl AsyncRead + Unpin, result: &mut Vec<u8>) -> io::Result<()> {
    let mut stdout = stdout.take(MAX_RESULT_BYTES as u64 + 1);
    stdout.read_to_end(result).await?;
    tokio::io::copy(&mut stdout.into_inner(), &mut tokio::io::sink()).await.map(drop)
}

/// Copies the command's stderr to that of the worker, and keeps its last bytes in `tail`.
async fn read_error(mut stderr: impl AsyncRead + Unpin, tail: &mut Vec<u8>) {
    let mut buffer = [0; 4096];
    while let Ok(count @ 1..) = stderr.read(&mut buffer).await {
        outlet::stderr().write(buffer[..count].to_vec());
        tail.extend_from_slice(&buffer[..count]);
        let excess = tail.len().saturating_sub(ERROR_TAIL);
        tail.drain(..excess);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn the_last_line_of_stderr_comes_first() {
        let told = |text: &str| cause(&ExitStatus::from_raw(1 << 8), text);
        assert_eq!(told(" \n"), "exit status: 1");
        assert_eq!(told("no route\n"), "exit status: 1: no route");
        assert_eq!(
            told("Traceback:\n  line 3\nValueError: x\n"),
            "exit status: 1: ValueError: x\nTraceback:\n  line 3\nValueError: x"
        );
    }
}
