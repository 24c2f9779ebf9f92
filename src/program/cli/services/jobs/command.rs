//! Runs the command for a job. Its stdin is the payload, and its stdout is the result.

use std::ffi::OsString;
use std::future::pending;
use std::io;
use std::path::Path;
use std::pin::pin;
use std::process::ExitStatus;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use futures_util::future::maybe_done;
use quorate_client::{Attempt, Client, Failed, Stop, Task};
use quorate_ports::outlet;
use quorate_services::jobs::{MAX_RESULT_BYTES, storable_result};
use quorate_services::queues::MAX_TRACEBACK_BYTES;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Mutex, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::completion::CompletionFile;
use super::progress::ProgressFile;
use super::scratch::Scratch;
use crate::cli::args::executable::check_with_interpreter;
use crate::cli::connection::fences::Fences;
use crate::cli::text::output::Output;
use crate::cli::text::status;
use crate::supervisor::{Ended, MARK, Pipes, Supervisor, WatchdogPool, Work};

/// Maximum time to wait for the command's pipes to close. Processes that it left in other sessions
/// may hold them open.
const PIPES: Duration = Duration::from_secs(1);
/// Number of bytes from the end of the command's stderr that are stored as the error of a failed attempt. If
/// it has more, the traceback gets them.
const ERROR_TAIL: usize = 500;
/// How long the command may fail to start, as during a deployment, before the worker stops.
const REPAIR: Duration = Duration::from_secs(10);
const REPAIR_CHECK: Duration = Duration::from_millis(250);

/// The command to run for each job.
pub(super) struct Program {
    pub(super) work: Work,
    pub(super) watchdogs: WatchdogPool,
    /// Exit codes that make a job a dead letter at once.
    pub(super) dead_on: Vec<i32>,
    /// Exit codes that return a job to its queue for later, and the delay.
    pub(super) postpone_on: Vec<i32>,
    pub(super) postpone_for: Duration,
    pub(super) scratch: Mutex<Scratch>,
    /// The worker's client, which knows the cluster that grants the jobs' fences.
    pub(super) client: Client,
    /// The connection settings that lead the command to the same cluster.
    pub(super) variables: Vec<(&'static str, OsString)>,
    /// The fences that the worker has inherited.
    pub(super) fences: Fences,
    /// Stops the worker.
    pub(super) stop: watch::Sender<Stop>,
    /// Why the program cannot run, if that has stopped the worker.
    pub(super) defect: OnceLock<String>,
}

/// How a command has ended, with the beginning of its stdout and the end of its stderr.
struct Captured {
    ended: Ended,
    stdout: Vec<u8>,
    stderr: Vec<u8>,
}

impl Program {
    /// Runs the command as soon as it can start. If that takes too long, stops the worker, which would fail
    /// every job. Returns `None` then, or if the job is lost first.
    async fn run_when_able(&self, task: &Task, variables: &[(&'static str, OsString)]) -> Option<Captured> {
        let mut deadline = None;
        loop {
            // The check finds what `env` would only report as an exit code.
            let words = self.work.words.clone();
            let check = move || check_with_interpreter(&words).map_err(|error| error.message);
            let checked = tokio::select! {
                biased;
                () = task.lost() => return None,
                checked = spawn_blocking(check) => checked,
            };
            let defect = match checked {
                Ok(Err(defect)) => defect,
                _ => match capture(self, variables.to_vec(), task).await {
                    Ok(captured) => return Some(captured),
                    Err(error) => format!("cannot run the command: {error}"),
                },
            };
            if deadline.is_none() {
                Output::note(&format!("{defect}; retrying"));
            }
            if *deadline.get_or_insert(Instant::now() + REPAIR) <= Instant::now() {
                self.give_up(defect);
                return None;
            }
            sleep(REPAIR_CHECK).await;
        }
    }

    /// Stops the worker after its running jobs.
    fn give_up(&self, defect: String) {
        self.defect.get_or_init(|| defect);
        self.stop.send_modify(|stop| *stop = Stop::AfterJob.max(*stop));
    }

    /// Runs the command for a job. Returns its result, or the reason why the attempt failed.
    pub(super) async fn run(self: Arc<Self>, task: Task) -> Attempt {
        let claim = &task.claim;
        let dir = self.scratch.lock().await.renewed().map(Path::to_path_buf);
        let dir = dir.map_err(|error| {
            let defect = format!("cannot replace the worker's directory in TMPDIR: {error}");
            self.give_up(defect.clone());
            task.abandon();
            defect
        })?;
        // The job is not to blame. The worker stays, because other jobs may need no space in TMPDIR.
        let progress = ProgressFile::new(&dir, &task).inspect_err(|cause| {
            Output::note(&format!("postponing job {}: {cause}", claim.id));
            task.postpone(REPAIR);
        })?;
        let completion = CompletionFile::new(&dir, claim.token);
        let mut variables = vec![
            ("QUORATE_PROGRESS", progress.path().as_os_str().to_owned()),
            ("QUORATE_ON_COMPLETE", completion.path().into()),
            ("QUORATE_JOB", claim.id.to_string().into()),
            ("QUORATE_ATTEMPT", claim.attempt.to_string().into()),
            (MARK, claim.token.to_string().into()),
            ("QUORATE_KEY", claim.key.as_deref().unwrap_or_default().into()),
            ("QUORATE_SLOT", task.slot().map(slot_text).unwrap_or_default().into()),
            ("QUORATE_POSTPONED", task.postponements().to_string().into()),
        ];
        variables.extend_from_slice(&self.variables);
        let fences = self.fences.under_job(self.client.cluster_id(), task.fence());
        variables.extend(fences.into_iter().map(|(name, value)| (name, value.into())));

        let captured = tokio::select! {
            captured = self.run_when_able(&task, &variables) => captured,
            () = progress.follow() => return Err("cannot read the progress file".into()),
        };
        let Some(Captured { ended, stdout, stderr }) = captured else {
            task.abandon();
            return Err("the command has not started".into());
        };
        match ended {
            Ended::Exited(status) if status.success() => {
                completion.commands()?.into_iter().for_each(|command| task.on_complete(command));
                Ok(storable_result(stdout))
            }
            Ended::Exited(status) if status.code().is_some_and(|code| self.postpone_on.contains(&code)) => {
                task.postpone(self.postpone_for);
                Ok(String::new())
            }
            Ended::Exited(status) => {
                let (earlier, tail) = stderr.split_at(stderr.len().saturating_sub(ERROR_TAIL));
                if !earlier.is_empty() {
                    task.traceback(&String::from_utf8_lossy(&stderr));
                }
                Err(Failed {
                    cause: cause(&status, &String::from_utf8_lossy(tail)),
                    last: status.code().is_some_and(|code| self.dead_on.contains(&code)),
                })
            }
            Ended::TimedOut => {
                Err(format!("the command took longer than {:?}", self.work.timeout.unwrap_or_default())
                    .into())
            }
            Ended::WatchdogDied => Err("the command's watchdog process was killed".into()),
            Ended::Lost => {
                // An outage must not cost an attempt.
                task.abandon();
                Err("the worker has lost the job".into())
            }
        }
    }
}

/// Runs the command, feeds it the payload, and reads its output. Fails if it cannot start.
async fn capture(
    program: &Program,
    variables: Vec<(&'static str, OsString)>,
    task: &Task,
) -> io::Result<Captured> {
    let (supervisor, pipes) = Supervisor::piped(&program.work, variables, &program.watchdogs)?;
    // However the command now ends, that says nothing about the job.
    let on_dismissal = || {
        task.abandon();
        program.stop.send_replace(Stop::Now);
    };
    let Pipes { stdin: mut input, stdout: output, stderr: errors } = pipes;
    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    let ended = {
        let feed = async move { input.write_all(task.claim.payload.as_bytes()).await };
        let mut talk = pin!(maybe_done(async {
            // Only the exit code counts. For example, the command need not read all of its stdin.
            let _ = tokio::join!(feed, read_result(output, &mut stdout), read_error(errors, &mut stderr));
        }));
        let ended = tokio::select! {
            ended = supervisor.run(|| task.remaining(), task.lost(), on_dismissal, None, Output::note) => ended?,
            never = async { (&mut talk).await; pending::<Ended>().await } => never,
        };
        let _ = timeout(PIPES, talk).await;
        ended
    };
    Ok(Captured { ended, stdout, stderr })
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

/// Reads the result, and one byte more if it is too long, so that it is not taken for a whole one.
/// Discards the rest, so that the command does not block.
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
        let excess = tail.len().saturating_sub(MAX_TRACEBACK_BYTES);
        tail.drain(..excess);
    }
}

/// Formats a time by RFC 3339, in whole seconds, which `date -d` reads.
fn slot_text(slot: SystemTime) -> String {
    let millis = slot.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis();
    format!("{:.19}Z", status::utc(millis as u64).replacen(' ', "T", 1))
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
