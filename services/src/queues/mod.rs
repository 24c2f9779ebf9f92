//! Unique jobs, and pauses of queues. They need cluster version 4.
//!
//! The commands of [`Jobs`] are final, so these are a service of their own. It uses the rows, the events
//! and the permissions of `jobs`: register the two together.
//!
//! - A unique key belongs to one queue. While it lasts, a further submission changes nothing, and
//!   returns the first job's id, whatever has become of that job.
//! - A paused queue accepts jobs and workers, and its running jobs continue, but no attempt begins.

mod command;
mod unique;

use quorate_service::{Context, Millis, Names, Need, QueryContext, Refusal, Service, Tables, View};

pub use self::command::{Command, DEFAULT_UNIQUE_MS, Found, MAX_UNIQUE_MS, Query, Reply, Submit, Submitted};
pub use crate::jobs::pause::Paused;
use crate::jobs::{Jobs, pause};

/// The service `queues`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Queues;

impl Service for Queues {
    const NAME: &'static str = "quorate-queues";
    const HAS_ALL_API_SCHEMAS: bool = cfg!(feature = "schemas");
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
        match command {
            Command::Submit(submit) => unique::submit(tables, context, submit).map(Reply::Submitted),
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
        crate::schemas::of::<Self, Found>("Unique jobs, and pauses of job queues.")
            .reply_to(&["submit"], "Submitted")
            .reply_to(&["pause", "resume"], "Paused")
    }

    fn refusal_text(&self, key: &str) -> Option<&'static str> {
        match key {
            "bad_unique_for" => Some("unique_for_ms is {time}; use 1 to {max}"),
            _ => Jobs.refusal_text(key),
        }
    }

    fn next_uptime_deadline(&self, view: &View<'_>) -> Option<Millis> {
        unique::next_deadline(view)
    }

    fn tick(&self, tables: &mut Tables<'_>, _: &mut Context<'_>) {
        unique::sweep(tables);
    }

    fn command_needs(&self, command: &Command, need: &mut dyn FnMut(Need<'_>)) {
        let (Command::Submit(Submit { queue, .. }) | Command::Pause { queue } | Command::Resume { queue }) =
            command;
        need(Need::write(Jobs::NAME, Names::Prefix(queue)));
    }

    fn query_needs(&self, query: &Query, need: &mut dyn FnMut(Need<'_>)) {
        let Query::Find { queue, .. } = query;
        need(Need::read(Jobs::NAME, Names::Prefix(queue)));
    }

    fn runs_when_full(&self, command: &Command) -> bool {
        // A pause stops the workers that fill the state, and only a resumed queue can drain.
        !matches!(command, Command::Submit(_))
    }
}
