//! Tells a cluster from old or running copies of its disks, which have the same id.
//!
//! Each primary logs a random token, and puts it into an epoch before its first upload. So its objects end before
//! the next token of the same history. A copy either lacks the token, or has ended that term too early.

use serde::{Deserialize, Serialize};

/// The time in which one primary leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WriterTerm {
    /// A random number.
    pub token: u64,
    /// The revision that has logged it.
    pub begun: u64,
}

/// The terms in a cluster's replicated state.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// Oldest first.
    pub terms: Vec<WriterTerm>,
    /// Whether the state may have dropped older ones.
    pub is_truncated: bool,
    /// The revision up to which this history has backed up to the location.
    pub backed_up: Option<u64>,
}

impl History {
    /// The term under which a server with this state writes.
    pub fn current(&self) -> Option<WriterTerm> {
        self.terms.last().copied()
    }

    /// Whether this history includes the scheduled objects in a location. `end` is their last revision, and
    /// `writer` is that of the last epoch.
    pub fn includes(&self, writer: Option<WriterTerm>, end: Option<u64>) -> bool {
        let Some((writer, end)) = writer.zip(end) else { return true };
        let next = match self.terms.iter().position(|own| *own == writer) {
            Some(at) => self.terms.get(at + 1),
            None if self.is_truncated && self.terms.first().is_some_and(|it| writer.begun < it.begun) => {
                self.terms.first()
            }
            None => return false,
        };
        // If a later term has written there, somebody has copied older epochs over its own.
        next.is_none_or(|next| end < next.begun || self.backed_up >= Some(next.begun))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_count_only_within_a_term_of_the_same_history() {
        let term = |token, begun| WriterTerm { token, begun };
        for (writer, end, is_truncated, expected) in [
            (Some(term(1, 10)), Some(19), false, true),
            (Some(term(1, 10)), Some(20), false, false),
            (Some(term(2, 20)), Some(99), false, true),
            (Some(term(7, 20)), Some(21), true, false),
            (Some(term(7, 5)), Some(9), false, false),
            (Some(term(7, 5)), Some(9), true, true),
            (Some(term(7, 20)), None, false, true),
            (None, Some(99), false, true),
        ] {
            let history = History { terms: vec![term(1, 10), term(2, 20)], is_truncated, backed_up: Some(9) };
            assert_eq!(history.includes(writer, end), expected, "{writer:?}, {end:?}");
        }
    }

    #[test]
    fn an_epoch_that_was_copied_in_does_not_disown_later_backups() {
        let terms = vec![WriterTerm { token: 1, begun: 10 }, WriterTerm { token: 2, begun: 20 }];
        let history = History { terms: terms.clone(), is_truncated: false, backed_up: Some(25) };
        assert!(history.includes(Some(terms[0]), Some(26)));
        assert!(!history.includes(Some(WriterTerm { token: 7, begun: 10 }), Some(26)));
    }
}
