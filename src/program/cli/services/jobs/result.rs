//! `quorate jobs result`: waits for a job and prints its result.

use std::io;
use std::time::Duration;

use quorate_client::{Client, Error, JobResult, Reply};
use serde_json::json;

use super::show::word;
use crate::cli::text::output::{CliError, Exit, Output, Printed};
use crate::cli::text::terminal::whole;

/// Pause before the next request if the cluster does not answer.
pub(super) const AGAIN: Duration = Duration::from_millis(500);

/// Returns the job when it ends, or its state after `wait`. Without `wait`, returns its state at
/// once.
pub(super) async fn find(
    client: &Client,
    id: u64,
    wait: Option<Duration>,
) -> Result<Reply<JobResult>, Error> {
    let ended = match wait {
        Some(wait) => tokio::time::timeout(wait, wait_for(client, id)).await.ok(),
        None => None,
    };
    match ended {
        Some(ended) => ended,
        None => client.jobs().result(id).await,
    }
}

/// Whether an error may end by itself, as an outage, an overload or the rotation of a token does.
pub(super) fn is_passing(error: &Error, cluster_has_answered: bool) -> bool {
    match error.refused() {
        _ if error.is_lasting() => false,
        // A proxy may answer for servers that are down. If none has ever answered, the address is wrong.
        Some(_) if error.finds_no_server() => cluster_has_answered,
        Some(refused) => refused.status == 429 || error.awaits_token(),
        None => true,
    }
}

/// Waits until the job ends, through all transient errors.
async fn wait_for(client: &Client, id: u64) -> Result<Reply<JobResult>, Error> {
    loop {
        match client.jobs().wait(id).await {
            Err(error) if is_passing(&error, client.cluster_id().is_some()) => {
                tokio::time::sleep(AGAIN).await
            }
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

#[cfg(test)]
mod tests {
    use quorate_client::Refused;

    use super::*;

    #[test]
    fn a_wait_outlasts_only_refusals_that_can_pass() {
        for (status, code, at_first, later) in [
            (429, "overloaded", true, true),
            (404, "http_404", false, true),
            (400, "bad_request", false, false),
            (401, "unauthenticated", false, false),
            (403, "forbidden", false, false),
        ] {
            let error = Error::Refused(Box::new(Refused {
                code: code.to_owned(),
                refusal: None,
                detail: String::new(),
                status,
                server: String::new(),
                current: None,
                oldest: None,
                problem: json!({}),
            }));
            assert_eq!((is_passing(&error, false), is_passing(&error, true)), (at_first, later), "{code}");
        }
    }
}
