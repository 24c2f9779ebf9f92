//! What a server needs to count leases and claims for its metrics, without reading their rows.

use std::ops::{Bound, ControlFlow};

use quorate_service::View;

use super::stored::{GRANTS, SERVICE, USAGE};

/// The numbers of leases and of claims, with those that have ended but still have rows. This reads one
/// row for each principal that has a lease.
pub fn leases_and_claims(view: &View<'_>) -> (u64, u64) {
    let (mut leases, mut claims) = (0, 0);
    view.range(&USAGE, (Bound::Unbounded, Bound::Unbounded), |_, usage| {
        leases += usage.leases;
        claims += usage.claims;
        ControlFlow::Continue(())
    });
    (leases, claims)
}

/// The prefix of the rows of the table that has one row for each granted claim.
pub fn grant_table() -> Vec<u8> {
    GRANTS.prefix(SERVICE)
}
