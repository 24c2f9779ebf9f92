//! Workers. A worker joins a queue, takes jobs, keeps its lease alive, and takes part in the resizes of the queue's ring.
//!
//! A worker stops its work on a job as soon as it has lost the job: when the cluster says so, or
//! when the lease has expired by the worker's own clock because it could not be renewed. The work
//! may already have had effects by then. So a job's effects happen at least once, but only one
//! completion counts, with the commands that are attached to it.

mod attendant;
mod link;
mod member;
mod run;
mod task;

use std::future::Future;
use std::time::Duration;

use quorate_services::jobs::{Claim, State};
use quorate_services::queues::MAX_CONCURRENCY;
use run::Run;
pub use task::Task;
use tokio::sync::watch;

use super::{Client, Error, Result, bad_request};

/// The pause after a temporary failure.
const PAUSE: Duration = Duration::from_millis(200);
/// When a worker must stop at once, it waits this long for its work to end after the grace, and this
/// long for the replies to its last requests.
const LEAVE: Duration = Duration::from_secs(2);
/// The default lease of a worker.
pub const DEFAULT_LEASE: Duration = Duration::from_secs(5);

/// Whether and when a worker has to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stop {
    /// Continue.
    No,
    /// Stop after the current jobs.
    AfterJob,
    /// Stop now. Jobs whose handlers have returned are still reported. The others go back to the queue.
    Now,
}

/// A failed attempt at a job.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{cause}")]
pub struct Failed {
    /// The cause, which is stored with the job.
    pub cause: String,
    /// Whether further attempts are useless. Then the job becomes a dead letter at once.
    pub last: bool,
}

impl From<String> for Failed {
    fn from(cause: String) -> Self {
        Self { cause, last: false }
    }
}

impl From<&str> for Failed {
    fn from(cause: &str) -> Self {
        cause.to_owned().into()
    }
}

/// The outcome of an attempt: the job's result, or the cause of the failure. A result of more than
/// 64 KiB is not stored: the job is done, but reading its result fails.
pub type Attempt = std::result::Result<String, Failed>;

/// An event that a worker reports about itself.
#[derive(Debug, Clone)]
pub enum WorkerEvent {
    /// The worker has joined its queue, with this member number.
    Joined(u64),
    /// Another worker uses the same name. This worker waits until the other one's lease has
    /// expired. Contains the cluster's message.
    NameTaken(String),
    /// The worker has claimed a job.
    Begun(Claim),
    /// The worker has completed its job, or has failed.
    Ended {
        /// The job's number.
        id: u64,
        /// The job's state afterwards.
        state: State,
        /// The cause of the failure.
        error: Option<String>,
    },
    /// The worker has lost its job, and stops its work on it.
    Lost {
        /// The job's number.
        id: u64,
        /// Why the worker has lost it.
        cause: String,
    },
    /// The ring is being resized, and the worker loses these slots (the first and the last one of
    /// each range). Data that it has cached for keys in these slots is outdated from now on.
    /// [`slot_of`](quorate_services::jobs::slot_of) returns the slot of a key.
    SlotsLost(Vec<(u32, u32)>),
    /// The worker was removed from the queue because its lease had expired. It joins again, and has
    /// lost all slots.
    Evicted,
    /// The cluster does not answer as expected. The worker retries, and reports the next event only
    /// when the situation changes.
    Trouble(Error),
    /// The cluster answers again after a [`WorkerEvent::Trouble`].
    Recovered,
}

/// The results of a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tally {
    /// Number of jobs that the worker completed.
    pub done: u64,
    /// Number of jobs that became dead letters because their last attempt failed here.
    pub dead: u64,
}

/// The configuration of a worker. [`Worker::run`] runs it.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
/// use quorate_client::{Attempt, Stop, Task};
///
/// async fn send(task: Task) -> Attempt {
///     Ok(format!("sent to {}", task.claim.payload))
/// }
///
/// // To stop the worker early, send `Stop::AfterJob` or `Stop::Now`.
/// let (sender, stop) = tokio::sync::watch::channel(Stop::No);
/// let worker = client.worker("mails", "W1").until_empty(true);
/// let tally = worker.run(send, stop, |event| println!("{event:?}")).await?;
/// println!("{} done, {} dead", tally.done, tally.dead);
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Worker {
    client: Client,
    queue: String,
    name: String,
    lease: Duration,
    stop_grace: Duration,
    until_empty: bool,
    concurrency: u32,
    job_timeout: Option<Duration>,
}

impl Client {
    /// Configures a worker for a queue. Its name must be unique in the queue.
    ///
    /// A worker ignores [`Client::with_copies`]: it must keep its lease while a server is down.
    pub fn worker(&self, queue: &str, name: &str) -> Worker {
        Worker {
            client: self.clone(),
            queue: queue.to_owned(),
            name: name.to_owned(),
            lease: DEFAULT_LEASE,
            stop_grace: Duration::ZERO,
            until_empty: false,
            concurrency: 1,
            job_timeout: None,
        }
    }
}

impl Worker {
    /// Sets the lease; by default 5 s. The cluster presumes a worker dead if it sends nothing for
    /// this time.
    #[must_use]
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// Gives the handler this time to return after [`Task::lost`], before its future is dropped. By
    /// default it has none. Meanwhile, the job counts as running, and the worker does not leave its queue.
    ///
    /// With a grace, an attempt begins only while at least half of the lease remains.
    #[must_use]
    pub fn stop_grace(self, stop_grace: Duration) -> Self {
        Self { stop_grace, ..self }
    }

    /// Sets how many jobs run at once, from 1 to 2,048; by default 1. Jobs with the same key still run one
    /// after the other.
    #[must_use]
    pub fn concurrency(self, concurrency: u32) -> Self {
        Self { concurrency, ..self }
    }

    /// Stops each attempt that takes longer than this, and fails it; by default there is no limit. A
    /// handler that blocks its thread cannot be stopped. The jobs of its key then wait, and all others run.
    #[must_use]
    pub fn job_timeout(self, limit: Duration) -> Self {
        Self { job_timeout: Some(limit), ..self }
    }

    /// How long the worker waits for work that it has told to stop.
    fn time_to_end(&self) -> Duration {
        self.stop_grace.saturating_add(LEAVE)
    }

    /// Makes the worker stop when no jobs are left in its queue.
    #[must_use]
    pub fn until_empty(self, until_empty: bool) -> Self {
        Self { until_empty, ..self }
    }

    /// Joins the queue, and executes jobs until `stop` changes. Returns the worker's results.
    ///
    /// `work` executes a job. It returns the job's result, or an error if the attempt has failed.
    /// Its future is dropped if the worker loses the job. `on_event` gets the worker's events.
    ///
    /// # Errors
    /// If the cluster refuses the worker, for example because its name is invalid, and after any
    /// [permanent error](Error::is_lasting). After a temporary failure, or while the queue has too many
    /// workers, the worker retries, and reports a [`WorkerEvent::Trouble`].
    pub async fn run<W, F>(
        self,
        work: W,
        stop: watch::Receiver<Stop>,
        on_event: impl Fn(WorkerEvent) + Send + Sync,
    ) -> Result<Tally>
    where
        W: Fn(Task) -> F + Send + Sync,
        F: Future<Output = Attempt> + Send + 'static,
    {
        if !(1..=MAX_CONCURRENCY).contains(&self.concurrency) {
            return Err(bad_request(format!(
                "the concurrency is {}; use 1 to {MAX_CONCURRENCY}",
                self.concurrency
            )));
        }
        Run::new(self, stop, work, on_event).run().await
    }

    /// Like [`Worker::run`], but stops after the current jobs when `shutdown` completes, and only logs its
    /// events.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// # let shutdown = std::future::pending::<()>();
    /// let worker = client.worker("mails", "W1").concurrency(16);
    /// worker.run_until(async |task| Ok(format!("sent {}", task.claim.payload)), shutdown).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Worker::run`].
    pub async fn run_until<W, F>(self, work: W, shutdown: impl Future) -> Result<Tally>
    where
        W: Fn(Task) -> F + Send + Sync,
        F: Future<Output = Attempt> + Send + 'static,
    {
        let log = |event| match event {
            WorkerEvent::Trouble(error) => tracing::warn!(%error, "worker request failed, retrying"),
            event => tracing::debug!(?event, "worker event"),
        };
        let (stop, stopped) = watch::channel(Stop::No);
        let mut run = std::pin::pin!(self.run(work, stopped, log));
        tokio::select! {
            ended = &mut run => return ended,
            _ = shutdown => stop.send_replace(Stop::AfterJob),
        };
        run.await
    }
}
