//! Removes the rows of leases and waiters that have ended, and passes their locks on.
//!
//! A tick names no lease. It finds those whose deadlines have passed at its place in the log, so a
//! renewal before it always counts.
//!
//! The leases and locks that are due take turns, so that one with many claims delays no other.

use std::ops::Bound;

use quorate_service::{Context, Millis, Readable, Table, Tables, Timed, View};
use serde::de::DeserializeOwned;

use super::claims::Change;
use super::events::{Cause, Event, lease_topic};
use super::stored::{
    self, LEASE_CHECKS, LEASE_CLAIMS, LEASES, Lease, SWEPT, SWEPT_CLAIMS, UNSERVED, WAIT_DEADLINES,
};
use super::{leases, orphans};
use crate::index::takes_turns;

/// The steps of one tick for each of its three kinds of work, so that none starves another.
const STEPS_PER_TICK: usize = 256;
/// The shortest turn. It is enough to end a claim, to grant the next one, and to remove the lease.
const MIN_TURN: usize = 4;

pub(super) fn next_deadline(view: &View<'_>) -> Option<Millis> {
    if !stored::keys(view, &UNSERVED, 1).is_empty() || orphans::is_due(view) {
        return Some(0);
    }
    earliest(&due(view, &LEASE_CHECKS, Millis::MAX, 1), &due(view, &WAIT_DEADLINES, Millis::MAX, 1))
}

/// The first `most` leases whose check is due in this state. Each has ended, unless it was renewed.
pub(crate) fn leases_to_check(view: &View<'_>, most: usize) -> Vec<u64> {
    due(view, &LEASE_CHECKS, view.uptime(), most).into_iter().map(|((_, lease), ())| lease).collect()
}

pub(super) fn tick(tables: &mut Tables<'_>, context: &mut Context<'_>) {
    orphans::revoke(tables);
    let checks = due(&*tables, &LEASE_CHECKS, tables.uptime(), STEPS_PER_TICK);
    let waiters = due(&*tables, &WAIT_DEADLINES, tables.uptime(), STEPS_PER_TICK);
    if let Some(earliest) = earliest(&checks, &waiters) {
        tables.put(&SWEPT, &(), &earliest);
    }

    let mut change = Change { tables, context, steps: 0 };
    in_turns(&mut change, checks, |change, ((_, id), ())| match leases::live(&*change.tables, id) {
        Some(lease) => leases::schedule_check(change.tables, id, lease, lease.deadline),
        None => sweep(change, id),
    });

    in_turns(&mut change, waiters, |change, ((_, id), name)| {
        // It is a waiter or an offer, or is gone. A waiter whose deadline has passed is never granted.
        if change.step() {
            change.end(&name, id, Cause::Expired);
        }
    });

    let unserved = stored::keys(&*change.tables, &UNSERVED, STEPS_PER_TICK);
    in_turns(&mut change, unserved, |change, name| {
        change.tables.remove(&UNSERVED, &name);
        let lock = change.lock(&name);
        change.serve(&name, lock);
    });
}

/// Divides the steps of one tick among the `items`. The last ones may get none.
fn in_turns<T>(change: &mut Change<'_, '_, '_>, items: Vec<T>, work: impl Fn(&mut Change<'_, '_, '_>, T)) {
    let mut left = STEPS_PER_TICK;
    for (sharers, item) in (1..=items.len()).rev().zip(items) {
        let turn = if takes_turns(change.context) { (left / sharers).max(MIN_TURN).min(left) } else { left };
        change.steps = turn;
        work(change, item);
        left -= turn - change.steps;
    }
}

/// Rows of an index by uptime and id.
type Due<V> = Vec<((Millis, u64), V)>;

/// The first `most` rows of an index that are due at the uptime `by`.
fn due<V: DeserializeOwned>(
    tables: &impl Readable,
    index: &Table<(Millis, u64), V>,
    by: Millis,
    most: usize,
) -> Due<V> {
    let (first, last) = ((tables.get(&SWEPT, &()).unwrap_or(0), 0), (by, u64::MAX));
    stored::rows(tables, index, (Bound::Included(&first), Bound::Included(&last)), most)
}

fn earliest(checks: &Due<()>, waiters: &Due<String>) -> Option<Millis> {
    let firsts = [checks.first().map(|(key, ())| key), waiters.first().map(|(key, _)| key)];
    firsts.into_iter().flatten().map(|(uptime, _)| *uptime).min()
}

/// Ends a lease if it is `live`. Returns whether it was.
pub(super) fn revoke(change: &mut Change<'_, '_, '_>, id: u64, live: Option<Lease>) -> bool {
    let Some(lease) = live else { return false };
    leases::revoke(change.tables, id, lease);
    sweep(change, id);
    true
}

/// Ends all leases, after a restore: the old cluster may have passed their locks on.
pub(super) fn end_all(tables: &mut Tables<'_>, context: &mut Context<'_>) {
    let all = stored::rows(&*tables, &LEASES, (Bound::Unbounded, Bound::Unbounded), usize::MAX);
    // All end before the first is swept, so that no waiter is granted.
    for (id, lease) in &all {
        leases::revoke(tables, *id, *lease);
    }
    let mut change = Change { tables, context, steps: usize::MAX };
    for (id, _) in all {
        sweep(&mut change, id);
    }
}

/// Removes the claims of a lease that has ended, and then the lease. If the steps run out, it stays
/// due, after the leases that are due already.
fn sweep(change: &mut Change<'_, '_, '_>, id: u64) {
    let Some(lease) = change.tables.get(&LEASES, &id) else {
        return change.tables.check(false, "every check of a lease has its lease");
    };
    let cause = if lease.deadline == Lease::REVOKED { Cause::Revoked } else { Cause::Expired };
    let swept = change.tables.get(&SWEPT_CLAIMS, &id);
    let was_begun = swept.is_some();
    let (from, to) = ((id, swept.unwrap_or_default()), (id + 1, Default::default()));
    let bounds = (Bound::Included(&from), Bound::Excluded(&to));
    let mut last = None;
    for ((_, (name, request)), claim) in stored::rows(&*change.tables, &LEASE_CLAIMS, bounds, change.steps) {
        if !change.step() {
            break;
        }
        change.end(&name, claim, cause);
        last = Some((name, request));
    }
    // Each claim took a step. So if one is left, the scan has found all claims.
    if change.step() {
        if was_begun {
            change.tables.remove(&SWEPT_CLAIMS, &id);
        }
        leases::remove(change.tables, id, lease);
        change.context.emit_packed(lease_topic(id), &Event::LeaseEnded { lease: id, cause });
    } else if let Some(last) = last.filter(|_| takes_turns(change.context)) {
        change.tables.put(&SWEPT_CLAIMS, &id, &last);
        leases::schedule_check(change.tables, id, lease, change.context.uptime());
    }
}
