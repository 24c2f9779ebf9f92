//! The unique keys of jobs. A key is free as soon as it has expired; ticks remove its row later.
//!
//! Invariant: each row of [`KEYS`] has one entry in [`CHECKS`], at its `check_at`.

use quorate_service::{Context, Millis, Refusal, Service as _, Table, Tables, Timed, View};
use serde::{Deserialize, Serialize};

use super::{DEFAULT_UNIQUE_MS, MAX_UNIQUE_MS, Queues, Submit, Submitted};
use crate::index::Deadlines;
use crate::jobs::{self, Submission};
use crate::names;

/// The keys by [`row_name`].
const KEYS: Table<String, UniqueKey> = Table::new("unique");
const CHECKS: Deadlines = Deadlines::of(Queues::NAME);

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
        !tables.has_passed(self.deadline) || self.awaits_job && jobs::is_unfinished(tables, self.job)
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

pub(super) fn submit(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    submit: Submit,
) -> Result<Submitted, Refusal> {
    let Submit { queue, payload, key, priority, delay_ms, attempts, backoff_ms, unique, unique_for_ms } =
        submit;
    let name = row_name(&queue, &unique)?;
    let time = unique_for_ms.unwrap_or(DEFAULT_UNIQUE_MS);
    if !(1..=MAX_UNIQUE_MS).contains(&time) {
        return Err(Refusal::of("bad_unique_for")
            .with("time", time)
            .with("max", MAX_UNIQUE_MS)
            .with_status(400));
    }
    let job = Submission { queue, payload, key, priority, delay_ms, attempts, backoff_ms };
    let earlier = tables.get(&KEYS, &name);
    if let Some(earlier) = earlier.filter(|earlier| earlier.is_taken(&*tables)) {
        // An invalid job is refused whether it comes first or not.
        job.check(context)?;
        return Ok(Submitted { id: earlier.job, created: false });
    }
    let (id, _) = job.submit(tables, context)?;
    if let Some(expired) = earlier {
        CHECKS.remove(tables, expired.check_at, name.clone());
    }
    let deadline = context.uptime() + time;
    UniqueKey { job: id, deadline, awaits_job: unique_for_ms.is_none(), check_at: deadline }
        .store(tables, name);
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
            Some(_) => tables.remove(&KEYS, name),
            None => tables.check(false, "every check belongs to a unique key"),
        }
        name.len()
    });
}
