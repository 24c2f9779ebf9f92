//! The events and their topics.

use serde::Serialize;

pub(super) const LEASE_TOPIC: &str = "$lease/";

pub(super) fn lease_topic(lease: u64) -> String {
    format!("{LEASE_TOPIC}{lease}")
}

/// Each claim has its own topic, so that a release wakes only the waiter that gets the lock.
pub(super) fn claim_topic(claim: u64) -> String {
    format!("$claim/{claim}")
}

#[derive(Serialize)]
#[serde(tag = "what", rename_all = "snake_case")]
pub(super) enum Event<'a> {
    /// On the topic of the lock.
    Granted { name: &'a str, token: u64, lease: u64, value: &'a str },
    /// On the topic of the lock.
    Released { name: &'a str, token: u64, lease: u64, cause: Cause },
    /// On the topic of the lease.
    LeaseEnded { lease: u64, cause: Cause },
    /// On the topic of a claim that was granted after a wait, or has ended.
    Changed,
}

/// Why a lease or a claim has ended.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Cause {
    Released,
    Forced,
    Revoked,
    Expired,
}
