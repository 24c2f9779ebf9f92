//! Keeps the locks of a lost cluster blocked in its successor.

use std::ops::Bound;

use quorate_service::View;

use super::command::{Acquire, Command};
use super::stored::{self, CLAIMS, GRANTS, LEASES, Lease};

/// Returns a claim for each grant, with a new lease of the same TTL. The old holder may still work, and
/// cannot be told that a restore has ended its lease. Nobody renews the new one.
pub fn blockers(view: &View<'_>) -> Vec<Command> {
    let grants = stored::rows(view, &GRANTS, (Bound::Unbounded, Bound::Unbounded), usize::MAX);
    let claims = grants.into_iter().filter_map(|(_, grant)| {
        // A lease past its deadline may have been renewed after the archive's end.
        let lease = view.get(&LEASES, &grant.lease).filter(|lease| lease.deadline != Lease::REVOKED)?;
        let claim = view.get(&CLAIMS, &(grant.name.clone(), grant.claim))?;
        let (ttl_ms, permits, value) = (Some(lease.ttl), claim.permits, claim.value);
        Some(Command::Acquire(Acquire { ttl_ms, permits, value, ..Acquire::new(grant.name) }))
    });
    claims.collect()
}
