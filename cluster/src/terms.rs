//! Limits how far a single message may raise this server's term.
//!
//! openraft adopts and persists every higher term that it sees. There is no term after 2^64-1, so
//! one message with that term would end all elections for good. Therefore each term is checked
//! before openraft gets it, also if it comes from a member.

use std::time::Duration;

use quorate_storage::raft_types::NodeId;

use crate::repeated::Repeated;

/// The largest difference between two terms of one cluster. With an election every millisecond, it
/// takes 35 years to reach it.
const MAX_LEAP: u64 = 1 << 40;
/// Refused terms are logged once in this period.
const LOG_PERIOD: Duration = Duration::from_secs(30);

/// A term that is too far ahead of this server's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("node {from} sent term {term}, which is implausible after term {own}")]
pub(crate) struct ImplausibleTerm {
    from: NodeId,
    term: u64,
    own: u64,
}

/// Checks that `term`, which node `from` sent, is plausible for a server in term `own`. Logs a term
/// that is not.
pub(crate) fn check(own: u64, term: u64, from: NodeId) -> Result<(), ImplausibleTerm> {
    static REFUSED: Repeated = Repeated::every(LOG_PERIOD);
    if term.saturating_sub(own) <= MAX_LEAP {
        return Ok(());
    }
    if let Some(times) = REFUSED.note() {
        tracing::warn!(from, term, own, times, "implausible term refused");
    }
    Err(ImplausibleTerm { from, term, own })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_terms_that_are_far_ahead_are_refused() {
        for (own, term) in [(0, 0), (9, 3), (0, MAX_LEAP), (u64::MAX, 1), (7, 7 + MAX_LEAP)] {
            assert_eq!(check(own, term, 2), Ok(()), "{own} {term}");
        }
        for (own, term) in [(0, u64::MAX), (0, MAX_LEAP + 1), (1 << 50, 1 << 51)] {
            assert!(check(own, term, 2).is_err(), "{own} {term}");
        }
    }
}
