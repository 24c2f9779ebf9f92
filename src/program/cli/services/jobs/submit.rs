//! `quorate jobs submit`: submits one job, or each line of stdin as a job.

use std::time::{Duration, Instant};

use clap::Args;
use quorate_api::batch;
use quorate_api::problem::{self, Problem, code};
use quorate_client::{BatchResult, Client, Error, NewJob, Reply, WINDOW};
use quorate_text::{Reader, trim};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::options::JobFlags;
use super::{done, refused, result};
use crate::cli::text::lines::{self, Typed, announce_stdin};
use crate::cli::text::output::{CliError, Exit, Output, Printed};
use crate::config;
use quorate_services::jobs::MAX_PAYLOAD_BYTES;
use quorate_services::queues::{Command, Queues};

const EXAMPLE: &str = "\
Examples:
  quorate jobs submit --queue mails 'to: ada'
  quorate jobs submit --queue mails --key customer-17 --delay 10m --attempts 3 'to: bob'
  quorate jobs submit --queue reports --unique report-2030-01-31 2030-01-31
  seq 1 1000 | quorate jobs submit --queue numbers --lines
  quorate jobs submit --queue mails --wait 30s < letter.txt

With --wait, exit code 1 means that the job was not submitted, was cancelled or is a dead letter.
Exit code 3 means that its result is not known yet. The job may still run: see `quorate jobs list`
before you submit it again.";

/// Maximum size of a batch of lines, in bytes. The margin to the 8 MiB body limit covers JSON
/// escapes in the last line.
const BATCH_BYTES: usize = 6 << 20;
/// Maximum length of a line, or of a payload from stdin. It is several times the payload limit, so that
/// the cluster itself rejects a payload slightly above that limit.
const MAX_LINE_BYTES: usize = 256 << 10;

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(super) struct SubmitArgs {
    /// Payload for the worker, up to 64 KiB of UTF-8 [default: read stdin]
    #[arg(allow_negative_numbers = true)]
    payload: Option<String>,
    #[command(flatten)]
    job: JobFlags,
    /// Never start the job twice: where it would run again, it becomes a dead letter
    #[arg(long, conflicts_with_all = ["attempts", "backoff", "max_backoff"])]
    at_most_once: bool,
    /// Submit each line of stdin as a job. Trims whitespace and skips blank lines
    #[arg(long, conflicts_with_all = ["payload", "wait", "unique", "unique_for", "unique_while_pending"])]
    lines: bool,
    /// Wait up to this long for the job to finish, and print its result [default: do not wait]
    #[arg(long, value_name = "TIME", value_parser = config::timeout)]
    wait: Option<Duration>,
}

pub(super) async fn run(
    client: &Client,
    queue: &str,
    arguments: SubmitArgs,
    timeout: Duration,
    output: Output,
) -> Result<Exit, CliError> {
    arguments.job.check()?;
    if arguments.lines {
        return submit_lines(client, queue, &arguments, output).await;
    }
    let payload = match &arguments.payload {
        Some(payload) => payload.clone(),
        None => stdin()?,
    };
    let (job, began) = (arguments.job.plain_job(queue, payload), Instant::now());
    let left = || arguments.wait.unwrap_or_default().saturating_sub(began.elapsed());
    let submitted = loop {
        // Only the client's own retries can settle an unknown outcome, so they get the whole wait.
        let patient = (left() > timeout).then(|| client.with_timeout(left()));
        match submit(patient.as_ref().unwrap_or(client), &job, &arguments).await {
            Err(error @ (Error::Refused(_) | Error::NotApplied(_)))
                if result::is_passing(&error, client.cluster_id().is_some()) && left() > result::AGAIN =>
            {
                tokio::time::sleep(result::AGAIN).await
            }
            ended => break ended,
        }
    };
    let Accepted { id, created, body } = match submitted {
        Ok(submitted) => submitted,
        Err(error) => return refused(error, output),
    };
    if arguments.wait.is_none() {
        return done(&Printed::new(id.to_string(), body), output);
    }
    Output::note(&format!("job {id}"));
    let what = if created { "was submitted" } else { "already has this unique key" };
    match result::find(client, id, Some(left())).await {
        Ok(job) => result::show(&job, output, |error| CliError::unseen(&error)),
        Err(error) if !created && error.is_refusal("unknown_job") => Err(CliError::failed(format!(
            "nothing was submitted: job {id} {what}, and was deleted with its result. \
             Use another key, or wait until this one expires"
        ))),
        // The exit code must not be 1, because a script might then submit the job again.
        Err(error) => {
            Err(CliError::new(Exit::Unknown, format!("job {id} {what}, but its result is unknown: {error}")))
        }
    }
}

/// The reply to a submission.
struct Accepted {
    id: u64,
    /// False for a repeat of a unique job.
    created: bool,
    body: String,
}

/// A repeat of a unique job gets no note on stderr, because cron would mail it.
async fn submit(client: &Client, job: &NewJob, arguments: &SubmitArgs) -> Result<Accepted, Error> {
    let jobs = client.jobs();
    let flags = &arguments.job;
    let reply = match &flags.unique {
        _ if arguments.at_most_once => jobs.enqueue_once(flags.complete(job.clone())).await?,
        _ if flags.need_enqueue() => jobs.enqueue(flags.complete(job.clone())).await?,
        Some(key) => jobs.submit_unique(job, key, flags.unique_for).await?,
        None => return jobs.submit(job).await.map(|it| Accepted { id: it.id, created: true, body: it.body }),
    };
    Ok(Accepted { id: reply.id, created: reply.created, body: reply.body })
}

async fn submit_all(
    client: &Client,
    jobs: Vec<NewJob>,
    arguments: &SubmitArgs,
) -> Result<Reply<Vec<BatchResult>>, Error> {
    let flags = &arguments.job;
    if !flags.need_enqueue() && !arguments.at_most_once {
        return client.jobs().submit_all(&jobs).await;
    }
    let enqueue = if arguments.at_most_once { Command::EnqueueOnce } else { Command::Enqueue };
    let commands = Vec::from_iter(jobs.into_iter().map(|job| enqueue(flags.complete(job))));
    client.service::<Queues>().batch(&commands).await
}

fn stdin() -> Result<String, CliError> {
    announce_stdin("the payload");
    Reader::new(std::io::stdin().lock()).rest(MAX_LINE_BYTES).map_err(|error| {
        CliError::usage(format!(
            "cannot read the payload, of up to {MAX_PAYLOAD_BYTES} bytes, from stdin: {error}"
        ))
    })
}

/// Submits each line of stdin as a job, as soon as it arrives. Lines that are already waiting share
/// a batch. Errors and unknown outcomes are reported with their line numbers.
async fn submit_lines(
    client: &Client,
    queue: &str,
    arguments: &SubmitArgs,
    output: Output,
) -> Result<Exit, CliError> {
    announce_stdin("jobs, one in each line,");
    let mut stdin = lines::from_stdin(MAX_LINE_BYTES);
    // The number of the last line that was read.
    let (mut number, mut exit) = (0, Exit::Done);
    let unseen = |error: std::io::Error| CliError::unseen(&error);
    while let Some(line) = stdin.recv().await {
        let (mut jobs, mut numbers, mut bytes, mut next) = (Vec::new(), Vec::new(), 0, Some(line));
        // Collects lines until none is waiting, the batch is full, or a line is invalid.
        let odd = loop {
            let Some(typed) = next.take() else { break None };
            number += 1;
            match typed {
                Typed::Line(line) if trim(&line).is_empty() => {}
                Typed::Line(line) => {
                    bytes += json!(line).to_string().len();
                    jobs.push(arguments.job.plain_job(queue, trim(&line).to_owned()));
                    numbers.push(number);
                }
                odd => break Some(odd),
            }
            if jobs.len() < WINDOW && bytes + MAX_LINE_BYTES <= BATCH_BYTES {
                next = stdin.try_recv().ok();
            }
        };
        if let Some((first, last)) = numbers.first().zip(numbers.last()) {
            let results = submit_all(client, jobs, arguments).await.map_err(|error| {
                let error = CliError::from(error);
                CliError { message: format!("lines {first} to {last}: {}", error.message), ..error }
            })?;
            for (line, result) in numbers.iter().zip(&results.data) {
                show(*line, result, output).map_err(unseen)?;
            }
            if results.data.iter().any(Result::is_err) {
                exit = Exit::Failed;
            }
        }
        match odd {
            None | Some(Typed::Line(_)) => {}
            Some(Typed::TooLong(bytes)) => {
                exit = Exit::Failed;
                let detail = format!("the line has {bytes} bytes, and a payload at most {MAX_PAYLOAD_BYTES}");
                let problem = Problem {
                    code: code::TOO_LARGE.into(),
                    detail: detail.clone(),
                    outcome: Some(problem::Outcome::NotApplied),
                    ..Problem::default()
                };
                refuse(number, &detail, &json!(problem), output).map_err(unseen)?;
            }
            Some(Typed::Broken(error)) => {
                return Err(CliError::failed(format!(
                    "cannot read line {number}: {error}; the remaining lines were not submitted"
                )));
            }
        }
    }
    Ok(exit)
}

fn show(line: usize, result: &BatchResult, output: Output) -> std::io::Result<()> {
    match result {
        Ok(reply) => {
            let id = u64::deserialize(&reply["id"])?;
            output.reply(&Printed::new(id.to_string(), reply.to_string())).map(drop)
        }
        Err(problem) => refuse(line, &problem.to_string(), &problem.problem, output),
    }
}

/// Reports a line that was rejected. With `--json`, stdout also has one line for each line of
/// stdin that is not blank.
fn refuse(line: usize, text: &str, problem: &Value, output: Output) -> std::io::Result<()> {
    Output::error(&format!("line {line}: {text}"));
    output.body(&json!(batch::Outcome::Refused { refused: problem }).to_string())
}
