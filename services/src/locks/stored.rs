//! The tables and their rows. Rows are stored by position: never change their fields.
//!
//! Invariants:
//! - A claim's id is the id of the command that created it. Claims are granted in that order, so in
//!   [`CLAIMS`] the holders of a lock come before its waiters.
//! - A lock has a row only while it has claims. A lease keeps its row until its last claim is gone.
//! - Unless a lock is in [`UNSERVED`], its first waiter cannot hold it together with its holders.

use std::ops::{Bound, ControlFlow};

use quorate_service::{Key, Millis, Readable, Table};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::answer::ClaimState;

pub(super) const SERVICE: &str = "quorate-locks";

// The services of keys use these three too.
pub(super) const LEASES: Table<u64, Lease> = Table::of(SERVICE, "leases");
/// The grants by their tokens.
pub(super) const GRANTS: Table<u64, Grant> = Table::of(SERVICE, "grants");
/// Leases that have ended, and whose keys may still have rows.
pub(super) const ENDED_WITH_KEYS: Table<u64, ()> = Table::of(SERVICE, "ended_with_keys");

/// The uptime of each lease's next check, and its id. Renewals do not change it: if a tick finds that
/// the lease still lives, it schedules another check.
pub(super) const LEASE_CHECKS: Table<(Millis, u64), ()> = Table::of(SERVICE, "lease_checks");
pub(super) const LOCKS: Table<String, Lock> = Table::new("locks");
/// The claims by lock and id.
pub(super) const CLAIMS: Table<(String, u64), Claim> = Table::new("claims");
/// The ids of the claims by lease, lock and request.
pub(super) const LEASE_CLAIMS: Table<(u64, (String, u64)), u64> = Table::new("lease_claims");
/// The lock of each waiter and each offer, by its deadline and id.
pub(super) const WAIT_DEADLINES: Table<(Millis, u64), String> = Table::new("wait_deadlines");
/// No lease check and no waiter's deadline is before this uptime. Scans begin here, because they would
/// otherwise pass every removed row that is not flushed yet.
pub(super) const SWEPT: Table<(), Millis> = Table::of(SERVICE, "swept");
/// The last removed key of [`LEASE_CLAIMS`] for each lease whose sweep is unfinished. Its next turn begins
/// there, for the same reason.
pub(super) const SWEPT_CLAIMS: Table<u64, (String, u64)> = Table::new("claims_cursor");
/// Locks with more waiters to grant or to remove than one command or tick could handle.
pub(super) const UNSERVED: Table<String, ()> = Table::new("unserved");
/// What each owner has.
pub(super) const USAGE: Table<Owner, Usage> = Table::new("usage");

/// The id of a principal; 0 for commands without one.
pub(super) type Owner = u64;

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Lease {
    pub(super) owner: Owner,
    pub(super) ttl: Millis,
    /// The uptime at which it ends; [`Lease::REVOKED`] after a revocation.
    pub(super) deadline: Millis,
    /// The uptime in the key of its row in [`LEASE_CHECKS`].
    pub(super) check_at: Millis,
    /// Requests below this number create no claim, because their client has cancelled them.
    pub(super) first_request: u64,
    pub(super) has_keys: bool,
}

impl Lease {
    /// A deadline that has always passed.
    pub(super) const REVOKED: Millis = 0;
}

/// The counts include claims whose leases have ended, until their rows are removed.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Lock {
    /// The permits that the holders stated.
    pub(super) permits: u32,
    pub(super) held: u32,
    pub(super) waiting: u64,
    /// Holders have ids up to this one, and waiters larger ones. It follows the head of the queue, so
    /// that scans do not pass the removed rows of earlier waiters again and again.
    pub(super) served: u64,
}

impl Lock {
    /// Whether the lock admits no claim at all.
    pub(super) fn is_full(&self) -> bool {
        self.held > 0 && self.held == self.permits
    }

    /// Whether a claim with these permits can hold the lock together with its holders.
    pub(super) fn admits(&self, permits: u32) -> bool {
        self.held == 0 || (self.permits == permits && self.held < permits)
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) lease: u64,
    pub(super) owner: Owner,
    pub(super) request: u64,
    pub(super) permits: u32,
    pub(super) value: String,
    pub(super) state: State,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) enum State {
    Waiting {
        deadline: Millis,
    },
    Held {
        token: u64,
    },
    /// It has waited since this logged time, and its client has agreed to collect the grant.
    Enqueued {
        deadline: Millis,
        since: Millis,
    },
    /// It holds the lock, but its client has not got the token. So a tick can end it at the deadline.
    Offered {
        deadline: Millis,
        token: u64,
    },
}

impl State {
    /// The token of the grant, also if that is only offered.
    pub(super) fn token(self) -> Option<u64> {
        match self {
            Self::Waiting { .. } | Self::Enqueued { .. } => None,
            Self::Held { token } | Self::Offered { token, .. } => Some(token),
        }
    }

    /// The uptime at which a waiter gives up.
    pub(super) fn waits_until(self) -> Option<Millis> {
        match self {
            Self::Waiting { deadline } | Self::Enqueued { deadline, .. } => Some(deadline),
            Self::Held { .. } | Self::Offered { .. } => None,
        }
    }

    /// The state and the token that the claim's client may see.
    pub(super) fn shown(self) -> (ClaimState, Option<u64>) {
        match self {
            Self::Waiting { .. } | Self::Enqueued { .. } => (ClaimState::Waiting, None),
            Self::Offered { .. } => (ClaimState::Offered, None),
            Self::Held { token } => (ClaimState::Held, Some(token)),
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Grant {
    pub(super) name: String,
    pub(super) claim: u64,
    pub(super) lease: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Usage {
    pub(super) leases: u64,
    pub(super) claims: u64,
}

/// The first `most` rows within `bounds`.
pub(super) fn rows<K: Key, V: DeserializeOwned>(
    tables: &impl Readable,
    table: &Table<K, V>,
    bounds: (Bound<&K>, Bound<&K>),
    most: usize,
) -> Vec<(K, V)> {
    let mut found = Vec::new();
    if most == 0 {
        return found;
    }
    tables.range(table, bounds, |key, value| {
        found.push((key, value));
        if found.len() < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    found
}

/// The first `most` keys of a table.
pub(super) fn keys<K: Key>(tables: &impl Readable, table: &Table<K, ()>, most: usize) -> Vec<K> {
    let found = rows(tables, table, (Bound::Unbounded, Bound::Unbounded), most);
    found.into_iter().map(|(key, ())| key).collect()
}

/// The oldest `most` holders of a lock, with their ids.
pub(super) fn holders(tables: &impl Readable, name: &str, lock: &Lock, most: usize) -> Vec<(u64, Claim)> {
    claims(tables, name, 0, lock.served, most.min(lock.held as usize))
}

/// The first `most` waiters of a lock, with their ids.
pub(super) fn waiters(tables: &impl Readable, name: &str, lock: &Lock, most: usize) -> Vec<(u64, Claim)> {
    claims(tables, name, lock.served, u64::MAX, lock.waiting.min(most as u64) as usize)
}

fn claims(tables: &impl Readable, name: &str, after: u64, last: u64, most: usize) -> Vec<(u64, Claim)> {
    let (from, to) = ((name.to_owned(), after), (name.to_owned(), last));
    let found = rows(tables, &CLAIMS, (Bound::Excluded(&from), Bound::Included(&to)), most);
    found.into_iter().map(|((_, id), claim)| (id, claim)).collect()
}

/// The claim that a lease has made with this request, and its id.
pub(super) fn find_claim(
    tables: &impl Readable,
    name: &str,
    lease: u64,
    request: u64,
) -> Option<(u64, Claim)> {
    let id = tables.get(&LEASE_CLAIMS, &(lease, (name.to_owned(), request)))?;
    Some((id, tables.get(&CLAIMS, &(name.to_owned(), id))?))
}

/// The first `most` claims of a lease from a lock and a request on, with the names of their locks.
pub(super) fn claims_of(
    tables: &impl Readable,
    lease: u64,
    first: (String, u64),
    most: usize,
) -> Vec<(String, Claim)> {
    let (from, to) = ((lease, first), (lease + 1, Default::default()));
    let ids = rows(tables, &LEASE_CLAIMS, (Bound::Included(&from), Bound::Excluded(&to)), most);
    let claims = ids.into_iter().filter_map(|((_, (name, _)), id)| {
        let key = (name, id);
        tables.get(&CLAIMS, &key).map(|claim| (key.0, claim))
    });
    claims.collect()
}
