//! How a worker reports the outcome of an attempt.

use std::future::Future;

use quorate_api::problem::code;
use quorate_services::jobs::{Command, Jobs, MAX_RESULT_BYTES, State};
use serde::Deserialize;

use super::{End, Run, stopped_now};
use crate::worker::member::Member;
use crate::worker::task::prefix;
use crate::worker::{Attempt, Failed, Task, WorkerEvent};
use crate::{BatchCommand, Error};

/// The end of a result that was cut.
const TRUNCATED: &str = "\n[truncated]";

#[derive(Deserialize)]
struct Outcome {
    state: State,
}

impl<W, F, T> Run<W, T>
where
    W: Fn(Task) -> F,
    F: Future<Output = Attempt> + Send + 'static,
    T: Fn(WorkerEvent),
{
    /// Reports the outcome of the job to the cluster.
    pub(super) async fn report(&mut self, member: &mut Member) -> Result<(), End> {
        let Some(held) = &member.job else { return Ok(()) };
        if held.owes_progress {
            // The next step reports the failure.
            return self.heartbeat(member).await;
        }
        let (id, token) = (held.claim.id, held.claim.token);
        let (command, attached, error) = match &held.outcome {
            Some(Ok(result)) => {
                let attached = held.shared.borrow().attached.clone();
                (Command::Complete { id, token, result: fit(result) }, attached, None)
            }
            Some(Err(Failed { cause, last })) => {
                (Command::Fail { id, token, error: fit(cause), last: *last }, Vec::new(), Some(cause.clone()))
            }
            None => return Ok(()),
        };
        let reported = if attached.is_empty() {
            self.command::<Outcome>(member, command).await.map(|reply| reply.map(|reply| reply.state))
        } else {
            self.complete_with(member, &command, attached).await
        };
        match reported {
            Ok(Some(state)) => {
                self.tally.done += u64::from(state == State::Done);
                self.tally.dead += u64::from(state == State::Dead);
                (self.on_event)(WorkerEvent::Ended { id, state, error });
            }
            // The next step tries again, if the worker still has the job.
            Ok(None) => return Ok(()),
            Err(End::Refused(error)) if !error.is_lasting() => self.lose(member, &error.to_string()),
            Err(end) => return Err(end),
        }
        member.job = None;
        member.may_have_jobs = true;
        Ok(())
    }

    /// Sends the completion and the attached commands as one atomic batch. If the cluster refuses those
    /// commands, this turns the outcome into a failure, which the next step reports.
    async fn complete_with(
        &mut self,
        member: &mut Member,
        complete: &Command,
        mut commands: Vec<BatchCommand>,
    ) -> Result<Option<State>, End> {
        commands.insert(0, self.client.service::<Jobs>().batch_command(complete).map_err(End::Refused)?);
        let (client, token) = (self.client.clone(), member.token());
        // Unlike a plain completion, the batch waits while a server is overloaded or low on disk space.
        let result = tokio::select! {
            result = client.atomic(&commands) => result,
            () = stopped_now(self.stop.clone()) => return Ok(None),
            never = self.keep_lease(member, token) => match never {},
        };
        let result = match result {
            // An earlier batch was applied, and its reply was lost.
            Err(error) if is_of_completion(&error) && error.is_refusal("already_done") => Ok(State::Done),
            Err(error) if fails_the_attempt(&error) => {
                if let Some(held) = &mut member.job {
                    held.set_outcome(Err(format!("cannot apply the attached commands: {error}").into()));
                }
                return Ok(None);
            }
            // An earlier attempt may have been applied. The next batch shows which command is forbidden.
            Err(error) if error.is_unknown() && error.code() == Some(code::FORBIDDEN) => return Ok(None),
            result => result.map(|_| State::Done),
        };
        self.judge(member, result).await
    }
}

fn is_of_completion(error: &Error) -> bool {
    error.failed_command().is_some_and(|failed| failed.index == 0)
}

/// Whether the batch was refused because of its attached commands, and not of the job or the worker.
fn fails_the_attempt(error: &Error) -> bool {
    let Some(refused) = error.refused() else { return false };
    if let Some(failed) = error.failed_command() {
        return failed.index > 0;
    }
    let is_of_worker = error.is_fenced() || error.is_wrong_cluster() || refused.code == code::UNAUTHENTICATED;
    // A proxy may have a size limit of its own.
    refused.status == 413 || !(is_of_worker || error.finds_no_server())
}

/// Cuts a text, so that the cluster never refuses an outcome for its size.
fn fit(text: &str) -> String {
    if text.len() <= MAX_RESULT_BYTES {
        return text.to_owned();
    }
    [prefix(text, MAX_RESULT_BYTES - TRUNCATED.len()), TRUNCATED].concat()
}
