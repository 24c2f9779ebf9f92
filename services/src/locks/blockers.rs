//! Keeps the locks of a lost cluster blocked in its successor.
//!
//! The old holder may still work, and cannot be told that a restore has ended its lease. So each grant is
//! replaced by a claim with a new lease of the same TTL, which nobody renews.

use std::ops::Bound;

use quorate_service::{Context, Tables};

use super::claims::{Change, Delivery};
use super::command::Acquire;
use super::stored::{self, CLAIMS, GRANTS, LEASES, Lease};

/// Returns a claim for each grant.
pub(super) fn of_grants(tables: &Tables<'_>) -> Vec<Acquire> {
    let grants = stored::rows(tables, &GRANTS, (Bound::Unbounded, Bound::Unbounded), usize::MAX);
    let claims = grants.into_iter().filter_map(|(_, grant)| {
        // A lease past its deadline may have been renewed after the archive's end.
        let lease = tables.get(&LEASES, &grant.lease).filter(|lease| lease.deadline != Lease::REVOKED)?;
        let claim = tables.get(&CLAIMS, &(grant.name.clone(), grant.claim))?;
        let (ttl_ms, permits, value) = (Some(lease.ttl), claim.permits, claim.value);
        Some(Acquire { ttl_ms, permits, value, ..Acquire::new(grant.name) })
    });
    claims.collect()
}

/// Grants these claims. All locks must be free.
pub(super) fn grant(tables: &mut Tables<'_>, context: &mut Context<'_>, blockers: Vec<Acquire>) {
    for (earlier, blocker) in (0..blockers.len() as u64).rev().zip(blockers) {
        let mut change = Change { tables, context: &mut context.earlier(earlier), steps: usize::MAX };
        // Only the limit of an owner's leases can refuse it.
        if change.acquire(blocker, Delivery::Direct).is_err() {
            return;
        }
    }
}
