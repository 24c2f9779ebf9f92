//! `quorate jobs work`: runs a command for each job of a queue.

use std::ffi::OsString;
use std::future::pending;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use clap::Args;
use quorate_client::{Client, DEFAULT_LEASE, Stop, Tally, WorkerEvent};
use quorate_machine::span;
use quorate_ports::outlet;
use rustix::process::{Resource, getrlimit};
use serde_json::json;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout_at};

use super::command::Program;
use super::scratch::Scratch;
use super::show::{counted, word};
use crate::cli::connection::connect::Connection;
use crate::cli::text::output::{CliError, Exit, Output};
use crate::config;
use crate::node::addresses::machine_name;
use crate::supervisor::{self, WatchdogPool, Work};
use quorate_agent::process::children;
use quorate_agent::process::signals::{Received, Signals};
use quorate_services::jobs::{MAX_DELAY_MS, MAX_LEASE_MS, MIN_LEASE_MS, SLOTS};
use quorate_services::queues::MAX_CONCURRENCY;

const EXAMPLE: &str = "\
Example:
  quorate jobs work --queue mails --concurrency 8 -- ./send-mail

The worker runs the command once for each attempt. The command gets the job's payload on stdin, and
its stdout is the result. If that is over 64 KiB or not UTF-8, the job is done, but `jobs result`
fails. An exit code other than 0 fails the attempt. The command gets these environment variables:
  QUORATE_JOB          number of the job
  QUORATE_KEY          key of the job, or empty
  QUORATE_ATTEMPT      number of the attempt, from 1
  QUORATE_SLOT         slot of a scheduled job in UTC, such as 2030-01-31T03:00:00Z, or empty
  QUORATE_POSTPONED    how often the job has postponed itself
  QUORATE_TOKEN        fencing token, larger for each attempt
  QUORATE_FENCES       fences of the job and of enclosing locks, which the clients send with writes
  QUORATE_PROGRESS     path of a file; `status` and `ring` show the last line that you write to it.
                       It initially holds the last line from earlier attempts, if any
  QUORATE_ON_COMPLETE  path of a file; append batch items to it, one JSON line each. They are
                       applied exactly once, when the job completes

The command also gets --servers, --no-discover, --ca and --token-file as QUORATE_SERVERS and so on.

After SIGTERM or Ctrl-C, the worker finishes its jobs and exits. After a second one, it stops the
commands and returns the jobs to the queue.";

/// Open files for the connections, and for each command's pipes, channel and process.
const OWN_FILES: u64 = 64;
const FILES_PER_JOB: u64 = 8;
/// A signal to a process group arrives twice if a parent such as `timeout` forwards it. So a repeat within
/// this time is the same signal. The time is short, because a script may send two on purpose.
const ECHO: Duration = Duration::from_millis(50);

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(super) struct WorkArgs {
    /// Name of the queue [default: default]
    #[arg(long, value_parser = config::name)]
    queue: Option<String>,
    /// Name of the worker, unique in its queue [default: the host name and a random suffix]
    #[arg(long, value_parser = config::name)]
    pub(super) name: Option<String>,
    /// Number of jobs to run at once, 1 to 2048
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = config::whole(1..=MAX_CONCURRENCY))]
    concurrency: u32,
    /// TTL of the worker's lease, 500ms to 1h. If it expires, another worker gets the job [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = lease)]
    lease: Option<Duration>,
    /// Timeout for each attempt. An attempt that exceeds it fails [default: none]
    #[arg(long, value_name = "TIME", value_parser = config::timeout)]
    job_timeout: Option<Duration>,
    /// How long to wait for the command's leftover processes before killing them, 0s to 24h
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = supervisor::linger)]
    linger: Duration,
    /// Exit codes, 1 to 255, after which the job becomes a dead letter without further attempts
    /// [default: none]
    #[arg(long, value_name = "CODE,…", value_delimiter = ',', value_parser = config::whole(1_i32..=255))]
    dead_on: Vec<i32>,
    /// Exit codes, 1 to 255, after which the job is postponed, and the attempt does not count [default: none]
    #[arg(long, value_name = "CODE,…", value_delimiter = ',', value_parser = config::whole(1_i32..=255))]
    postpone_on: Vec<i32>,
    /// With --postpone-on: delay before the job starts again
    #[arg(long, value_name = "TIME", default_value = "1m", requires = "postpone_on", value_parser = delay)]
    postpone_for: Duration,
    /// Exit when the queue has no more work, with code 1 if any job became a dead letter on this worker
    #[arg(long)]
    until_empty: bool,
    /// Print only problems and the summary
    #[arg(long)]
    quiet: bool,
    /// Command to run for each job, with its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

fn lease(text: &str) -> Result<Duration, String> {
    let (least, most) = (Duration::from_millis(MIN_LEASE_MS), Duration::from_millis(MAX_LEASE_MS));
    span::parse_in(text, &(least..=most))
}

fn delay(text: &str) -> Result<Duration, String> {
    span::parse_in(text, &(Duration::ZERO..=Duration::from_millis(MAX_DELAY_MS)))
}

/// A name that no other worker has.
pub(super) fn default_name() -> String {
    format!("{:.48}-{:08x}", machine_name(), rand::random::<u32>())
}

/// Refuses a concurrency for which the process may not open enough files. Jobs would use up their attempts.
fn check_open_files(concurrency: u32) -> Result<(), CliError> {
    let needed = OWN_FILES + FILES_PER_JOB * u64::from(concurrency);
    match getrlimit(Resource::Nofile).current.filter(|limit| concurrency > 1 && *limit < needed) {
        Some(limit) => Err(CliError::usage(format!(
            "--concurrency {concurrency} needs {needed} open files, but this process may open {limit}. Raise the \
             limit with `ulimit -n` or LimitNOFILE=, or lower the concurrency"
        ))),
        None => Ok(()),
    }
}

pub(super) async fn run(
    client: &Client,
    (queue, name): (&str, &str),
    arguments: WorkArgs,
    connection: &Connection,
    variables: Vec<(&'static str, OsString)>,
) -> Result<Exit, CliError> {
    crate::cli::args::executable::check_with_interpreter(&arguments.command)?;
    check_open_files(arguments.concurrency)?;
    if arguments.concurrency > 1 {
        // While other commands run, this process inherits the daemons of those that have finished.
        children::reap_orphans();
    }
    let scratch = Scratch::make(&std::env::temp_dir()).map_err(|error| {
        CliError::failed(format!(
            "cannot create a temporary directory: {error}. Set TMPDIR to use another place"
        ))
    })?;
    // A terminal or a pipe that blocks must not delay the worker's heartbeats.
    outlet::never_wait();
    let lease = arguments.lease.unwrap_or(DEFAULT_LEASE);
    let (stop, stopped) = watch::channel(Stop::No);
    let program = Arc::new(Program {
        watchdogs: WatchdogPool::default(),
        work: Work {
            words: arguments.command,
            ttl: lease,
            linger: arguments.linger,
            timeout: arguments.job_timeout,
        },
        dead_on: arguments.dead_on,
        postpone_on: arguments.postpone_on,
        postpone_for: arguments.postpone_for,
        scratch: Mutex::new(scratch),
        client: client.clone(),
        variables,
        fences: connection.fences.clone(),
        stop: stop.clone(),
        defect: OnceLock::new(),
    });
    let worker = client
        .worker(arguments.queue.as_deref().unwrap_or(queue), name)
        .lease(lease)
        .concurrency(arguments.concurrency)
        .stop_grace(supervisor::TIME_TO_END)
        .until_empty(arguments.until_empty);
    let signals = listen(stop)?;
    let report = |event: WorkerEvent| match connection.json {
        // The event for a job that could not start would blame the lease.
        _ if program.defect.get().is_some() && matches!(event, WorkerEvent::Lost { .. }) => {}
        true => outlet::stdout().write(format!("{}\n", as_line(&event)).into_bytes()),
        false => describe(&event, arguments.quiet).iter().for_each(|text| Output::note(text)),
    };
    let ended = tokio::select! {
        ended = worker.run(|task| Arc::clone(&program).run(task), stopped, report) => ended,
        () = signals => Ok(Tally::default()),
    };
    let tally = ended.map_err(|error| CliError { exit: Exit::Failed, ..error.into() })?;
    crate::cli::connection::connect::close(client).await;
    let dead = match tally.dead {
        0 => String::new(),
        dead => format!(", {}; see `quorate jobs dead`", counted(dead, "dead letter")),
    };
    Output::note(&format!("{} done{dead}", counted(tally.done, "job")));
    if let Some(defect) = program.defect.get() {
        return Err(CliError::failed(defect));
    }
    // Only with --until-empty does the exit code show whether all jobs succeeded.
    Ok(if arguments.until_empty && tally.dead > 0 { Exit::Failed } else { Exit::Done })
}

/// Registers the signal handlers. `run` drops the future when the worker has stopped.
fn listen(stop: watch::Sender<Stop>) -> Result<impl Future<Output = ()>, CliError> {
    let failed = |error| CliError::failed(format!("cannot listen for signals: {error}"));
    // Without a handler for SIGHUP, closing the terminal would interrupt the job.
    let mut signals = Signals::listen().map_err(failed)?;
    Ok(stop_on(async move || signals.next().await, stop))
}

/// Stops the worker after its current job on the first signal, and at once on the second. A second
/// SIGHUP does not count, because both the kernel and the shell may send one when a terminal
/// closes. Never returns.
async fn stop_on(mut signal: impl AsyncFnMut() -> Received, stop: watch::Sender<Stop>) {
    signal().await;
    stop.send_modify(|stop| *stop = Stop::AfterJob.max(*stop));
    let echo_ends = Instant::now() + ECHO;
    while timeout_at(echo_ends, signal()).await.is_ok() {}
    Output::note(
        "stopping after the current job; to stop at once and return it to the queue, repeat the signal",
    );
    while signal().await == Received::Hangup {}
    stop.send_replace(Stop::Now);
    Output::note("stopping now");
    pending::<()>().await;
}

/// Formats an event as JSON.
fn as_line(event: &WorkerEvent) -> String {
    let line = match event {
        WorkerEvent::Joined(member) => json!({"event": "joined", "member": member}),
        WorkerEvent::NameTaken(why) => json!({"event": "name_taken", "detail": why}),
        WorkerEvent::Begun(claim) => {
            json!({"event": "begun", "job": claim.id, "attempt": claim.attempt, "token": claim.token, "key": claim.key})
        }
        WorkerEvent::Ended { id, state, error } => {
            json!({"event": "ended", "job": id, "state": state, "error": error})
        }
        WorkerEvent::Lost { id, cause } => json!({"event": "lost", "job": id, "detail": cause}),
        WorkerEvent::SlotsLost(runs) => json!({"event": "slots_lost", "slots": runs}),
        WorkerEvent::Evicted => json!({"event": "evicted"}),
        WorkerEvent::Trouble(error) => json!({"event": "trouble", "detail": error.to_string()}),
        WorkerEvent::Recovered => json!({"event": "recovered"}),
    };
    line.to_string()
}

/// Formats an event as text. With `quiet`, returns `None` for events that are not problems.
fn describe(event: &WorkerEvent, quiet: bool) -> Option<String> {
    Some(match event {
        WorkerEvent::NameTaken(why) => format!("{why}; waiting until the name is free"),
        WorkerEvent::Joined(_)
        | WorkerEvent::Begun(_)
        | WorkerEvent::Ended { .. }
        | WorkerEvent::SlotsLost(_)
            if quiet =>
        {
            return None;
        }
        WorkerEvent::Joined(member) => format!("joined as member {member}"),
        WorkerEvent::Begun(claim) => format!("job {}: attempt {}", claim.id, claim.attempt),
        WorkerEvent::Ended { id, state, error: None } => format!("job {id}: {}", word(*state)),
        WorkerEvent::Ended { id, state, error: Some(error) } => {
            let cause = error.lines().next().unwrap_or_default();
            let hint = crate::cli::processes::hints::upgrade(cause).unwrap_or_default();
            format!("job {id}: attempt failed ({cause}{hint}); the job is {}", word(*state))
        }
        WorkerEvent::Lost { id, cause } => format!("lost job {id}: {cause}"),
        WorkerEvent::SlotsLost(runs) => {
            let slots: u32 = runs.iter().map(|(first, last)| last + 1 - first).sum();
            format!("{slots} of the {SLOTS} slots of the ring move to other workers")
        }
        WorkerEvent::Evicted => "evicted, because the lease expired; joining again".to_owned(),
        WorkerEvent::Trouble(error) => format!("{error}; retrying"),
        WorkerEvent::Recovered => "connected again".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_signal_that_arrives_twice_lets_the_job_finish() {
        let (stop, stopped) = watch::channel(Stop::No);
        let mut signals = vec![Received::Stop, Received::Stop];
        let signal = async move || match signals.pop() {
            Some(received) => received,
            None => pending().await,
        };
        assert!(stop_on(signal, stop).now_or_never().is_none());
        assert_eq!(*stopped.borrow(), Stop::AfterJob);
    }
}
