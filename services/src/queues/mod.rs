//! Unique jobs and pauses of queues, from cluster version 4. Workers that run several jobs at once, and
//! further options of jobs, from version 5. Jobs that start at most once, and rate limits, from version 6.
//!
//! The commands of [`Jobs`] are final, so these are a service of their own. It uses the rows, the events
//! and the permissions of `jobs`: register the two together.
//!
//! - A unique key belongs to one queue. While it lasts, a further submission changes nothing, and
//!   returns the first job's id. From cluster version 7, cancelling that job frees the key.
//! - A paused queue accepts jobs and workers, and its running jobs continue, but no attempt begins.

mod command;
mod expected;
pub(crate) mod unique;

use quorate_service::{Context, Millis, Names, Need, QueryContext, Refusal, Service, Tables, View};

pub use self::command::{Command, DEFAULT_UNIQUE_MS, Found, Query, Reply, Submit, Submitted};
pub use self::expected::Expected;
pub use crate::jobs::enqueue::{Enqueue, LONGEST_BACKOFF_MS, MAX_UNIQUE_MS};
pub use crate::jobs::pause::Paused;
pub use crate::jobs::rates::{Limit, Rate, Rates};
pub use crate::jobs::work::{
    Ended, Fail, MAX_CONCURRENCY, MAX_TRACEBACK_BYTES, Postpone, Progress, Renew, Renewed, Take, Taken,
    TakenJob,
};
use crate::jobs::{self, Jobs, attempts, details, holds, pause, rates};
use crate::limits::Limits;

/// The service `queues`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Queues;

impl Service for Queues {
    const NAME: &'static str = "quorate-queues";
    const IS_BUILT_IN: bool = true;
    const HAS_ALL_API_SCHEMAS: bool = cfg!(feature = "schemas");
    const LIMITS_LISTS: bool = true;
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Found;

    fn apply(
        &self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        command: Command,
    ) -> Result<Reply, Refusal> {
        let now = context.time();
        match command {
            Command::Submit(job) => unique::submit(tables, context, job.into(), now).map(Reply::Submitted),
            Command::Enqueue(job) => unique::submit(tables, context, job, now).map(Reply::Submitted),
            Command::EnqueueOnce(job) => {
                let submitted = unique::submit(tables, context, Enqueue { attempts: 1, ..job }, now)?;
                if submitted.created {
                    details::update(tables, context, submitted.id, |details| details.at_most_once = true);
                }
                Ok(Reply::Submitted(submitted))
            }
            Command::Limit(limit) => rates::limit(tables, context, limit).map(Reply::Rates),
            Command::Take(take) => holds::take(tables, context, take).map(Reply::Taken),
            Command::Renew(renew) => holds::renew(tables, context, renew).map(Reply::Renewed),
            Command::Fail(fail) => {
                attempts::check_queue_of(tables, &fail.queue, fail.id)?;
                attempts::fail(tables, context, fail).map(Reply::Ended)
            }
            Command::Postpone(postpone) => {
                attempts::check_queue_of(tables, &postpone.queue, postpone.id)?;
                attempts::postpone(tables, context, postpone).map(Reply::Ended)
            }
            Command::Cancel(job) => {
                expected::apply(tables, context, &job, jobs::Command::Cancel { id: job.id }).map(Reply::Ended)
            }
            Command::Retry(job) => {
                expected::apply(tables, context, &job, jobs::Command::Retry { id: job.id }).map(Reply::Ended)
            }
            Command::Pause { queue } => pause::pause(tables, context, &queue).map(Reply::Paused),
            Command::Resume { queue } => pause::resume(tables, context, &queue).map(Reply::Paused),
        }
    }

    fn query(&self, view: &View<'_>, _: &QueryContext, query: Query) -> Result<Found, Refusal> {
        let Query::Find { queue, unique } = query;
        Ok(Found { id: unique::find(view, &queue, &unique)? })
    }

    #[cfg(feature = "schemas")]
    fn api_schemas() -> quorate_service::Schemas {
        crate::schemas::of::<Self, Found>(
            "Unique jobs, pauses and rate limits of job queues, and workers that run several jobs.",
        )
        .reply_to(&["submit", "enqueue", "enqueue_once"], "Submitted")
        .reply_to(&["limit"], "Rates")
        .reply_to(&["take"], "Taken")
        .reply_to(&["renew"], "Renewed")
        .reply_to(&["fail", "postpone", "cancel", "retry"], "Ended")
        .reply_to(&["pause", "resume"], "Paused")
    }

    fn refusal_text(&self, key: &str) -> Option<&'static str> {
        match key {
            "bad_unique_for" => Some("unique_for_ms is {time}; use 1 to {max}"),
            "bad_unique" => {
                Some("unique_for_ms and unique_while_pending need a unique key, and exclude each other")
            }
            "conflict.attempt" => Some("job {job} has started again since you read it; read it again"),
            "conflict.state" => Some("job {job} is no longer in the expected state; read it again"),
            _ => Jobs.refusal_text(key).or_else(|| Limits.refusal_text(key)),
        }
    }

    fn next_uptime_deadline(&self, view: &View<'_>) -> Option<Millis> {
        unique::next_deadline(view)
    }

    fn tick(&self, tables: &mut Tables<'_>, _: &mut Context<'_>) {
        unique::sweep(tables);
    }

    fn command_needs(&self, command: &Command, need: &mut dyn FnMut(Need<'_>)) {
        need(Need::write(Jobs::NAME, Names::Prefix(command.queue())));
    }

    fn query_needs(&self, query: &Query, need: &mut dyn FnMut(Need<'_>)) {
        let Query::Find { queue, .. } = query;
        need(Need::read(Jobs::NAME, Names::Prefix(queue)));
    }

    fn runs_when_full(&self, command: &Command) -> bool {
        // A pause stops the workers that fill the state, and only a resumed queue can drain.
        !matches!(command, Command::Submit(_) | Command::Enqueue(_) | Command::EnqueueOnce(_))
    }

    fn frees_space(&self, command: &Command) -> bool {
        // It sets when a lease expires. Its list of jobs makes it long, but is not stored.
        matches!(command, Command::Renew(_))
    }

    fn passes_overload(&self, command: &Command) -> bool {
        // A worker needs each of these to keep or return its jobs, and holds a limited number.
        matches!(command, Command::Take(_) | Command::Renew(_) | Command::Fail(_) | Command::Postpone(_))
    }
}
