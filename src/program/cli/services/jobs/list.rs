//! `quorate jobs list` and `jobs dead`.

use clap::Args;
use quorate_client::{Error, Jobs};
use quorate_services::jobs::{JobRow, State};
use serde_json::json;

use super::show::word;
use super::{StateName, explain, refused};
use crate::cli::text::list::{LimitFlag, List, Page};
use crate::cli::text::output::{CliError, Exit, Output, Printed};
use crate::cli::text::status;
use crate::cli::text::terminal::cell;
use crate::config;

const TITLES: &[&str] =
    &["job", "queue", "state", "attempts", "worker", "submitted", "key", "progress or error"];

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// List only jobs of this queue [default: all queues]
    #[arg(long)]
    pub(super) queue: Option<String>,
    /// List only jobs in this state [default: all states]
    #[arg(long)]
    state: Option<StateName>,
    /// List only jobs with a higher number, for pagination
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = config::whole(0..=u64::MAX))]
    after: u64,
    #[command(flatten)]
    limit: LimitFlag,
}

pub(super) async fn jobs(jobs: &Jobs, wanted: &ListArgs, json: bool) -> Result<Exit, CliError> {
    let state = wanted.state.map(State::from);
    let read = async |after, rows| page(jobs, wanted.queue.as_deref(), state, after, rows).await;
    List::new("jobs", TITLES, wanted.limit).print(json, wanted.after, read, explain).await?;
    Ok(Exit::Done)
}

/// Reads one queue after the other, because each has an index of its dead letters.
pub(super) async fn dead(jobs: &Jobs, queue: Option<&str>, json: bool) -> Result<Exit, CliError> {
    let output = Output::new(json);
    let queues = match with_dead_letters(jobs, queue).await {
        Ok(queues) => queues,
        Err(error) => return refused(error, output),
    };
    if queues.is_empty() {
        output.reply(&Printed::local("no dead letters".to_owned(), &json!({ "jobs": [] })))?;
        return Ok(Exit::Done);
    }
    let read = async |(at, after): (usize, u64), rows| {
        let Page { rows, body, next } = page(jobs, Some(&queues[at]), Some(State::Dead), after, rows).await?;
        let next = match next {
            Some(after) => Some((at, after)),
            None => (at + 1 < queues.len()).then_some((at + 1, 0)),
        };
        Ok(Page { rows, body, next })
    };
    List::new("jobs", TITLES, LimitFlag::default()).print(json, (0, 0), read, explain).await?;
    Ok(Exit::Done)
}

/// The queues that have dead letters, among all or among the one that is named.
async fn with_dead_letters(jobs: &Jobs, named: Option<&str>) -> Result<Vec<String>, Error> {
    if let Some(queue) = named {
        let first = jobs.list(named, Some(State::Dead), 0, 1).await?;
        return Ok(if first.jobs.is_empty() { Vec::new() } else { vec![queue.to_owned()] });
    }
    let all = jobs.queues().await?;
    Ok(all.into_iter().filter(|queue| queue.jobs.dead > 0).map(|queue| queue.name).collect())
}

async fn page(
    jobs: &Jobs,
    queue: Option<&str>,
    state: Option<State>,
    after: u64,
    rows: u32,
) -> Result<Page<u64>, Error> {
    let reply = jobs.list(queue, state, after, rows).await?;
    Ok(Page { rows: reply.jobs.iter().map(cells).collect(), body: reply.body, next: reply.data.next })
}

fn cells(job: &JobRow) -> Vec<String> {
    let has_failed = match job.state {
        // The error of an earlier attempt no longer matters.
        State::Done => false,
        State::Dead | State::Delayed => true,
        _ => job.progress.is_empty(),
    };
    let news = match &job.error {
        Some(error) if has_failed => error,
        _ => &job.progress,
    };
    vec![
        job.id.to_string(),
        cell(&job.queue),
        word(job.state),
        format!("{}/{}", job.attempts, job.most_attempts),
        cell(job.worker.as_deref().unwrap_or("")),
        status::utc(job.submitted_ms),
        cell(job.key.as_deref().unwrap_or("")),
        cell(news.lines().next().unwrap_or_default()),
    ]
}
