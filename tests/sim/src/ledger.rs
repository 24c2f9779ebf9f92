//! What the coordinating clients have seen in one run. They write it, and the checkers read it.
//! Times are true times.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use quorate_services::keys::Value;

/// The accounts between which clients transfer. Each starts at 0.
pub(crate) const ACCOUNTS: [&str; 3] = ["ada", "bob", "eve"];
/// The lowest balance that a transfer may leave.
pub(crate) const FLOOR: i64 = -10;
/// The bucket of the rate limit gains a token in this time.
pub(crate) const REFILL: Duration = Duration::from_secs(1);
/// The tokens of the full bucket.
pub(crate) const BURST: u64 = 2;

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// In the order of their events.
    pub(crate) grants: Vec<Grant>,
    pub(crate) holds: Vec<Hold>,
    /// The tokens of one election's leaders, as a client has learnt them.
    pub(crate) leaders: Vec<u64>,
    pub(crate) lives: Vec<Life>,
    pub(crate) keys: BTreeMap<String, KeyHistory>,
    /// The balances of all [`ACCOUNTS`], as transactions have read them.
    pub(crate) balances: Vec<Vec<i64>>,
    /// From the call to the reply of each take that got a token. They do not overlap.
    pub(crate) takes: Vec<Range<Duration>>,
}

impl Ledger {
    pub(crate) fn grant(&self, token: u64) -> Option<&Grant> {
        self.grants.iter().find(|grant| grant.token == token)
    }
}

/// A grant of a lock, by the cluster's events.
#[derive(Debug, Clone)]
pub(crate) struct Grant {
    pub(crate) lock: String,
    pub(crate) token: u64,
    pub(crate) permits: u32,
    /// The revisions of its beginning and of its end; `u64::MAX` while it has no end.
    pub(crate) revisions: Range<u64>,
    /// Whether an administrator has ended it.
    pub(crate) was_forced: bool,
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { lock, token, permits, revisions, .. } = self;
        write!(f, "grant {token} of {lock} ({permits} permits, revisions {revisions:?})")
    }
}

/// The time for which a holder has relied on a grant, by its guard's timer.
#[derive(Debug, Clone)]
pub(crate) struct Hold {
    pub(crate) token: u64,
    pub(crate) time: Range<Duration>,
}

/// What the clients have seen of one key. The value of an absent key is `None`.
#[derive(Debug, Default)]
pub(crate) struct KeyHistory {
    pub(crate) events: Vec<KeyEvent>,
    /// Revisions, and the value after each.
    pub(crate) reads: Vec<(u64, Option<Value>)>,
}

#[derive(Debug)]
pub(crate) struct KeyEvent {
    pub(crate) revision: u64,
    pub(crate) value: Option<Value>,
    pub(crate) is_expiry: bool,
}

/// A key, lease or session that expires.
#[derive(Debug, Clone)]
pub(crate) struct Life {
    pub(crate) subject: String,
    pub(crate) ttl: Duration,
    /// Whether the TTL runs on in an outage, as a key's own does.
    pub(crate) counts_outages: bool,
    /// They do not overlap.
    pub(crate) probes: Vec<Probe>,
}

/// A request about a [`Life`] that was answered.
#[derive(Debug, Clone)]
pub(crate) struct Probe {
    /// From the call to the reply. For a session that is gone, the moment of its end.
    pub(crate) time: Range<Duration>,
    /// The revision of the answer, if the request was a read.
    pub(crate) revision: Option<u64>,
    pub(crate) finding: Finding,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Finding {
    /// The request has created it, or restarted its TTL.
    Renewed,
    Present,
    Gone,
}

/// For the tests of the checkers.
#[cfg(test)]
pub(crate) mod examples {
    use super::*;

    pub(crate) fn millis(time: Range<u64>) -> Range<Duration> {
        Duration::from_millis(time.start)..Duration::from_millis(time.end)
    }

    pub(crate) fn grant(token: u64, permits: u32, revisions: Range<u64>) -> Grant {
        Grant { lock: "lock".to_owned(), token, permits, revisions, was_forced: false }
    }
}
