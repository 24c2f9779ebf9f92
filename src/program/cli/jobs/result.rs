//! `quorate jobs result`: waits for a job and prints its result.

use std::io;
use std::time::Duration;

use quorate_client::{Client, Error, JobResult, Jobs, Reply};
use serde_json::json;

use super::show::word;
use crate::cli::output::{CliError, Exit, Output, Printed};
use crate::cli::terminal::whole;

/// Pause before the next request if the cluster does not answer.
pub(super) const AGAIN: Duration = Duration::from_millis(500);

/// Returns the job when it ends, or its state after `wait`. Without `wait`, returns its state at
/// once.
pub(super) async fn find(
    client: &Client,
    id: u64,
    wait: Option<Duration>,
) -> Result<Reply<JobResult>, Error> {
    let jobs = client.jobs();
    let ended = match wait {
        Some(wait) => tokio::time::timeout(wait, wait_for(&jobs, id)).await.ok(),
        None => None,
    };
    match ended {
        Some(ended) => ended,
        None => jobs.result(id).await,
    }
}

/// Whether an error may end by itself, as an outage or the rotation of a token does.
pub(super) fn is_passing(error: &Error) -> bool {
    !error.is_lasting() && (error.refused().is_none() || error.awaits_token())
}

/// Waits until the job ends, through all passing errors.
async fn wait_for(jobs: &Jobs, id: u64) -> Result<Reply<JobResult>, Error> {
    loop {
        match jobs.wait(id).await {
            Err(error) if is_passing(&error) => tokio::time::sleep(AGAIN).await,
            ended => return ended,
        }
    }
}

/// Prints the result of a job. The exit code is 1 if the job is a dead letter or was cancelled, and
/// 3 if it has not ended.
pub(super) fn show(
    job: &JobResult,
    output: Output,
    unwritten: fn(io::Error) -> CliError,
) -> Result<Exit, CliError> {
    let body = json!(job).to_string();
    if let Some(result) = &job.result {
        output.reply(&Printed::new(whole(result.clone()), body)).map_err(unwritten)?;
        return Ok(Exit::Done);
    }
    // A program gets the state of the job.
    output.body(&body).map_err(unwritten)?;
    let (id, state) = (job.job.id, word(job.job.state));
    let error = job.job.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
    Err(match job.has_ended() {
        true => CliError::failed(format!("job {id} has no result; its state is {state}{error}")),
        false => {
            let error = if error.is_empty() { error } else { format!("; the last attempt failed{error}") };
            CliError::new(Exit::Unknown, format!("job {id} has not ended; its state is {state}{error}"))
        }
    })
}
