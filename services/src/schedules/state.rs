//! The rows of schedules, and their changes.
//!
//! Invariants:
//! - [`STATES`] and [`JOBS`] have the same names, and [`COUNT`] is their number.
//! - A paused schedule has no next slot. Any other next slot is later than the last one that has fired.

use std::ops::{Bound, ControlFlow};

use quorate_service::{Context, Millis, Refusal, Table, Tables, View};
use serde::{Deserialize, Serialize};

use super::{
    Change, Fire, Listed, MAX_CRON_BYTES, MAX_EVERY_MS, MAX_SCHEDULES, MIN_EVERY_MS, Named, Schedule,
    ScheduleRow, Suspend, Timing,
};
use crate::jobs::{self, MAX_ERROR_BYTES, MAX_NAME_BYTES, details};
use crate::names::{self, MAX_PAGE_BYTES};
use crate::queues::{Enqueue, Submitted, unique};

const STATES: Table<String, State> = Table::new("states");
/// The jobs have rows of their own, because a state changes with each slot.
const JOBS: Table<String, Enqueue> = Table::new("jobs");
const COUNT: Table<(), u32> = Table::new("count");

/// A schedule without its job. Stored by position: never change its fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The queue of its jobs.
    pub queue: String,
    /// When it fires.
    pub timing: Timing,
    /// The principal that has last added or resumed it.
    pub author: Option<u64>,
    /// The revision of that command.
    pub revision: u64,
    /// The time from which its next slot is computed.
    pub since_ms: Millis,
    /// The only slot that can fire.
    pub next_ms: Option<Millis>,
    /// The last slot that has fired, and its job.
    pub last: Option<(Millis, u64)>,
    /// Whether it is kept from firing.
    pub is_paused: bool,
    /// Why the primary has paused it.
    pub error: Option<String>,
}

impl State {
    /// Forgets the slots until now.
    fn restart(&mut self, context: &Context<'_>) {
        self.since_ms = context.wall_time().max(self.last.map_or(0, |(slot, _)| slot));
        self.next_ms = None;
    }

    /// The command that fires the stored slot of the schedule `name`, if there is one. With an earlier
    /// `next_ms`, it only replaces that slot.
    pub fn fire(&self, name: String, next_ms: Millis) -> Fire {
        Fire { name, revision: self.revision, slot_ms: self.next_ms, next_ms }
    }

    /// The command that pauses the schedule `name`, unless it has changed by then.
    pub fn suspend(&self, name: String, error: String) -> Suspend {
        Suspend { name, revision: self.revision, error }
    }
}

/// Returns all schedules by name.
pub fn states(view: &View<'_>) -> Vec<(String, State)> {
    let mut all = Vec::new();
    view.range(&STATES, (Bound::Unbounded, Bound::Unbounded), |name, state| {
        all.push((name, state));
        ControlFlow::Continue(())
    });
    all
}

fn check_timing(timing: &Timing) -> Result<(), Refusal> {
    let refusal = match timing {
        Timing { cron: Some(cron), tz, every_ms: None } => {
            if cron.len().max(tz.as_ref().map_or(0, String::len)) <= MAX_CRON_BYTES {
                return Ok(());
            }
            Refusal::of("bad_timing.long").with("max", MAX_CRON_BYTES)
        }
        Timing { cron: None, tz: None, every_ms: Some(MIN_EVERY_MS..=MAX_EVERY_MS) } => return Ok(()),
        Timing { cron: None, tz: None, every_ms: Some(every) } => Refusal::of("bad_timing.every")
            .with("every", every)
            .with("min", MIN_EVERY_MS)
            .with("max", MAX_EVERY_MS),
        _ => Refusal::of("bad_timing.fields"),
    };
    Err(refusal.with_status(400))
}

fn check_name(name: &str) -> Result<(), Refusal> {
    names::check_plain("schedule", name, MAX_NAME_BYTES)
}

/// Returns whether the timing or the job has changed, or an error has ended.
pub(super) fn add(
    tables: &mut Tables<'_>,
    context: &Context<'_>,
    schedule: Schedule,
) -> Result<bool, Refusal> {
    let Schedule { name, timing, job } = schedule;
    check_name(&name)?;
    check_timing(&timing)?;
    unique::check(context, &job)?;
    // The default time of a unique key would skip about every second slot of a daily schedule.
    if job.unique.is_some() && job.unique_for_ms.is_none() && !job.unique_while_pending {
        return Err(Refusal::of("bad_unique.schedule").with_status(400));
    }
    let old = tables.get(&STATES, &name);
    let count = tables.get(&COUNT, &()).unwrap_or(0);
    match &old {
        Some(old) if old.queue != job.queue => return Err(Refusal::of("schedule_exists").with("name", name)),
        Some(_) => {}
        None if count >= MAX_SCHEDULES => {
            return Err(Refusal::of("too_many_schedules").with("max", MAX_SCHEDULES));
        }
        None => tables.put(&COUNT, &(), &(count + 1)),
    }
    let mut state = State {
        queue: job.queue.clone(),
        timing,
        author: context.principal(),
        revision: context.revision(),
        since_ms: 0,
        next_ms: None,
        last: old.as_ref().and_then(|old| old.last),
        // A deployment that repeats its schedules must not undo the pause of an operator.
        is_paused: old.as_ref().is_some_and(|old| old.is_paused && old.error.is_none()),
        error: None,
    };
    let continued = old.filter(|old| old.timing == state.timing && old.error.is_none());
    match &continued {
        Some(old) => {
            state.since_ms = old.since_ms;
            state.next_ms = old.next_ms;
        }
        None => state.restart(context),
    }
    let is_same = continued.is_some() && tables.get(&JOBS, &name).as_ref() == Some(&job);
    tables.put(&STATES, &name, &state);
    tables.put(&JOBS, &name, &job);
    Ok(!is_same)
}

/// The permission was checked for `named.queue`, so the schedule of another queue must count as unknown.
fn find(tables: &Tables<'_>, Named { name, queue }: &Named) -> Result<State, Refusal> {
    check_name(name)?;
    let state = tables.get(&STATES, name).filter(|state| queue.as_ref().is_none_or(|it| *it == state.queue));
    state.ok_or_else(|| unknown(name))
}

/// Refuses a schedule that was replaced, paused or resumed since the caller listed it.
pub(super) fn expect_unchanged(tables: &Tables<'_>, change: &Change) -> Result<Named, Refusal> {
    let named = Named::new(&change.name, Some(change.queue.clone()));
    let state = find(tables, &named)?;
    if state.revision != change.revision || state.is_paused != change.paused {
        return Err(Refusal::of("conflict.schedule").with("name", &change.name));
    }
    Ok(named)
}

pub(super) fn remove(tables: &mut Tables<'_>, named: &Named) -> Result<bool, Refusal> {
    find(tables, named)?;
    tables.remove(&STATES, &named.name);
    tables.remove(&JOBS, &named.name);
    let mut count = tables.get(&COUNT, &()).unwrap_or(0);
    tables.count_down("the number of schedules", &mut count, 1);
    tables.put(&COUNT, &(), &count);
    Ok(true)
}

pub(super) fn pause(tables: &mut Tables<'_>, named: &Named) -> Result<bool, Refusal> {
    let old = find(tables, named)?;
    let paused = State { is_paused: true, next_ms: None, error: None, ..old.clone() };
    tables.put(&STATES, &named.name, &paused);
    Ok(paused != old)
}

pub(super) fn resume(tables: &mut Tables<'_>, context: &Context<'_>, named: &Named) -> Result<bool, Refusal> {
    let old = find(tables, named)?;
    let (author, revision) = (context.principal(), context.revision());
    let mut state = State { is_paused: false, error: None, author, revision, ..old.clone() };
    if old.is_paused {
        state.restart(context);
    }
    tables.put(&STATES, &named.name, &state);
    Ok(old.is_paused || old.author != author)
}

/// The state of a schedule, unless it has changed since the primary read it.
fn unchanged(tables: &Tables<'_>, name: &String, revision: u64) -> Option<State> {
    tables.get(&STATES, name).filter(|state| state.revision == revision && !state.is_paused)
}

pub(super) fn run(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    named: &Named,
) -> Result<Submitted, Refusal> {
    find(tables, named)?;
    submit(tables, context, &named.name, context.wall_time())
}

/// Submits the job of a stored schedule.
fn submit(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    name: &String,
    slot: Millis,
) -> Result<Submitted, Refusal> {
    let job = tables.get(&JOBS, name);
    tables.check(job.is_some(), "every schedule has a job");
    let submitted = unique::submit(tables, context, job.ok_or_else(|| unknown(name))?, slot)?;
    if submitted.created {
        details::update(tables, context, submitted.id, |details| details.slot_ms = Some(slot));
    }
    Ok(submitted)
}

fn unknown(name: &str) -> Refusal {
    Refusal::of("unknown_schedule").with("name", name).with_status(404)
}

/// If the queue refuses the job, the slot stays due.
pub(super) fn fire(tables: &mut Tables<'_>, context: &mut Context<'_>, fire: Fire) -> Result<bool, Refusal> {
    let Fire { name, revision, slot_ms, next_ms } = fire;
    let is_next = |state: &State| {
        state.next_ms == slot_ms && slot_ms.map_or(next_ms > state.since_ms, |slot| next_ms != slot)
    };
    let Some(mut state) = unchanged(tables, &name, revision).filter(is_next) else { return Ok(false) };
    if let Some(slot) = slot_ms.filter(|slot| *slot < next_ms) {
        tables.check(state.last.is_none_or(|(last, _)| last < slot), "no slot of a schedule fires twice");
        state.last = Some((slot, submit(tables, context, &name, slot)?.id));
    }
    // Only a wrong clock has fired such a slot.
    state.last.take_if(|(last, _)| *last >= next_ms);
    if slot_ms.is_some() {
        state.since_ms = context.wall_time();
    }
    state.next_ms = Some(next_ms);
    tables.put(&STATES, &name, &state);
    Ok(true)
}

pub(super) fn suspend(tables: &mut Tables<'_>, Suspend { name, revision, error }: Suspend) -> bool {
    let Some(state) = unchanged(tables, &name, revision) else { return false };
    let error = Some(jobs::cut(error, MAX_ERROR_BYTES));
    tables.put(&STATES, &name, &State { is_paused: true, next_ms: None, error, ..state });
    true
}

pub(super) fn list(view: &View<'_>, queue: Option<&str>, after: Option<&String>) -> Listed {
    let mut page = Listed { schedules: Vec::new(), next: None };
    let mut bytes = 0;
    view.range(
        &STATES,
        (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded),
        |name, state| {
            if bytes >= MAX_PAGE_BYTES {
                page.next = page.schedules.last().map(|last| last.name.clone());
                return ControlFlow::Break(());
            }
            if queue.is_none_or(|queue| queue == state.queue)
                && let Some(job) = view.get(&JOBS, &name)
            {
                bytes += job.payload.len();
                let State { timing, revision, next_ms, last, is_paused: paused, error, .. } = state;
                let (last_ms, last_job) = last.unzip();
                page.schedules.push(ScheduleRow {
                    name,
                    timing,
                    job,
                    revision,
                    paused,
                    error,
                    next_ms,
                    last_ms,
                    last_job,
                });
            }
            ControlFlow::Continue(())
        },
    );
    page
}
