//! The unique keys of jobs. A key is free as soon as it has expired, and while its job is cancelled. Ticks
//! remove its row after it has expired.
//!
//! Invariants:
//! - Each row of [`KEYS`] has one entry in [`CHECKS`], at its `check_at`.
//! - Each row of [`UNIQUE_CANCELLED`] belongs to the job of one row of [`KEYS`].

use quorate_service::{Context, Millis, Refusal, Service as _, Table, Tables, Timed, View};
use serde::{Deserialize, Serialize};

use super::{DEFAULT_UNIQUE_MS, Enqueue, MAX_UNIQUE_MS, Queues, Submitted};
use crate::index::Deadlines;
use crate::jobs;
use crate::jobs::submission::{self, UNIQUE_CANCELLED};
use crate::names;

/// The keys by [`row_name`].
const KEYS: Table<String, UniqueKey> = Table::of(Queues::NAME, "unique");
const CHECKS: Deadlines = Deadlines::of(Queues::NAME);
/// When a tick first looks at a key that lasts only while its job is pending.
const PENDING_CHECK_MS: Millis = 600_000;
/// From this cluster version on, cancelling a job frees its key.
const CANCEL_FREES: u32 = 7;

/// Stored by position: never change its fields.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct UniqueKey {
    job: u64,
    /// The uptime at which it expires.
    deadline: Millis,
    /// Whether it outlasts the deadline while its job has not ended.
    awaits_job: bool,
    /// The uptime at which a tick looks at it.
    check_at: Millis,
}

impl UniqueKey {
    fn is_taken(&self, tables: &impl Timed) -> bool {
        if tables.get(&UNIQUE_CANCELLED, &self.job) == Some(true) {
            return false;
        }
        !tables.has_passed(self.deadline) || self.awaits_job && jobs::is_unfinished(tables, self.job)
    }

    fn remove_job_row(&self, tables: &mut Tables<'_>) {
        if tables.get(&UNIQUE_CANCELLED, &self.job).is_some() {
            tables.remove(&UNIQUE_CANCELLED, &self.job);
        }
    }

    fn store(&self, tables: &mut Tables<'_>, name: String) {
        tables.put(&KEYS, &name, self);
        CHECKS.insert(tables, self.check_at, name);
    }
}

/// `QUEUE:KEY`. The name of a queue has no colon.
fn row_name(queue: &str, unique: &str) -> Result<String, Refusal> {
    jobs::check_queue(queue)?;
    names::check(unique)?;
    Ok(format!("{queue}:{unique}"))
}

pub(super) fn find(view: &View<'_>, queue: &str, unique: &str) -> Result<Option<u64>, Refusal> {
    Ok(view.get(&KEYS, &row_name(queue, unique)?).filter(|key| key.is_taken(view)).map(|key| key.job))
}

/// Checks all fields of a job. Returns the row name of its unique key, if it has one.
pub(crate) fn check(context: &Context<'_>, job: &Enqueue) -> Result<Option<String>, Refusal> {
    let name = job.unique.as_ref().map(|unique| row_name(&job.queue, unique)).transpose()?;
    let options = usize::from(job.unique_for_ms.is_some()) + usize::from(job.unique_while_pending);
    if options > usize::from(name.is_some()) {
        return Err(Refusal::of("bad_unique").with_status(400));
    }
    if let Some(time) = job.unique_for_ms.filter(|time| !(1..=MAX_UNIQUE_MS).contains(time)) {
        return Err(Refusal::of("bad_unique_for")
            .with("time", time)
            .with("max", MAX_UNIQUE_MS)
            .with_status(400));
    }
    submission::check(job, context).map(|()| name)
}

/// Submits a job, unless its unique key is taken. Its delay begins at the time `from`.
pub(crate) fn submit(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    job: Enqueue,
    from: Millis,
) -> Result<Submitted, Refusal> {
    let Some(name) = check(context, &job)? else {
        return submission::submit(tables, context, job, from).map(|(id, _)| Submitted { id, created: true });
    };
    let earlier = tables.get(&KEYS, &name);
    let cancel_frees = context.cluster_version() >= CANCEL_FREES;
    if let Some(earlier) = earlier
        && earlier.is_taken(&*tables)
        // For a key that is older than that version, only the job itself can tell.
        && !(cancel_frees && submission::is_cancelled(&*tables, earlier.job))
    {
        return Ok(Submitted { id: earlier.job, created: false });
    }
    let Enqueue { unique_for_ms, unique_while_pending, .. } = job;
    let (id, _) = submission::submit(tables, context, job, from)?;
    if let Some(free) = earlier {
        CHECKS.remove(tables, free.check_at, name.clone());
        free.remove_job_row(tables);
        // Only the cancellation has freed the key, so a retry would do the work twice.
        if (free.awaits_job || !tables.has_passed(free.deadline))
            && submission::is_cancelled(&*tables, free.job)
        {
            tables.put(&jobs::SUCCESSORS, &free.job, &id);
        }
    }
    if cancel_frees {
        tables.put_new(&UNIQUE_CANCELLED, &id, &false);
    }
    let end = context.uptime() + unique_for_ms.unwrap_or(DEFAULT_UNIQUE_MS);
    let key = match unique_while_pending {
        true => UniqueKey {
            job: id,
            deadline: 0,
            awaits_job: true,
            check_at: context.uptime() + PENDING_CHECK_MS,
        },
        false => UniqueKey { job: id, deadline: end, awaits_job: unique_for_ms.is_none(), check_at: end },
    };
    key.store(tables, name);
    Ok(Submitted { id, created: true })
}

pub(super) fn next_deadline(view: &View<'_>) -> Option<Millis> {
    CHECKS.next(view)
}

/// Removes a bounded number of expired keys. A key that waits for its job gets another check.
pub(super) fn sweep(tables: &mut Tables<'_>) {
    CHECKS.sweep(tables, |tables, (check_at, name)| {
        CHECKS.remove(tables, *check_at, name.clone());
        match tables.get(&KEYS, name) {
            Some(key) if key.is_taken(&*tables) => {
                let check_at = tables.uptime() + DEFAULT_UNIQUE_MS;
                UniqueKey { check_at, ..key }.store(tables, name.clone());
            }
            Some(key) => {
                key.remove_job_row(tables);
                tables.remove(&KEYS, name);
            }
            None => tables.check(false, "every check belongs to a unique key"),
        }
        name.len()
    });
}
