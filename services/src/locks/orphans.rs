//! Ends the leases whose access tokens have ended.
//!
//! The holder of a lock may be cut off, and work until its timer ends. So a lease with a grant is left to
//! expire, which it does because nobody can renew it.
//!
//! Tokens rarely end, so leases have no index by owner. Ticks search them in bounded steps.

use std::ops::Bound;

use quorate_service::{Readable, Table, Tables, Timed as _, principals};
use serde::{Deserialize, Serialize};

use super::leases;
use super::stored::{self, LEASES, State, USAGE};

/// A tick stops after it has read this many leases and claims.
const ROWS_PER_TICK: usize = 1_024;
/// A lease with this many claims is presumed to have a grant.
const MAX_CLAIMS: usize = 256;

const SEARCH: Table<(), Search> = Table::new("orphan_search");

#[derive(Default, Serialize, Deserialize)]
struct Search {
    /// The [`principals::last_end`] at which the search began.
    began: u64,
    /// The lease with which it continues, unless it is finished.
    next: Option<u64>,
}

/// Whether [`revoke`] has work.
pub(super) fn is_due(tables: &impl Readable) -> bool {
    principals::last_end(tables).is_some_and(|last_end| {
        let search = tables.get(&SEARCH, &()).unwrap_or_default();
        search.next.is_some() || search.began != last_end
    })
}

/// Takes one step of the search.
pub(super) fn revoke(tables: &mut Tables<'_>) {
    let Some(last_end) = principals::last_end(&*tables) else { return };
    let (began, first) = match tables.get(&SEARCH, &()).unwrap_or_default() {
        Search { began, next: None } if began == last_end => return,
        Search { next: None, .. } => (last_end, has_orphans(tables).then_some(0)),
        Search { began, next } => (began, next),
    };
    let next = first.and_then(|first| revoke_from(tables, first));
    tables.put(&SEARCH, &(), &Search { began, next });
}

/// Reads one row for each principal that has a lease.
fn has_orphans(tables: &Tables<'_>) -> bool {
    let owners = stored::rows(tables, &USAGE, (Bound::Unbounded, Bound::Unbounded), usize::MAX);
    owners.iter().any(|(owner, _)| principals::has_ended(tables, *owner))
}

/// Returns the lease with which the next step begins.
fn revoke_from(tables: &mut Tables<'_>, first: u64) -> Option<u64> {
    let (bounds, mut read) = ((Bound::Included(&first), Bound::Unbounded), 0);
    for (id, lease) in stored::rows(&*tables, &LEASES, bounds, ROWS_PER_TICK + 1) {
        if read >= ROWS_PER_TICK {
            return Some(id);
        }
        read += 1;
        if tables.has_passed(lease.deadline) || !principals::has_ended(&*tables, lease.owner) {
            continue;
        }
        let claims = stored::claims_of(&*tables, id, Default::default(), MAX_CLAIMS);
        read += claims.len();
        let has_grant = claims.iter().any(|(_, claim)| matches!(claim.state, State::Held { .. }));
        if !has_grant && claims.len() < MAX_CLAIMS {
            leases::revoke(tables, id, lease);
        }
    }
    None
}
