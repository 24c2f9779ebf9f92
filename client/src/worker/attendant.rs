//! Attends one attempt: waits for its handler, stops that if the job is lost, and reports the outcome.

use std::future::{Future, pending};
use std::sync::Arc;
use std::time::Duration;

use quorate_api::problem::code;
use quorate_services::jobs::{Command, Jobs, MAX_DELAY_MS, MAX_ERROR_BYTES, State, storable_result};
use quorate_services::queues::{Fail, MAX_TRACEBACK_BYTES, Postpone};
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::{JoinError, JoinHandle};
use tokio::time::{sleep, timeout};

use super::link::{Link, is_final};
use super::task::{Loss, prefix};
use super::{Attempt, Failed, LEAVE, PAUSE, Task, Worker, WorkerEvent};
use crate::{BatchCommand, Error, Result};

/// Why a worker has lost its job by its own clock.
const NOT_RENEWED: &str = "its lease could not be renewed";
/// Time limit for a report after `Stop::Now`. It must end before [`LEAVE`] does.
const LAST_REPORT: Duration = LEAVE.saturating_sub(PAUSE);

/// What an attendant tells its worker.
pub(super) enum Note {
    Event(WorkerEvent),
    /// The cluster has refused a report, and would refuse every other command too.
    Refused(Error),
    /// The attempt with this token has failed by its time limit, but its handler still runs.
    Overdue(u64),
    /// The handler with this token has returned a result, and only its completion is on the way.
    Completing(u64),
    /// The handler has ended, and nothing is left to report.
    Finished {
        token: u64,
        /// False if the cluster may still count the job, or its key, as this worker's.
        is_settled: bool,
    },
}

/// The task of a handler. Its outcome is `None` if its future was dropped, or has returned after a loss.
struct Handler {
    running: JoinHandle<Option<Attempt>>,
    task: Task,
}

impl Handler {
    /// Runs `work` until it returns, or until the `grace` after the loss of its job has passed.
    fn spawn(work: impl Future<Output = Attempt> + Send + 'static, task: Task, grace: Duration) -> Self {
        let shared = Arc::clone(&task.shared);
        let watched = task.clone();
        let overdue = async move {
            watched.until(|shared| shared.loss.is_some()).await;
            // Even an empty sleep would let the handler take another step.
            if !grace.is_zero() {
                sleep(grace).await;
            }
        };
        let running = tokio::spawn(async move {
            tokio::select! {
                biased;
                () = overdue => None,
                outcome = work => (!shared.borrow().is_void()).then_some(outcome),
            }
        });
        Self { running, task }
    }

    async fn outcome(&mut self) -> Option<Attempt> {
        let panicked = |error: JoinError| {
            let counts = !self.task.shared.borrow().is_void();
            counts.then(|| Err(format!("the work has panicked: {error}").into()))
        };
        (&mut self.running).await.unwrap_or_else(panicked)
    }
}

impl Drop for Handler {
    fn drop(&mut self) {
        self.running.abort();
    }
}

/// How an attempt has ended.
enum Outcome {
    Done(String),
    Failed { failed: Failed, still_running: bool },
    Postponed(Duration),
}

impl Outcome {
    fn failure(cause: String) -> Self {
        Self::Failed { failed: cause.into(), still_running: false }
    }
}

pub(super) struct Attendant {
    pub(super) link: Arc<Link>,
    pub(super) task: Task,
    pub(super) notes: UnboundedSender<Note>,
}

impl Attendant {
    /// Starts the handler's future, and attends it until [`Note::Finished`].
    pub(super) fn spawn(
        self,
        work: impl Future<Output = Attempt> + Send + 'static,
        worker: &Worker,
    ) -> JoinHandle<()> {
        let handler = Handler::spawn(work, self.task.clone(), worker.stop_grace);
        let (limit, time_to_end) = (worker.job_timeout, worker.time_to_end());
        tokio::spawn(async move {
            let is_settled = self.attend(handler, limit, time_to_end).await;
            self.note(Note::Finished { token: self.task.claim.token, is_settled });
        })
    }

    fn note(&self, note: Note) {
        // A worker that has ended needs no notes.
        let _ = self.notes.send(note);
    }

    /// Returns whether the attempt is settled.
    async fn attend(&self, mut handler: Handler, limit: Option<Duration>, time_to_end: Duration) -> bool {
        let watch_lease = async {
            self.task.lease_end().await;
            self.task.stop(Loss::Lapsed);
            pending::<()>().await;
        };
        let time_limit = async {
            match limit {
                Some(limit) => sleep(limit).await,
                None => pending().await,
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = handler.outcome() => outcome,
            () = self.task.until(|shared| shared.is_void()) => {
                let is_stopped = self.task.shared.borrow().is_stopped();
                if !is_stopped {
                    self.announce_loss();
                    handler.outcome().await;
                    return false;
                }
                // The handler may have returned just before the stop.
                handler.outcome().await
            }
            () = time_limit => return self.time_out(handler, limit.unwrap_or_default(), time_to_end).await,
            () = watch_lease => None,
        };
        let (is_void, postponed) = {
            let shared = self.task.shared.borrow();
            (shared.is_void() && !shared.is_stopped() || shared.is_abandoned, shared.postponed)
        };
        let outcome = match (outcome.filter(|_| !is_void), postponed) {
            (None, _) => {
                self.announce_loss();
                return false;
            }
            (Some(_), Some(delay)) => Outcome::Postponed(delay),
            (Some(Ok(result)), None) => Outcome::Done(storable_result(result.into_bytes())),
            (Some(Err(failed)), None) => Outcome::Failed { failed, still_running: false },
        };
        if matches!(outcome, Outcome::Done(_)) && self.task.shared.borrow().attached.is_empty() {
            self.note(Note::Completing(self.task.claim.token));
        }
        self.report(outcome).await
    }

    /// Stops a handler at its time limit, and fails the attempt.
    async fn time_out(&self, mut handler: Handler, limit: Duration, time_to_end: Duration) -> bool {
        self.task.stop(Loss::TimedOut);
        let still_running = timeout(time_to_end, handler.outcome()).await.is_err();
        let failed = format!("the handler took longer than {limit:?}").into();
        let is_settled = self.report(Outcome::Failed { failed, still_running }).await;
        if !still_running || self.task.claim.key.is_none() {
            return is_settled;
        }
        self.note(Note::Overdue(self.task.claim.token));
        handler.outcome().await;
        false
    }

    fn announce_loss(&self) {
        let loss = self.task.shared.borrow().loss;
        match loss {
            Some(Loss::Stopped) => {}
            Some(Loss::Taken(cause)) => self.lost(cause),
            Some(Loss::Lapsed | Loss::TimedOut) | None => {
                self.task.abandon();
                self.lost(NOT_RENEWED);
            }
        }
    }

    fn lost(&self, cause: &str) {
        self.note(Note::Event(WorkerEvent::Lost { id: self.task.claim.id, cause: cause.to_owned() }));
    }

    /// Repeats the report until the cluster has answered, or the worker can wait no longer. Returns whether
    /// the cluster has accepted it.
    async fn report(&self, outcome: Outcome) -> bool {
        if let Outcome::Failed { failed, .. } = &outcome {
            tracing::warn!(job = self.task.claim.id, cause = failed.cause, "job handler failed");
        }
        let give_up = async {
            self.task.until(|shared| shared.is_stopped()).await;
            sleep(LAST_REPORT).await;
        };
        tokio::select! {
            is_accepted = self.insist(outcome) => is_accepted,
            () = give_up => false,
        }
    }

    async fn insist(&self, mut outcome: Outcome) -> bool {
        loop {
            let error = match self.send(&mut outcome).await {
                Ok(None) => continue,
                Ok(Some(state)) => {
                    let error = match outcome {
                        Outcome::Failed { failed, .. } => Some(failed.cause),
                        Outcome::Done(_) | Outcome::Postponed(_) => None,
                    };
                    self.note(Note::Event(WorkerEvent::Ended { id: self.task.claim.id, state, error }));
                    return true;
                }
                Err(error) => error,
            };
            // An earlier batch may have been applied. The next one shows which command is forbidden.
            let is_in_doubt = error.is_unknown() && error.code() == Some(code::FORBIDDEN);
            if is_in_doubt || !is_final(&error) {
                self.note(Note::Event(WorkerEvent::Trouble(error)));
                sleep(PAUSE).await;
                continue;
            }
            if error.is_lasting() {
                self.lost(Loss::cause_of(&error));
                self.note(Note::Refused(error));
            } else {
                self.lost(&error.to_string());
            }
            return false;
        }
    }

    /// Returns the job's new state, or `None` if the outcome has become a failure, which must be sent next.
    async fn send(&self, outcome: &mut Outcome) -> Result<Option<State>> {
        let (id, token) = (self.task.claim.id, self.task.claim.token);
        let (progress, traceback, attached) = {
            let shared = self.task.shared.borrow();
            (shared.progress.clone(), shared.traceback.clone(), shared.attached.clone())
        };
        match outcome {
            Outcome::Done(result) => {
                let complete = Command::Complete { id, token, result: result.clone() };
                if attached.is_empty() {
                    return self.link.complete(&complete).await.map(Some);
                }
                match self.complete_with(&complete, attached).await {
                    Err(error) if fails_the_attempt(&error) => {
                        *outcome = Outcome::failure(format!("cannot apply the attached commands: {error}"));
                        Ok(None)
                    }
                    result => result.map(|()| Some(State::Done)),
                }
            }
            Outcome::Failed { failed: Failed { cause, last }, still_running } => {
                let mut fail = Fail::new(&self.link.queue, id, token, prefix(cause, MAX_ERROR_BYTES));
                let is_long = traceback.is_empty() && cause.len() > MAX_ERROR_BYTES;
                fail.traceback =
                    if is_long { prefix(cause, MAX_TRACEBACK_BYTES).to_owned() } else { traceback };
                fail.last = *last;
                fail.progress = progress;
                fail.still_running = *still_running;
                self.link.fail(fail).await.map(Some)
            }
            Outcome::Postponed(delay) => {
                let delay_ms =
                    u64::try_from(delay.as_millis()).map_or(MAX_DELAY_MS, |ms| ms.min(MAX_DELAY_MS));
                let mut postpone = Postpone::new(&self.link.queue, id, token, delay_ms);
                postpone.progress = progress;
                self.link.postpone(postpone).await.map(Some)
            }
        }
    }

    /// Sends the completion and the attached commands as one atomic batch.
    async fn complete_with(&self, complete: &Command, mut commands: Vec<BatchCommand>) -> Result<()> {
        let client = &self.link.client;
        commands.insert(0, client.service::<Jobs>().batch_command(complete)?);
        match client.atomic(&commands).await {
            // An earlier batch was applied, and its reply was lost.
            Err(error) if is_of_completion(&error) && error.is_refusal("already_done") => Ok(()),
            result => result.map(drop),
        }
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
