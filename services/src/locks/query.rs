//! The queries. Three of them are long polls: with `wait_ms`, the server holds the request until the
//! answer changes, for at most that time.

use quorate_service::{Millis, Refusal, Timed, View};
use serde::{Deserialize, Serialize};

use super::answer::{Answer, ClaimState, Holder, LockRow, LockState, Waiter};
use super::claims::{is_live, live_grant};
use super::command::check_name;
use super::events::claim_topic;
use super::leases::{self, lease_deadline};
use super::lists::{LeaseListing, all_leases};
use super::stored::{self, Claim, LOCKS, Lock};
use crate::leased::{COUNTER_TAG, REGISTER_TAG};
use crate::names::{self, Listing};
use crate::tokens;

/// Maximum number of holders, and of waiters, that a query reads.
const SHOWN: usize = 100;
/// The longest wait of a query for the token of a job.
const JOB_POLL_MS: Millis = 1_000;

/// A query of the service `locks`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum Query {
    /// Returns the state of a claim.
    Claim {
        /// Lock name.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES), pattern(r"^[^$]")))]
        name: String,
        /// The lease of the claim.
        lease: u64,
        /// The `request` with which the claim was made.
        #[serde(default)]
        request: u64,
        /// How long to wait while the claim is in the queue.
        #[serde(default)]
        wait_ms: Millis,
    },
    /// Returns whether a lock or a job still holds a fencing token.
    Held {
        /// The fencing token.
        token: u64,
        /// How long to wait while it is held. For a job, the wait ends after at most a second.
        #[serde(default)]
        wait_ms: Millis,
    },
    /// Returns the oldest holder of a lock.
    Leader {
        /// Lock name.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES), pattern(r"^[^$]")))]
        name: String,
        /// The token of the leader that the caller knows; absent if it knows of no leader.
        #[serde(default)]
        known: Option<u64>,
        /// How long to wait while the leader is the known one.
        #[serde(default)]
        wait_ms: Millis,
    },
    /// Returns a lock with its holders and waiters.
    Show {
        /// Lock name.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES), pattern(r"^[^$]")))]
        name: String,
    },
    /// Lists the locks that have holders or waiters, ordered by name.
    List(Listing),
    /// Returns the time that a lease has left. Refused with `lease_ended` if it has ended.
    Lease {
        /// The id of the lease.
        lease: u64,
    },
    /// Lists the leases of all principals, oldest first.
    Leases {
        /// Return only leases after this one. Pass the `next` of a page to get the following page.
        #[serde(default)]
        after: Option<u64>,
        /// Maximum number of results, from 1 to 1,000.
        #[serde(default = "names::default_rows")]
        #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = names::MAX_ROWS)))]
        limit: u32,
    },
    /// Lists the locks that a lease holds or awaits.
    LeaseLocks(LeaseListing),
    /// Lists the counters that end with a lease.
    LeaseCounters(LeaseListing),
    /// Lists the registers that end with a lease.
    LeaseRegisters(LeaseListing),
}

impl Query {
    /// The lock that the query reads, if it names one.
    pub(super) fn name(&self) -> Option<&str> {
        match self {
            Self::Claim { name, .. } | Self::Leader { name, .. } | Self::Show { name } => Some(name),
            Self::Held { .. }
            | Self::List(_)
            | Self::Lease { .. }
            | Self::Leases { .. }
            | Self::LeaseLocks(_)
            | Self::LeaseCounters(_)
            | Self::LeaseRegisters(_) => None,
        }
    }

    pub(super) fn answer(self, view: &View<'_>) -> Result<Answer, Refusal> {
        self.name().map_or(Ok(()), check_name)?;
        Ok(match self {
            Self::Claim { name, lease, request, wait_ms } => claim(view, &name, lease, request, wait_ms),
            Self::Held { token, wait_ms } if tokens::is_job_fence(view, token) => {
                // No event of this service announces the end of a job, so the caller must ask again.
                view.wait_for("$job", wait_ms.min(JOB_POLL_MS));
                Answer::Held { held: true }
            }
            Self::Held { token, wait_ms } => {
                let grant = live_grant(view, token);
                if let Some(grant) = &grant {
                    view.wait_for(claim_topic(grant.claim), wait_ms);
                }
                Answer::Held { held: grant.is_some() }
            }
            Self::Leader { name, known, wait_ms } => {
                let lock = view.get(&LOCKS, &name).unwrap_or_default();
                let leader = holders(view, &name, &lock).into_iter().next();
                if leader.as_ref().map(|leader| leader.token) == known {
                    view.wait_for(name, wait_ms);
                }
                Answer::Leader { leader }
            }
            Self::Show { name } => Answer::Show(show(view, name)),
            Self::List(listing) => {
                let page = names::page(view, &LOCKS, &listing, |_| size_of::<Lock>())?;
                let row =
                    |(name, Lock { permits, held, waiting, .. })| LockRow { name, permits, held, waiting };
                Answer::List { locks: page.rows.into_iter().map(row).collect(), next: page.next }
            }
            Self::Lease { lease } => {
                let row = leases::live(view, lease).ok_or_else(|| leases::ended(lease))?;
                Answer::Lease { lease, ttl_ms: row.ttl, remaining_ms: view.remaining(row.deadline) }
            }
            Self::Leases { after, limit } => Answer::Leases(all_leases(view, after, limit)?),
            Self::LeaseLocks(listing) => Answer::LeaseLocks(listing.locks(view)?),
            Self::LeaseCounters(listing) => Answer::LeaseKeys(listing.keys(view, COUNTER_TAG)?),
            Self::LeaseRegisters(listing) => Answer::LeaseKeys(listing.keys(view, REGISTER_TAG)?),
        })
    }
}

fn claim(view: &View<'_>, name: &str, lease: u64, request: u64, wait: Millis) -> Answer {
    let found = stored::find_claim(view, name, lease, request).filter(|(_, claim)| is_live(view, claim));
    let Some((id, claim)) = found else { return Answer::Claim { state: ClaimState::Ended, token: None } };
    let (state, token) = claim.state.shown();
    if state == ClaimState::Waiting {
        view.wait_for(claim_topic(id), wait);
    }
    Answer::Claim { state, token }
}

fn show(view: &View<'_>, name: String) -> LockState {
    let lock = view.get(&LOCKS, &name).unwrap_or_default();
    let waiters = stored::waiters(view, &name, &lock, SHOWN).into_iter().filter_map(|(_, claim)| {
        let remaining_ms = remaining(view, &claim)?;
        Some(Waiter { lease: claim.lease, permits: claim.permits, value: claim.value, remaining_ms })
    });
    let (holders, waiters) = (holders(view, &name, &lock), waiters.collect());
    LockState { name, permits: lock.permits, held: lock.held, waiting: lock.waiting, holders, waiters }
}

fn holders(view: &View<'_>, name: &str, lock: &Lock) -> Vec<Holder> {
    let holders = stored::holders(view, name, lock, SHOWN).into_iter().filter_map(|(_, claim)| {
        let (token, remaining_ms) = (claim.state.token()?, remaining(view, &claim)?);
        Some(Holder { token, lease: claim.lease, value: claim.value, remaining_ms })
    });
    holders.collect()
}

/// The time that the lease of a claim has left; `None` if the claim has ended.
fn remaining(view: &View<'_>, claim: &Claim) -> Option<Millis> {
    let deadline = lease_deadline(view, claim.lease).filter(|_| is_live(view, claim))?;
    Some(view.remaining(deadline))
}
