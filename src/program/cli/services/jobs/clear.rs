//! Cancels or retries all jobs of a queue.

use quorate_client::{BatchResult, Client, Error, JobList, Reply, WINDOW};
use serde_json::json;

use super::show::{counted, word};
use super::{QUEUES_HINT, StateName, refused};
use crate::cli::text::confirm::confirm;
use crate::cli::text::output::{CliError, Exit, Output, Printed};
use quorate_services::jobs::{Command, Counts, JobRow, Jobs, State};
use quorate_services::queues::{self, Expected, Queues};

/// Number of jobs after which the command reports its progress.
const REMARK_EVERY: u64 = 10_000;

/// The states of jobs that can be cancelled.
const OPEN: [State; 5] = [State::Waiting, State::Delayed, State::Ready, State::Running, State::Dead];

/// The jobs to cancel. With `yes`, the command does not ask for confirmation.
pub(super) struct Selection {
    pub(super) queue: String,
    pub(super) state: Option<StateName>,
    pub(super) yes: bool,
}

impl Selection {
    fn wants(&self, state: State) -> bool {
        OPEN.contains(&state) && self.state.is_none_or(|wanted| State::from(wanted) == state)
    }
}

/// Cancels the selected jobs after a confirmation, and returns their number. `then` describes what
/// happens afterwards.
async fn cancel_all(client: &Client, selection: &Selection, then: &str) -> Result<u64, CliError> {
    let queue = client.jobs().queue(&selection.queue).await?;
    let Some(queue) = queue else {
        return Err(CliError::failed(format!("there is no queue {}{QUEUES_HINT}", selection.queue)));
    };
    let count = |state: &State| (*state, count_of(&queue.jobs, *state));
    let counts = OPEN.iter().map(count).filter(|(state, count)| selection.wants(*state) && *count > 0);
    let counts: Vec<(State, u64)> = counts.collect();
    let parts: Vec<String> =
        counts.iter().map(|(state, count)| format!("{count} {}", word(*state))).collect();
    let all: u64 = counts.iter().map(|(_, count)| count).sum();
    if all > 0 || !then.is_empty() {
        let list = if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) };
        let cluster = if selection.yes { None } else { cluster_name(client).await };
        let cluster =
            cluster.map(|name| format!("in the cluster {}, ", name.escape_debug())).unwrap_or_default();
        let what =
            format!("{cluster}this cancels {} of {}{list}{then}", counted(all, "job"), selection.queue);
        confirm(&what, selection.yes)?;
    }
    let mut cancelled = 0;
    let mut after = Some(0);
    while let Some(from) = after {
        let page = page(client, selection, from).await.map_err(|error| broken_off(error, cancelled))?.data;
        let jobs = Vec::from_iter(page.jobs.into_iter().filter(|job| selection.wants(job.state)));
        if !jobs.is_empty() {
            let done = match selection.state {
                Some(_) => change_if_unchanged(client, Verb::Cancel, &jobs).await,
                None => cancel_in_any_state(client, &jobs).await,
            };
            let done = done.map_err(|error| broken_off(error, cancelled))?;
            if (cancelled + done) / REMARK_EVERY > cancelled / REMARK_EVERY {
                Output::note(&format!("cancelled {} of about {all} jobs", cancelled + done));
            }
            cancelled += done;
        }
        after = page.next;
    }
    Ok(cancelled)
}

/// Returns `None` also if the caller's token may not read the status.
async fn cluster_name(client: &Client) -> Option<String> {
    client.cluster().await.ok()?.data.settings.remove(quorate_machine::CLUSTER_NAME)
}

async fn page(client: &Client, selection: &Selection, after: u64) -> Result<Reply<JobList>, Error> {
    let state = selection.state.map(State::from);
    client.jobs().list(Some(&selection.queue), state, after, WINDOW as u32).await
}

#[derive(Clone, Copy)]
enum Verb {
    Cancel,
    Retry,
}

/// Cancels or retries those jobs that are still in the state in which they were listed. Returns their number.
async fn change_if_unchanged(client: &Client, verb: Verb, jobs: &[JobRow]) -> Result<u64, Error> {
    if jobs.is_empty() {
        return Ok(0);
    }
    let expected = jobs.iter().map(|job| Expected::new(&job.queue, job.id, job.state));
    let commands = Vec::from_iter(expected.map(match verb {
        Verb::Cancel => queues::Command::Cancel,
        Verb::Retry => queues::Command::Retry,
    }));
    client.service::<Queues>().batch(&commands).await.and_then(count_applied)
}

/// Cancels the jobs whose state allows it. Returns their number.
async fn cancel_in_any_state(client: &Client, jobs: &[JobRow]) -> Result<u64, Error> {
    let commands = Vec::from_iter(jobs.iter().map(|job| Command::Cancel { id: job.id }));
    client.service::<Jobs>().batch(&commands).await.and_then(count_applied)
}

/// The refusals which say that a worker or another client has changed the job.
const CHANGED: [&str; 5] = ["already_cancelled", "already_done", "conflict", "not_ended", "unknown_job"];

fn count_applied(results: Reply<Vec<BatchResult>>) -> Result<u64, Error> {
    let mut applied = 0;
    for result in results.data {
        match result {
            Ok(_) => applied += 1,
            Err(refused) if refused.refusal.as_deref().is_some_and(|code| CHANGED.contains(&code)) => {}
            Err(refused) => return Err(Error::Refused(refused)),
        }
    }
    Ok(applied)
}

fn broken_off(error: Error, cancelled: u64) -> CliError {
    let error = CliError::from(error);
    let message = format!(
        "{}; cancelled {} before this error. To cancel the others, run the same command again",
        error.message,
        counted(cancelled, "job")
    );
    CliError { message, ..error }
}

fn count_of(counts: &Counts, state: State) -> u64 {
    match state {
        State::Waiting => counts.waiting,
        State::Delayed => counts.delayed,
        State::Ready => counts.ready,
        State::Running => counts.running,
        State::Done => counts.done,
        State::Dead => counts.dead,
        State::Cancelled => counts.cancelled,
    }
}

/// `quorate jobs cancel --queue`
pub(super) async fn cancel_queue(
    client: &Client,
    selection: Selection,
    output: Output,
) -> Result<Exit, CliError> {
    let cancelled = cancel_all(client, &selection, "").await?;
    super::done(&Printed::new(cancelled.to_string(), json!({ "jobs": cancelled }).to_string()), output)
}

/// `quorate jobs purge --all`
pub(super) async fn purge_all(
    client: &Client,
    selection: Selection,
    output: Output,
) -> Result<Exit, CliError> {
    let cancelled = cancel_all(client, &selection, ", and deletes all jobs of the queue").await?;
    Output::note(&format!("cancelled {}", counted(cancelled, "job")));
    match client.jobs().purge(&selection.queue).await {
        Ok(reply) => super::purged(Ok(reply), output),
        Err(error) => refused(error, output),
    }
}

/// `quorate jobs retry --dead`
pub(super) async fn retry_dead(client: &Client, queue: &str, output: Output) -> Result<Exit, CliError> {
    let mut count = 0;
    if let Err(error) = retry_pages(client, queue, &mut count).await {
        if count > 0 {
            Output::note(&format!("put {} back before this error", counted(count, "job")));
        }
        return refused(error, output);
    }
    super::done(&Printed::new(count.to_string(), json!({ "jobs": count }).to_string()), output)
}

/// Retries the dead letters page by page, and adds their number to `count`. A job that dies again meanwhile is
/// behind the position, so it is retried only once.
async fn retry_pages(client: &Client, queue: &str, count: &mut u64) -> Result<(), Error> {
    let read = async |after: Option<u64>| match after {
        Some(after) => {
            client.jobs().list(Some(queue), Some(State::Dead), after, WINDOW as u32).await.map(Some)
        }
        None => Ok(None),
    };
    let mut page = read(Some(0)).await?;
    while let Some(Reply { data: JobList { jobs, next, .. }, .. }) = page {
        let (retried, following) = tokio::join!(change_if_unchanged(client, Verb::Retry, &jobs), read(next));
        *count += retried?;
        page = following?;
    }
    Ok(())
}
