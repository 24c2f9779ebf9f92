//! How a worker begins its attempts at jobs.

use std::future::Future;
use std::sync::Arc;

use quorate_api::problem::code;
use quorate_services::jobs::{Claim, Command, JobStatus, Standing, State};
use serde::Deserialize;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::{End, Run};
use crate::ReadLevel;
use crate::locks::Moment;
use crate::worker::member::{Held, Member};
use crate::worker::task::Shared;
use crate::worker::{Attempt, PAUSE, Stop, Task, WorkerEvent};

#[derive(Deserialize)]
struct Claimed {
    job: Option<Claim>,
    standing: Standing,
    revision: u64,
}

/// What the reply to a claim cannot carry, because its format is fixed.
#[derive(Default)]
struct Details {
    last_progress: String,
    fence: Option<u64>,
}

impl<W, F, T> Run<W, T>
where
    W: Fn(Task) -> F,
    F: Future<Output = Attempt> + Send + 'static,
    T: Fn(WorkerEvent),
{
    /// Tries to claim a job. Returns whether the worker has one, or has something else to do before
    /// it waits.
    pub(super) async fn claim(&mut self, member: &mut Member) -> Result<bool, End> {
        let sent = Moment::now();
        let claim = Command::Claim { member: member.id };
        let Some(claimed) = self.command::<Claimed>(member, claim).await? else {
            member.may_have_jobs = true;
            return Ok(true);
        };
        let Claimed { job, standing, revision } = claimed.data;
        member.update_standing(&standing, sent);
        let Some(claim) = job else {
            member.nothing_at = revision;
            if self.worker.until_empty && self.is_empty().await {
                self.stop = watch::channel(Stop::AfterJob).1;
                return Ok(true);
            }
            return Ok(member.asked.is_some());
        };
        let details = self.details(member, &claim).await;
        // Work that needs time to stop must not begin near the end of the lease.
        let has_time = self.worker.stop_grace.is_zero() || member.remaining() >= self.worker.lease / 2;
        let Some(Details { last_progress, fence }) = details.filter(|_| has_time) else {
            // The next claim returns the same job, if the worker still has it.
            member.may_have_jobs = true;
            return Ok(true);
        };
        (self.on_event)(WorkerEvent::Begun(claim.clone()));
        let (shared, renewal) = (Arc::new(watch::Sender::new(Shared::default())), member.renewal.subscribe());
        let task = Task { claim: claim.clone(), last_progress, fence, renewal, shared: Arc::clone(&shared) };
        let work = self.spawn(task);
        member.job = Some(Held { claim, since: revision, shared, owes_progress: false, work, outcome: None });
        Ok(true)
    }

    /// Runs the handler until it returns, or until the grace after the loss of its job has passed.
    fn spawn(&self, task: Task) -> JoinHandle<Attempt> {
        let (grace, work) = (self.worker.stop_grace, (self.work)(task.clone()));
        let overdue = async move {
            task.lost().await;
            // Even an empty sleep would let the handler take another step.
            if !grace.is_zero() {
                sleep(grace).await;
            }
        };
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = overdue => Err("the work was stopped".into()),
                outcome = work => outcome,
            }
        })
    }

    /// Reads the details of a claimed job. Returns `None` if the attempt must not begin.
    ///
    /// Even attempt 1 may have progress: a worker may have returned the job, or a client may have
    /// retried it.
    async fn details(&mut self, member: &mut Member, claim: &Claim) -> Option<Details> {
        let id = claim.id.to_string();
        let params = [("id", id.as_str())];
        let status = self.client.query::<JobStatus>("jobs", "status", &params, ReadLevel::Linearizable);
        match self.meanwhile(member, status).await? {
            Ok(status) => {
                let JobStatus { job, fence, .. } = status.data;
                let details = Details { last_progress: job.progress, fence: fence.then_some(claim.token) };
                (job.state == State::Running && job.token == claim.token).then_some(details)
            }
            // The next claim shows what has happened.
            Err(error) if error.is_refusal("unknown_job") => None,
            // An embedded server may forbid the query. The worker would then wait for ever.
            Err(error)
                if error.refused().is_some()
                    && !matches!(error.code(), Some(code::WRONG_CLUSTER | code::UNAUTHENTICATED)) =>
            {
                tracing::warn!(%error, job = claim.id, "cannot read the job's status, starting without it");
                Some(Details::default())
            }
            Err(error) => {
                self.trouble(error);
                self.meanwhile(member, sleep(PAUSE)).await;
                None
            }
        }
    }

    /// Whether the queue has no jobs that a worker could execute now or later.
    async fn is_empty(&self) -> bool {
        let queue = self.client.jobs().queue(&self.worker.queue).await.ok().flatten();
        queue.is_some_and(|queue| {
            let jobs = queue.jobs;
            jobs.waiting + jobs.delayed + jobs.ready + jobs.running == 0
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use quorate_stub::{Act, Stub, problem, steady_clock, usual};
    use serde_json::json;

    use super::*;
    use crate::{Client, Copies};

    /// An attempt that began without the progress would repeat the work, and overwrite the record.
    #[tokio::test(start_paused = true)]
    async fn no_attempt_begins_until_the_progress_can_be_read() {
        steady_clock();
        let standing = json!({
            "member": 1, "until_ms": 9, "left_ms": 60_000, "token": 2, "epoch": 0, "phase": 0, "asked": false,
            "revision": 1,
        });
        let claim = json!({"id": 7, "token": 2, "key": null, "attempt": 1, "payload": "x"});
        let job = json!({
            "id": 7, "queue": "q", "priority": 5, "state": "running", "attempts": 1, "most_attempts": 5,
            "submitted_ms": 1, "due_ms": 1, "token": 2, "progress": "40",
        });
        let claims = AtomicUsize::new(0);
        let stub = Stub::start(move |seen| match seen.path.as_str() {
            "/v1/jobs/join" | "/v1/jobs/heartbeat" => Act::Reply(200, standing.clone()),
            "/v1/jobs/claim" => {
                claims.fetch_add(1, Ordering::SeqCst);
                Act::Reply(200, json!({"job": claim, "standing": standing, "revision": 2}))
            }
            "/v1/jobs/status" if claims.load(Ordering::SeqCst) < 2 => {
                problem(503, "no_primary", "not_applied")
            }
            "/v1/jobs/status" => Act::Reply(200, job.clone()),
            "/v1/jobs/complete" | "/v1/watch" => Act::Hang,
            _ => usual(seen),
        })
        .await;
        let client =
            Client::builder().servers([stub.url()]).timeout(Duration::from_millis(500)).build().unwrap();
        // The stub confirms no copies, so the worker could not even join if it asked for them.
        let client = client.with_copies(Copies::All);
        let work = async |task: Task| Ok(format!("{:?}", task.last_progress()));
        let (_stop, stopped) = watch::channel(Stop::No);
        tokio::select! {
            ended = client.worker("q", "W1").run(work, stopped, |_| {}) => panic!("{ended:?}"),
            seen = stub.wait_for("/v1/jobs/complete", 1) => assert_eq!(seen[0].body["result"], r#"Some("40")"#),
        }
    }
}
