//! The flags that describe a new job, for `submit` and `schedule add`.

use std::time::Duration;

use clap::Args;
use quorate_client::NewJob;
use quorate_machine::span;
use quorate_services::jobs::MAX_BACKOFF_MS;
use quorate_services::queues::{Enqueue, LONGEST_BACKOFF_MS, MAX_UNIQUE_MS};

use crate::cli::text::output::CliError;
use crate::config;

#[derive(Debug, Args)]
pub(super) struct JobFlags {
    /// Name of the queue [default: default]
    #[arg(long, value_parser = config::name)]
    queue: Option<String>,
    /// Key of the job. Jobs with the same key run one at a time, in submission order [default: none]
    #[arg(long, value_parser = config::name)]
    key: Option<String>,
    /// Priority, 0 to 9. Jobs with a higher one run first [default: 5]
    #[arg(long, value_name = "N", value_parser = config::whole(0_u8..=9))]
    priority: Option<u8>,
    /// Time to wait before the first attempt, such as 90s, 10m or 2d; at most 3650d [default: 0s]
    #[arg(long, value_name = "TIME", value_parser = config::duration)]
    delay: Option<Duration>,
    /// Number of attempts, 1 to 1000. If all fail, the job becomes a dead letter [default: 5]
    #[arg(long, value_name = "N", value_parser = config::whole(1_u32..=1000))]
    attempts: Option<u32>,
    /// Delay before the second attempt. It doubles with each further one [default: 1s]
    #[arg(long, value_name = "TIME", value_parser = backoff)]
    backoff: Option<Duration>,
    /// Longest delay between attempts, up to 30d. It also adds jitter [default: 5m, without jitter]
    #[arg(long, value_name = "TIME", value_parser = max_backoff)]
    max_backoff: Option<Duration>,
    /// Deduplication key within the queue: a duplicate only prints the first job's number, unless that job
    /// is cancelled [default: none]
    #[arg(long, value_name = "KEY", value_parser = unique_key)]
    pub(super) unique: Option<String>,
    /// With --unique: TTL of the key, 1ms to 3650d [default: 24h, or until the job finishes if that is later]
    #[arg(long, value_name = "TIME", requires = "unique", value_parser = unique_for)]
    pub(super) unique_for: Option<Duration>,
    /// With --unique: free the key as soon as the job has finished
    #[arg(long, requires = "unique", conflicts_with = "unique_for")]
    unique_while_pending: bool,
}

fn backoff(text: &str) -> Result<Duration, String> {
    span::parse_in(text, &(Duration::ZERO..=Duration::from_millis(LONGEST_BACKOFF_MS)))
}

fn max_backoff(text: &str) -> Result<Duration, String> {
    span::parse_in(text, &(Duration::from_millis(1)..=Duration::from_millis(LONGEST_BACKOFF_MS)))
}

fn unique_key(text: &str) -> Result<String, String> {
    if text.is_empty() { Err("the key is empty".to_owned()) } else { config::name(text) }
}

fn unique_for(text: &str) -> Result<Duration, String> {
    span::parse_in(text, &(Duration::from_millis(1)..=Duration::from_millis(MAX_UNIQUE_MS)))
}

impl JobFlags {
    pub(super) fn check(&self) -> Result<(), CliError> {
        let longest = Duration::from_millis(MAX_BACKOFF_MS).max(self.max_backoff.unwrap_or_default());
        match self.backoff.filter(|backoff| *backoff > longest) {
            Some(backoff) => Err(CliError::usage(format!(
                "--backoff is {}; use 0s to {}, or raise --max-backoff",
                span::show(backoff),
                span::show(longest)
            ))),
            None => Ok(()),
        }
    }

    /// Whether only the command `enqueue` has these options.
    pub(super) fn need_enqueue(&self) -> bool {
        self.max_backoff.is_some() || self.unique_while_pending
    }

    /// The job without the options that [`NewJob`] lacks. `queue` is the default one.
    pub(super) fn plain_job(&self, queue: &str, payload: String) -> NewJob {
        NewJob {
            queue: self.queue.as_deref().unwrap_or(queue).to_owned(),
            payload,
            key: self.key.clone(),
            priority: self.priority,
            delay: self.delay.unwrap_or_default(),
            attempts: self.attempts,
            backoff: self.backoff,
        }
    }

    /// Adds the other options to a job from [`Self::plain_job`].
    pub(super) fn complete(&self, job: NewJob) -> Enqueue {
        let millis = |time: Duration| time.as_millis() as u64;
        let mut job = Enqueue::from(job);
        job.max_backoff_ms = self.max_backoff.map(millis);
        job.unique.clone_from(&self.unique);
        job.unique_for_ms = self.unique_for.map(millis);
        job.unique_while_pending = self.unique_while_pending;
        job
    }
}
