//! Schedules, which submit a job for each of their slots. They need cluster version 5.
//!
//! Cron expressions and time zones stay out of `apply`, because builds could disagree about them. The
//! primary computes the slots, and logs [`Command::Fire`]. That command applies only to the stored next
//! slot, so no slot fires twice, whichever servers send it.
//!
//! The service uses the rows and the permissions of `jobs` and `queues`: register the three together.

mod command;
mod state;

use quorate_service::{Context, Names, Need, QueryContext, Refusal, Service, Tables, View};

pub use self::command::{
    Action, Change, Changed, Command, Fire, Listed, MAX_CRON_BYTES, MAX_EVERY_MS, MAX_SCHEDULES,
    MIN_EVERY_MS, Named, Query, Schedule, ScheduleRow, Suspend, Timing,
};
#[doc(hidden)]
pub use self::state::{State, states};
use crate::jobs::Jobs;
use crate::queues::{Queues, Submitted};

/// The service `schedules`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Schedules;

impl Service for Schedules {
    const NAME: &'static str = "quorate-schedules";
    const IS_BUILT_IN: bool = true;
    const HAS_ALL_API_SCHEMAS: bool = cfg!(feature = "schemas");
    type Command = Command;
    type Reply = Changed;
    type Query = Query;
    type Answer = Listed;

    fn apply(
        &self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        command: Command,
    ) -> Result<Changed, Refusal> {
        let changed = match command {
            Command::Add(schedule) => state::add(tables, context, schedule)?,
            Command::Remove(named) => state::remove(tables, &named)?,
            Command::Pause(named) => state::pause(tables, &named)?,
            Command::Resume(named) => state::resume(tables, context, &named)?,
            Command::Run(named) => {
                let Submitted { id, created } = state::run(tables, context, &named)?;
                return Ok(Changed { changed: created, job: Some(id) });
            }
            Command::Change(change) => {
                let named = state::expect_unchanged(tables, &change)?;
                let command = match change.action {
                    Action::Run => Command::Run(named),
                    Action::Pause => Command::Pause(named),
                    Action::Resume => Command::Resume(named),
                };
                return self.apply(tables, context, command);
            }
            Command::Fire(_) | Command::Suspend(_) if context.principal().is_some() => {
                return Err(Refusal::of("only_primary").with_status(403));
            }
            Command::Fire(fire) => state::fire(tables, context, fire)?,
            Command::Suspend(suspend) => state::suspend(tables, suspend),
        };
        Ok(Changed { changed, job: None })
    }

    fn query(&self, view: &View<'_>, _: &QueryContext, query: Query) -> Result<Listed, Refusal> {
        let Query::List { queue, after } = query;
        Ok(state::list(view, queue.as_deref(), after.as_ref()))
    }

    #[cfg(feature = "schemas")]
    fn api_schemas() -> quorate_service::Schemas {
        crate::schemas::of::<Self, Listed>("Schedules that submit jobs, by a cron expression or an interval.")
    }

    fn refusal_text(&self, key: &str) -> Option<&'static str> {
        Some(match key {
            "bad_timing.every" => "the interval is {every} ms; use {min} to {max}",
            "bad_timing.fields" => {
                "a schedule needs either cron or every_ms, and only cron takes a time zone"
            }
            "bad_timing.long" => "the cron expression and the time zone may each have up to {max} bytes",
            "bad_unique.schedule" => "a unique key in a schedule needs unique_while_pending or unique_for_ms",
            "conflict.schedule" => "the schedule {name} has changed since you listed it; list it again",
            "only_primary" => "only the primary sends this command",
            "schedule_exists" => {
                "the schedule {name} belongs to another queue; remove it, or use another name"
            }
            "too_many_schedules" => "there are already {max} schedules, the maximum; remove one first",
            "unknown_schedule" => "there is no schedule {name}",
            _ => return Queues.refusal_text(key),
        })
    }

    fn command_needs(&self, command: &Command, need: &mut dyn FnMut(Need<'_>)) {
        let queue = match command {
            Command::Add(schedule) => Some(schedule.job.queue.as_str()),
            Command::Remove(named) | Command::Pause(named) | Command::Resume(named) | Command::Run(named) => {
                named.queue.as_deref()
            }
            Command::Change(change) => Some(change.queue.as_str()),
            Command::Fire(_) | Command::Suspend(_) => None,
        };
        need(Need::write(Jobs::NAME, queue.map_or(Names::All, Names::Prefix)));
    }

    fn query_needs(&self, query: &Query, need: &mut dyn FnMut(Need<'_>)) {
        let Query::List { queue, .. } = query;
        need(Need::read(Jobs::NAME, queue.as_deref().map_or(Names::All, Names::Prefix)));
    }

    fn runs_when_full(&self, command: &Command) -> bool {
        // These stop a schedule that fills the state.
        matches!(
            command,
            Command::Remove(_)
                | Command::Pause(_)
                | Command::Suspend(_)
                | Command::Change(Change { action: Action::Pause, .. })
        )
    }
}
