//! The answers to queries.

use quorate_service::Millis;
use serde::{Deserialize, Serialize};

/// The answer to a [`Query`](super::Query), with the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(untagged)]
#[non_exhaustive]
pub enum Answer {
    /// The state of a claim.
    Claim {
        /// Whether it waits, is held, or has ended.
        state: ClaimState,
        /// The fencing token, while it is held.
        token: Option<u64>,
    },
    /// The state of a grant.
    Held {
        /// Whether a command with this fence would be applied now.
        held: bool,
    },
    /// The leader of an election.
    Leader {
        /// The oldest holder; null if nobody holds the lock.
        leader: Option<Holder>,
    },
    /// A lock with its holders and waiters.
    Show(LockState),
    /// One page of locks.
    List {
        /// The locks, ordered by name.
        locks: Vec<LockRow>,
        /// The name to pass as `after` for the next page; null on the last page.
        next: Option<String>,
    },
    /// A live lease.
    Lease {
        /// The id from the query.
        lease: u64,
        /// How long it lives after each renewal.
        ttl_ms: Millis,
        /// The uptime that is left until it expires.
        remaining_ms: Millis,
    },
    /// One page of leases.
    Leases(LeaseRows),
    /// One page of the claims of a lease.
    LeaseLocks(LeaseLocks),
    /// One page of the counters, or of the registers, of a lease.
    LeaseKeys(LeaseKeys),
}

/// The state of a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ClaimState {
    /// It is in the queue.
    Waiting,
    /// It was granted.
    Held,
    /// It has ended, or was never made.
    Ended,
    /// It is its turn, and its client must collect the grant. Only `enqueue` makes such claims.
    Offered,
}

/// A lock in a list. Its counts can include claims that have just expired.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct LockRow {
    /// Lock name.
    pub name: String,
    /// The permits that the holders stated; 0 for a lock without claims.
    pub permits: u32,
    /// The number of holders.
    pub held: u32,
    /// The number of waiters.
    pub waiting: u64,
}

/// A lock with its claims. The first four fields are those of [`LockRow`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct LockState {
    /// Lock name.
    pub name: String,
    /// The permits that the holders stated; 0 for a lock without claims.
    pub permits: u32,
    /// The number of holders.
    pub held: u32,
    /// The number of waiters.
    pub waiting: u64,
    /// The oldest 100 holders.
    pub holders: Vec<Holder>,
    /// The first 100 waiters, in the order in which they will be served.
    pub waiters: Vec<Waiter>,
}

/// A claim that was granted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Holder {
    /// The fencing token.
    pub token: u64,
    /// The lease that keeps the grant.
    pub lease: u64,
    /// The value of the claim; empty if it has none.
    pub value: String,
    /// The uptime that is left until its lease expires.
    pub remaining_ms: Millis,
}

/// A claim in the queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Waiter {
    /// The lease that keeps its place.
    pub lease: u64,
    /// The permits that it stated.
    pub permits: u32,
    /// The value of the claim; empty if it has none.
    pub value: String,
    /// The uptime that is left until its lease expires.
    pub remaining_ms: Millis,
}

/// A page of leases. It omits those that have just ended, so it can be short although more follow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct LeaseRows {
    /// The leases, oldest first.
    pub leases: Vec<LeaseRow>,
    /// The id to pass as `after` for the next page; null on the last page.
    pub next: Option<u64>,
}

/// A lease in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct LeaseRow {
    /// The id of the lease.
    pub lease: u64,
    /// How long it lives after each renewal.
    pub ttl_ms: Millis,
    /// The uptime that is left until it expires.
    pub remaining_ms: Millis,
    /// The revision at which its access token was created; null if the cluster is not secured.
    pub owner: Option<u64>,
}

/// A page of the claims of a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct LeaseLocks {
    /// The claims, ordered by lock and request.
    pub locks: Vec<LeaseLock>,
    /// The text to pass as `after` for the next page; null on the last page.
    pub next: Option<String>,
}

/// A lock that a lease holds or awaits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct LeaseLock {
    /// Lock name.
    pub name: String,
    /// The `request` with which the claim was made.
    pub request: u64,
    /// Whether the claim waits, or the lock is offered or held.
    pub state: ClaimState,
    /// The fencing token, while it is held.
    pub token: Option<u64>,
}

/// A page of the counters, or of the registers, that end with a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct LeaseKeys {
    /// The names, in order.
    pub names: Vec<String>,
    /// The name to pass as `after` for the next page; null on the last page.
    pub next: Option<String>,
}
