//! The figures of the queues, for a server's metrics.

use std::ops::{Bound, ControlFlow};

use quorate_service::{Millis, View};

use super::editor::{FAILURES, JOBS, QUEUES, STATE};
use super::pools::{Hold, holds};
use super::stored::{LINES, MEMBERS, Queue, is_paused, members};
use super::{Counts, oldest, places};

/// Maximum number of keys whose waiting jobs one census looks at, in all queues and in one.
const MAX_LINES: usize = 4_096;
const MAX_LINES_OF_QUEUE: usize = 512;

/// The figures of one queue.
#[derive(Debug)]
pub struct QueueCensus {
    /// Its name.
    pub name: String,
    /// Number of jobs, by state.
    pub jobs: Counts,
    /// Number of workers.
    pub workers: u32,
    /// Number of failed attempts since cluster version 5.
    pub failures: u64,
    /// Whether its jobs are kept from starting.
    pub is_paused: bool,
    /// The logged time since which its oldest ready job has been due.
    pub ready_since: Option<Millis>,
    /// The same for the jobs that wait behind an earlier one with their key.
    pub waiting_since: Option<Millis>,
    /// The logged time at which its oldest handler began. One that only holds a key counts too.
    pub running_since: Option<Millis>,
}

/// Returns the number of all queues.
pub fn count(view: &View<'_>) -> u64 {
    view.get(&STATE, &()).map_or(0, |all| all.queues)
}

/// Returns the first `most` queues, in the order of their names.
pub fn first(view: &View<'_>, most: usize) -> Vec<QueueCensus> {
    let mut rows = Vec::new();
    view.range(&QUEUES, (Bound::Unbounded, Bound::Unbounded), |name, queue| {
        rows.push((name, queue));
        if rows.len() < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    let mut lines = MAX_LINES;
    let census = |(name, queue): (String, Queue)| QueueCensus {
        jobs: queue.counts,
        workers: queue.members,
        failures: view.get(&FAILURES, &name).unwrap_or(0),
        is_paused: is_paused(view, &name),
        ready_since: ready_since(view, &name, &queue),
        waiting_since: (queue.counts.waiting > 0).then(|| waiting_since(view, &name, &mut lines)).flatten(),
        running_since: members(view, &name).into_iter().filter_map(|id| running_since(view, id)).min(),
        name,
    };
    rows.into_iter().map(census).collect()
}

/// Reads only the first ready jobs of each priority.
fn ready_since(view: &View<'_>, name: &str, queue: &Queue) -> Option<Millis> {
    let plain =
        (0..).zip(queue.plain).filter_map(|(level, front)| places::first_ready(view, name, level, front));
    let keyed = if queue.levels == 0 { Vec::new() } else { oldest::of_each_level(view, name) };
    plain.chain(keyed).filter_map(|id| view.get(&JOBS, &id)).map(|job| job.due_ms).min()
}

/// Reads the first waiting job of each key, and takes the number of these keys from `budget`.
fn waiting_since(view: &View<'_>, queue: &str, budget: &mut usize) -> Option<Millis> {
    let first_after = |key: &str| {
        let from = (queue.to_owned(), (key.to_owned(), u64::MAX));
        let mut found = None;
        view.range(&LINES, (Bound::Excluded(&from), Bound::Unbounded), |(other, row), ()| {
            found = (other == queue).then_some(row);
            ControlFlow::Break(())
        });
        found
    };
    let firsts = std::iter::successors(first_after(""), |(key, _)| first_after(key));
    let ids = Vec::from_iter(firsts.take(MAX_LINES_OF_QUEUE.min(*budget)).map(|(_, id)| id));
    *budget -= ids.len();
    ids.iter().filter_map(|id| view.get(&JOBS, id)).map(|job| job.due_ms).min()
}

/// When the oldest handler of a member began.
fn running_since(view: &View<'_>, member: u64) -> Option<Millis> {
    let id = match holds(view, member, 0, 1).pop() {
        Some((_, Hold::Key { claimed_ms, .. })) => return Some(claimed_ms),
        Some((_, Hold::Job(id))) => id,
        None => view.get(&MEMBERS, &member)?.job,
    };
    view.get(&JOBS, &id).map(|job| job.claimed_ms)
}
