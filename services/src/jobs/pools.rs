//! The rows of members that run several jobs at once.
//!
//! Invariants:
//! - [`Pool::held`] is the number of the member's rows in [`HOLDS`].
//! - A running job is either the one job of its member's row, or has a [`Hold::Job`].

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use quorate_service::{Millis, Readable, Table, Tables};
use serde::{Deserialize, Serialize};

use super::stored::SERVICE;

/// What each member holds, by member and fencing token.
pub(super) const HOLDS: Table<(u64, u64), Hold> = Table::of(SERVICE, "holds");
/// Only members that have used `take` or `renew` have a row.
pub(super) const POOLS: Table<u64, Pool> = Table::of(SERVICE, "pools");
/// Jobs whose last attempt was lost together with other jobs, any of which may have killed the worker. The
/// value is the suspect's limit: the number of jobs that its next worker may hold.
pub(super) const SUSPECTS: Table<u64, u32> = Table::of(SERVICE, "suspects");

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Hold {
    /// A running job.
    Job(u64),
    /// The key of a job that was cancelled or has timed out, while its handler may still run.
    Key { key: String, claimed_ms: Millis },
}

/// The fields that a member's row cannot gain.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Pool {
    pub(super) held: u32,
    /// Number of jobs that the member has completed.
    pub(super) done: u64,
    /// Whether it takes no jobs, or may have crashed, so that other members must own its keys.
    pub(super) is_off_ring: bool,
    /// Whether it has stopped on request, so that the end of its lease costs no attempts.
    pub(super) has_stopped: bool,
    /// The limits of the [`SUSPECTS`] that it runs, by token.
    pub(super) limits: BTreeMap<u64, u32>,
}

pub(super) fn pool(view: &impl Readable, member: u64) -> Pool {
    view.get(&POOLS, &member).unwrap_or_default()
}

/// The first `most` holds of a member whose tokens are above `after`, with these tokens.
pub(super) fn holds(view: &impl Readable, member: u64, after: u64, most: usize) -> Vec<(u64, Hold)> {
    let mut found = Vec::new();
    let bounds = (Bound::Excluded(&(member, after)), Bound::Included(&(member, u64::MAX)));
    view.range(&HOLDS, bounds, |(_, token), hold| {
        if found.len() == most {
            return ControlFlow::Break(());
        }
        found.push((token, hold));
        ControlFlow::Continue(())
    });
    found
}

/// The job that a member has held for the longest time.
pub(super) fn oldest_job(view: &impl Readable, member: u64) -> Option<u64> {
    match holds(view, member, 0, 1).pop()? {
        (_, Hold::Job(id)) => Some(id),
        (_, Hold::Key { .. }) => None,
    }
}

/// Removes a hold. Returns whether there was one.
pub(super) fn remove(tables: &mut Tables<'_>, member: u64, token: u64, is_done: bool) -> bool {
    if tables.get(&HOLDS, &(member, token)).is_none() {
        return false;
    }
    tables.remove(&HOLDS, &(member, token));
    let mut pool = pool(tables, member);
    tables.count_down("a worker's number of jobs", &mut pool.held, 1);
    pool.done += u64::from(is_done);
    pool.limits.remove(&token);
    tables.put(&POOLS, &member, &pool);
    true
}
