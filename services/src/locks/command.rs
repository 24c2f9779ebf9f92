//! The commands and their replies, and the limits of their fields.

use quorate_service::{Millis, Refusal};
use serde::{Deserialize, Serialize};

use crate::names;

/// The TTL of a lease whose command states none.
pub const DEFAULT_TTL_MS: Millis = 10_000;
/// The permits of a reader. It is also the largest number of permits.
pub const SHARED: u32 = 4_096;
/// The longest time for which a claim can wait: 365 days.
pub const MAX_WAIT_MS: Millis = 365 * MAX_TTL_MS;
/// The uptime within which a client must collect a grant that was offered to it.
pub const COLLECT_MS: Millis = 3_000;

const MIN_TTL_MS: Millis = 1_000;
const MAX_TTL_MS: Millis = 24 * 60 * 60 * 1_000;
const MAX_VALUE_BYTES: usize = 1_024;
/// The largest integer that every JSON library keeps exact.
const MAX_REQUEST: u64 = 1 << 53;

/// A command of the service `locks`. Stored by position: append new variants, and never change the
/// fields of an existing one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum Command {
    /// Creates a lease. Only the same principal can use it.
    CreateLease {
        /// How long it lives after each renewal: 1 s to 24 h.
        #[serde(default = "default_ttl")]
        #[cfg_attr(feature = "schemas", schemars(range(min = MIN_TTL_MS, max = MAX_TTL_MS)))]
        ttl_ms: Millis,
    },
    /// Lets a lease live for its TTL from now on. Refused with `lease_ended` if it is too late.
    RenewLease {
        /// The id of the lease.
        lease: u64,
    },
    /// Ends a lease, with its claims and keys.
    RevokeLease {
        /// The id of the lease.
        lease: u64,
    },
    /// Takes a lock, or a place in its queue.
    Acquire(Acquire),
    /// Ends a grant, and passes the lock on.
    Release {
        /// Lock name.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES), pattern(r"^[^$]")))]
        name: String,
        /// The fencing token of the grant.
        token: u64,
    },
    /// Ends a claim, whether it waits, is held, or has not arrived yet. From now on, the lease can
    /// only make new claims with larger requests.
    Cancel {
        /// Lock name.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES), pattern(r"^[^$]")))]
        name: String,
        /// The lease of the claim.
        lease: u64,
        /// The `request` with which the claim was made.
        #[serde(default)]
        #[cfg_attr(feature = "schemas", schemars(range(max = MAX_REQUEST)))]
        request: u64,
    },
    /// Ends the grants of all holders of a lock. Needs the permission `admin`.
    ForceRelease {
        /// Lock name.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES), pattern(r"^[^$]")))]
        name: String,
    },
    /// Like `acquire`, for a client that agrees to collect its grant. After a wait of 250 ms or more, the
    /// lock is only offered to the claim. Without a `collect`, it passes on after 3 s.
    Enqueue(Acquire),
    /// Accepts the lock that was offered to a claim, and renews its lease. The token is null if the claim
    /// waits or has ended.
    Collect {
        /// Lock name.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES), pattern(r"^[^$]")))]
        name: String,
        /// The lease of the claim.
        lease: u64,
        /// The `request` with which the claim was made.
        #[serde(default)]
        #[cfg_attr(feature = "schemas", schemars(range(max = MAX_REQUEST)))]
        request: u64,
    },
    /// Ends a lease of any principal, with its claims and keys. Needs the permission `admin`.
    ForceRevoke {
        /// The id of the lease.
        lease: u64,
    },
}

/// Makes a claim on a lock, and renews its lease. Name, lease and request identify the claim. If it
/// exists already, the reply is its current state, so a client can safely repeat the command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Acquire {
    /// Lock name. It must not begin with `$`.
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES), pattern(r"^[^$]")))]
    pub name: String,
    /// The lease of the claim. Null creates one.
    #[serde(default)]
    pub lease: Option<u64>,
    /// The TTL of the new lease, if `lease` is null.
    #[serde(default)]
    #[cfg_attr(feature = "schemas", schemars(range(min = MIN_TTL_MS, max = MAX_TTL_MS)))]
    pub ttl_ms: Option<Millis>,
    /// Distinguishes the claims of one lease. Use a larger number for each.
    #[serde(default)]
    #[cfg_attr(feature = "schemas", schemars(range(max = MAX_REQUEST)))]
    pub request: u64,
    /// How many claims may hold the lock together, from 1 to 4,096.
    #[serde(default = "default_permits")]
    #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = SHARED)))]
    pub permits: u32,
    /// A text for others to read, such as the address of a leader. At most 1 KiB.
    #[serde(default)]
    #[cfg_attr(feature = "schemas", schemars(length(max = MAX_VALUE_BYTES)))]
    pub value: String,
    /// How long the claim may stay in the queue. With 0, a lock that is not free is refused with
    /// `locked`. The command itself never waits.
    #[serde(default)]
    #[cfg_attr(feature = "schemas", schemars(range(max = MAX_WAIT_MS)))]
    pub wait_ms: Millis,
}

fn default_ttl() -> Millis {
    DEFAULT_TTL_MS
}

fn default_permits() -> u32 {
    1
}

/// The reply to a [`Command`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub enum Reply {
    /// A lease was created or renewed.
    Lease {
        /// The id of the lease.
        lease: u64,
        /// How long it lives from this command on.
        ttl_ms: Millis,
    },
    /// Replies to an acquire, an enqueue or a collect.
    Claim {
        /// The lease of the claim.
        lease: u64,
        /// The fencing token; null while the claim waits.
        token: Option<u64>,
    },
    /// Replies to a revocation, a release or a cancel.
    Ended {
        /// False if the lease, grant or claim had ended before, or never existed.
        ended: bool,
    },
    /// Replies to [`Command::ForceRelease`].
    Forced {
        /// The number of grants that it ended.
        released: u32,
    },
}

impl Acquire {
    /// Tries to take a mutex with a new lease. Change the fields for other claims.
    pub fn new(name: impl Into<String>) -> Self {
        let (name, permits, value) = (name.into(), default_permits(), String::new());
        Self { name, lease: None, ttl_ms: None, request: 0, permits, value, wait_ms: 0 }
    }

    fn check(&self) -> Result<(), Refusal> {
        check_request(self.request)?;
        self.ttl_ms.map_or(Ok(()), check_ttl)?;
        let refusal = if self.lease.is_some() && self.ttl_ms.is_some() {
            Refusal::of("bad_ttl.with_lease")
        } else if !(1..=SHARED).contains(&self.permits) {
            Refusal::of("bad_permits").with("permits", self.permits).with("max", SHARED)
        } else if self.value.len() > MAX_VALUE_BYTES {
            Refusal::of("too_large.lock_value").with("bytes", self.value.len()).with("max", MAX_VALUE_BYTES)
        } else if self.wait_ms > MAX_WAIT_MS {
            Refusal::of("bad_wait").with("wait", self.wait_ms).with("max", MAX_WAIT_MS)
        } else {
            return Ok(());
        };
        Err(refusal.with_status(400))
    }
}

impl Command {
    /// The lock that the command concerns.
    pub(super) fn name(&self) -> Option<&str> {
        match self {
            Self::CreateLease { .. }
            | Self::RenewLease { .. }
            | Self::RevokeLease { .. }
            | Self::ForceRevoke { .. } => None,
            Self::Acquire(Acquire { name, .. })
            | Self::Enqueue(Acquire { name, .. })
            | Self::Collect { name, .. }
            | Self::Release { name, .. }
            | Self::Cancel { name, .. }
            | Self::ForceRelease { name } => Some(name),
        }
    }

    /// Whether the command asks for something new, instead of keeping or ending what a client has.
    pub(super) fn takes_more(&self) -> bool {
        matches!(self, Self::CreateLease { .. } | Self::Acquire(_) | Self::Enqueue(_))
    }

    /// Refuses fields that are beyond their limits.
    pub(super) fn check(&self) -> Result<(), Refusal> {
        self.name().map_or(Ok(()), check_name)?;
        match self {
            Self::CreateLease { ttl_ms } => check_ttl(*ttl_ms),
            Self::Acquire(acquire) | Self::Enqueue(acquire) => acquire.check(),
            Self::Cancel { request, .. } | Self::Collect { request, .. } => check_request(*request),
            _ => Ok(()),
        }
    }
}

/// Names are topics too, and those that begin with `$` belong to leases and claims.
pub(super) fn check_name(name: &str) -> Result<(), Refusal> {
    if name.starts_with('$') {
        return Err(Refusal::of("bad_name.reserved").with_status(400));
    }
    names::check(name)
}

fn check_ttl(ttl: Millis) -> Result<(), Refusal> {
    if (MIN_TTL_MS..=MAX_TTL_MS).contains(&ttl) {
        return Ok(());
    }
    Err(Refusal::of("bad_ttl.lease").with("ttl", ttl).with_status(400))
}

fn check_request(request: u64) -> Result<(), Refusal> {
    if request <= MAX_REQUEST {
        return Ok(());
    }
    Err(Refusal::of("bad_request_number").with("request", request).with("max", MAX_REQUEST).with_status(400))
}
