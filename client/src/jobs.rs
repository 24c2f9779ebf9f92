//! Job queues: submitting jobs, and reading their state and results.

use std::time::Duration;

use quorate_api::problem::code;
use quorate_services::jobs::{
    self as service, Command, DEFAULT_ATTEMPTS, DEFAULT_BACKOFF_MS, DEFAULT_PRIORITY, DEFAULT_QUEUE,
    JobEvent, JobRow, MemberRow, Phase, QueueRow, QueueStatus, State, TracedJob,
};
use quorate_services::queues::{self, Paused};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::waiting::{is_final, pause};
use super::{BatchResult, Client, Position, ReadLevel, Reply, Result, Typed, refusal};

/// A job to submit. For the default queue, use
/// `NewJob { payload: "…".into(), ..NewJob::default() }`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewJob {
    /// The name of the queue.
    pub queue: String,
    /// The text that the worker gets.
    pub payload: String,
    /// Jobs with the same key run one after the other, in the order of their submission.
    pub key: Option<String>,
    /// The priority from 0 to 9; by default 5. Jobs with a higher priority run first.
    pub priority: Option<u8>,
    /// The delay before the job may start.
    pub delay: Duration,
    /// The maximum number of attempts; by default 5. After that, the job becomes a dead letter.
    pub attempts: Option<u32>,
    /// The pause before the second attempt; by default 1 s. It doubles for each further attempt.
    pub backoff: Option<Duration>,
}

impl Default for NewJob {
    fn default() -> Self {
        Self {
            queue: DEFAULT_QUEUE.to_owned(),
            payload: String::new(),
            key: None,
            priority: None,
            delay: Duration::ZERO,
            attempts: None,
            backoff: None,
        }
    }
}

impl NewJob {
    pub(crate) fn command(&self) -> Command {
        let queues::Enqueue { queue, payload, key, priority, delay_ms, attempts, backoff_ms, .. } =
            self.clone().into();
        Command::Submit { queue, payload, key, priority, delay_ms, attempts, backoff_ms }
    }
}

impl From<NewJob> for queues::Enqueue {
    fn from(new: NewJob) -> Self {
        let mut job = Self::new(new.queue, new.payload);
        job.key = new.key;
        job.priority = new.priority.unwrap_or(DEFAULT_PRIORITY);
        job.delay_ms = millis(new.delay);
        job.attempts = new.attempts.unwrap_or(DEFAULT_ATTEMPTS);
        job.backoff_ms = new.backoff.map_or(DEFAULT_BACKOFF_MS, millis);
        job
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The reply to a submission.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct Submitted {
    /// The job's number.
    pub id: u64,
    /// The job's state.
    pub state: State,
    /// The revision of the submission.
    pub revision: u64,
}

/// The state of a job after a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct JobState {
    /// The job's number.
    pub id: u64,
    /// The job's state.
    pub state: State,
    /// The earliest time of the next attempt: a logged time in milliseconds since 1970.
    pub due_ms: u64,
}

/// The reply to a purge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct Purged {
    /// Number of purged jobs. The servers delete them within seconds, or within minutes if there
    /// are many.
    pub jobs: u64,
    /// Whether the queue is deleted too. It stays if a new job arrives first.
    pub gone: bool,
}

/// A job with its payload and result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobResult {
    /// The job's state.
    #[serde(flatten)]
    pub job: JobRow,
    /// The text that was submitted.
    pub payload: String,
    /// The worker's result, if the job is done.
    pub result: Option<String>,
    /// The revision at which the job was read.
    pub revision: u64,
}

impl JobResult {
    /// Whether the job is done, cancelled or a dead letter. It then only changes by a command such
    /// as [`Jobs::retry`].
    pub fn has_ended(&self) -> bool {
        has_ended(self.job.state)
    }
}

fn has_ended(state: State) -> bool {
    matches!(state, State::Done | State::Dead | State::Cancelled)
}

/// Fails if the job is done, but its result was not stored.
fn require_result(found: Reply<JobResult>) -> Result<Reply<JobResult>> {
    let reported = serde_json::from_str::<TracedJob>(&found.body).ok().and_then(|job| job.result_error);
    let Some(cause) = reported else { return Ok(found) };
    let detail = format!(
        "job {} is done, but its result was not stored: {cause}. Let the worker store such a result elsewhere, \
         and return its address",
        found.job.id
    );
    Err(refusal("result_not_stored", detail))
}

/// A page of jobs.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct JobList {
    /// The jobs, sorted by number.
    pub jobs: Vec<JobRow>,
    /// The value of `after` for the next page, if there may be one.
    pub next: Option<u64>,
}

/// The ring of a queue: its workers, and the slots that each of them owns.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct RingView {
    /// The name of the queue.
    pub queue: String,
    /// The number of the current resize, or of the last one.
    pub epoch: u64,
    /// The phase of the resize.
    pub phase: Phase,
    /// The logged time at which the phase began, in milliseconds since 1970.
    pub since_ms: u64,
    /// The revision at which the slots were last distributed among the workers.
    pub sync_revision: u64,
    /// The number of workers that have not acknowledged the phase.
    pub pending: u32,
    /// The number of slots in the ring.
    pub slots: u32,
    /// The logged time of this answer, in milliseconds since 1970.
    pub now_ms: u64,
    /// The workers, sorted by name.
    pub workers: Vec<MemberRow>,
}

#[derive(Debug, Deserialize)]
struct Queues {
    queues: Vec<QueueStatus>,
    next: Option<String>,
}

/// A handle on the jobs of all queues. To execute jobs, use [`Client::worker`].
#[derive(Debug, Clone)]
pub struct Jobs {
    client: Client,
}

impl Client {
    /// Returns a handle on the job queues.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::NewJob;
    ///
    /// let jobs = client.jobs();
    /// let job = NewJob { queue: "mails".into(), payload: "to: ada".into(), ..NewJob::default() };
    /// let submitted = jobs.submit(&job).await?;
    /// let ended = jobs.wait(submitted.id).await?;
    /// println!("{:?}: {:?}", ended.job.state, ended.result);
    /// # Ok(())
    /// # }
    /// ```
    pub fn jobs(&self) -> Jobs {
        Jobs { client: self.clone() }
    }
}

impl Jobs {
    fn service(&self) -> Typed<service::Jobs> {
        self.client.service()
    }

    /// Submits a job exactly once, even if the request has to be retried.
    ///
    /// # Errors
    /// Refused with `queue_full`, or if a name, a number or a size is invalid.
    pub async fn submit(&self, job: &NewJob) -> Result<Reply<Submitted>> {
        self.service().call(&job.command()).await
    }

    /// Submits a job, unless the key `unique` is taken in its queue. The reply then has the number of the
    /// first job, even if that has ended.
    ///
    /// The key lasts for `unique_for`. With `None`, it lasts for 24 hours, or until the job has ended if
    /// that is later.
    ///
    /// # Errors
    /// As [`Jobs::submit`].
    pub async fn submit_unique(
        &self,
        job: &NewJob,
        unique: &str,
        unique_for: Option<Duration>,
    ) -> Result<Reply<queues::Submitted>> {
        let mut submit = queues::Submit::new(&job.queue, &job.payload, unique);
        queues::Enqueue {
            key: submit.key,
            priority: submit.priority,
            delay_ms: submit.delay_ms,
            attempts: submit.attempts,
            backoff_ms: submit.backoff_ms,
            ..
        } = job.clone().into();
        submit.unique_for_ms = unique_for.map(millis);
        self.client.service::<queues::Queues>().call(&queues::Command::Submit(submit)).await
    }

    /// Submits a job with any options, and says whether it was created.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_services::queues::Enqueue;
    ///
    /// let mut job = Enqueue::new("index", "catalog");
    /// job.unique = Some("catalog".to_owned());
    /// job.unique_while_pending = true;
    /// if !client.jobs().enqueue(job).await?.created {
    ///     println!("a rebuild is already pending");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Jobs::submit`].
    pub async fn enqueue(&self, job: queues::Enqueue) -> Result<Reply<queues::Submitted>> {
        self.client.service::<queues::Queues>().call(&queues::Command::Enqueue(job)).await
    }

    /// Like [`Jobs::enqueue`], for a job that never starts twice. Where another job would run again, it becomes a
    /// dead letter.
    ///
    /// # Errors
    /// As [`Jobs::submit`].
    pub async fn enqueue_once(&self, job: queues::Enqueue) -> Result<Reply<queues::Submitted>> {
        self.client.service::<queues::Queues>().call(&queues::Command::EnqueueOnce(job)).await
    }

    /// Submits up to [`WINDOW`](super::WINDOW) jobs as one log entry. Returns a number or a refusal
    /// for each job, in the same order.
    ///
    /// # Errors
    /// As any batch.
    pub async fn submit_all(&self, jobs: &[NewJob]) -> Result<Reply<Vec<BatchResult>>> {
        let commands: Vec<Command> = jobs.iter().map(NewJob::command).collect();
        self.service().batch(&commands).await
    }

    /// Reads a job with its payload and result.
    ///
    /// # Errors
    /// Refused with `unknown_job`. Refused with `result_not_stored` if the job is done, but its result was too
    /// long or not text.
    pub async fn result(&self, id: u64) -> Result<Reply<JobResult>> {
        require_result(self.status(id).await?)
    }

    /// Like [`Jobs::result`], for a caller who does not need the result. That is `None` if it was not stored.
    ///
    /// # Errors
    /// Refused with `unknown_job`.
    pub async fn status(&self, id: u64) -> Result<Reply<JobResult>> {
        self.client.query("jobs", "result", &[("id", &id.to_string())], ReadLevel::Linearizable).await
    }

    /// Waits until a job is done, cancelled or a dead letter, also through an outage.
    ///
    /// # Errors
    /// As [`Jobs::result`]. Also fails if no server answers the first read in time, and after a
    /// [permanent error](crate::Error::is_lasting).
    pub async fn wait(&self, id: u64) -> Result<Reply<JobResult>> {
        let mut now = self.status(id).await?;
        while !now.has_ended() {
            match self.read_after_end(id, &now).await {
                Err(error) if !is_final(&self.client, &error) => pause(&error).await,
                later => now = later?,
            }
        }
        require_result(now)
    }

    /// Reads a job again as soon as it may have ended.
    async fn read_after_end(&self, id: u64, known: &JobResult) -> Result<Reply<JobResult>> {
        let from = Position::after(known.revision);
        let mut watch = self.client.watch("jobs", &[known.job.queue.as_str()], Some(from));
        loop {
            let event = match watch.next().await {
                // Some events are no longer kept.
                Err(error) if error.code() == Some(code::COMPACTED) => break,
                event => serde_json::from_value::<JobEvent>(event?.data),
            };
            if event.is_ok_and(|event| event.job == id && has_ended(event.state)) {
                break;
            }
        }
        self.status(id).await
    }

    /// Reads a page of jobs, optionally only those of one queue or in one state.
    ///
    /// # Errors
    /// As any query.
    pub async fn list(
        &self,
        queue: Option<&str>,
        state: Option<State>,
        after: u64,
        limit: u32,
    ) -> Result<Reply<JobList>> {
        let (after, limit) = (after.to_string(), limit.to_string());
        let state = state.and_then(|state| json!(state).as_str().map(str::to_owned));
        let mut params = vec![("after", after.as_str()), ("limit", limit.as_str())];
        params.extend(queue.map(|queue| ("queue", queue)));
        params.extend(state.as_deref().map(|state| ("state", state)));
        self.client.query("jobs", "list", &params, ReadLevel::Linearizable).await
    }

    /// Reads all dead letters of a queue, sorted by number.
    ///
    /// # Errors
    /// Refused with `unknown_queue`.
    pub async fn dead(&self, queue: &str) -> Result<Vec<JobRow>> {
        let mut dead = Vec::new();
        let mut after = Some(0);
        while let Some(from) = after {
            let page = self.list(Some(queue), Some(State::Dead), from, 1_000).await?.data;
            dead.extend(page.jobs);
            after = page.next;
        }
        Ok(dead)
    }

    /// Reads all queues, sorted by name.
    ///
    /// # Errors
    /// As any query.
    pub async fn queues(&self) -> Result<Vec<QueueRow>> {
        Ok(self.queue_statuses().await?.into_iter().map(|status| status.queue).collect())
    }

    /// Like [`Jobs::queues`], and also shows which queues are paused.
    ///
    /// # Errors
    /// As any query.
    pub async fn queue_statuses(&self) -> Result<Vec<QueueStatus>> {
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let mut params = vec![("limit", "1000")];
            params.extend(after.as_deref().map(|after| ("after", after)));
            let page: Reply<Queues> =
                self.client.query("jobs", "queues", &params, ReadLevel::Linearizable).await?;
            all.extend(page.data.queues);
            match page.data.next {
                Some(next) => after = Some(next),
                None => return Ok(all),
            }
        }
    }

    /// Reads one queue. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// As any query.
    pub async fn queue(&self, name: &str) -> Result<Option<QueueRow>> {
        // Of all queues whose names begin with `name`, the one with exactly this name comes first.
        let params = [("prefix", name), ("limit", "1")];
        let page: Reply<Queues> =
            self.client.query("jobs", "queues", &params, ReadLevel::Linearizable).await?;
        Ok(page.data.queues.into_iter().map(|status| status.queue).find(|queue| queue.name == name))
    }

    /// Keeps the jobs of a queue from starting, and creates the queue if there is none. Running jobs
    /// continue.
    ///
    /// # Errors
    /// Refused with `bad_name` or `too_many_queues`.
    pub async fn pause(&self, queue: &str) -> Result<Reply<Paused>> {
        let pause = queues::Command::Pause { queue: queue.to_owned() };
        self.client.service::<queues::Queues>().call(&pause).await
    }

    /// Lets the jobs of a paused queue start again.
    ///
    /// # Errors
    /// Refused with `unknown_queue`.
    pub async fn resume(&self, queue: &str) -> Result<Reply<Paused>> {
        let resume = queues::Command::Resume { queue: queue.to_owned() };
        self.client.service::<queues::Queues>().call(&resume).await
    }

    /// Sets or removes a rate limit of a queue, and returns both of its limits.
    ///
    /// # Errors
    /// Refused with `bad_rate` or `too_many_queues`, and a removal with `unknown_queue`.
    pub async fn limit(&self, limit: queues::Limit) -> Result<Reply<queues::Rates>> {
        self.client.service::<queues::Queues>().call(&queues::Command::Limit(limit)).await
    }

    /// Reads the workers of a queue, and the slots that each of them owns.
    ///
    /// # Errors
    /// Refused with `unknown_queue`.
    pub async fn ring(&self, queue: &str) -> Result<Reply<RingView>> {
        self.client.query("jobs", "ring", &[("queue", queue)], ReadLevel::Linearizable).await
    }

    /// Cancels a job that has not ended, or removes a dead letter. A worker that holds the job can
    /// no longer complete it.
    ///
    /// # Errors
    /// Refused with `unknown_job`, `already_done` or `already_cancelled`.
    pub async fn cancel(&self, id: u64) -> Result<Reply<JobState>> {
        self.service().call(&Command::Cancel { id }).await
    }

    /// Deletes the jobs of a queue that are done or cancelled, and the queue itself if it is then
    /// empty and not paused.
    ///
    /// # Errors
    /// Refused with `unknown_queue`.
    pub async fn purge(&self, queue: &str) -> Result<Reply<Purged>> {
        self.service().call(&Command::Purge { queue: queue.to_owned() }).await
    }

    /// Puts a dead letter or a cancelled job back into its queue.
    ///
    /// # Errors
    /// Refused with `unknown_job`, `already_done` or `not_ended`.
    pub async fn retry(&self, id: u64) -> Result<Reply<JobState>> {
        self.service().call(&Command::Retry { id }).await
    }
}
