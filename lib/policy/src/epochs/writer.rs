//! Tells a cluster from old or running copies of its disks, which have the same id.
//!
//! Each primary logs a random token, and puts it into an epoch before its first upload. So its objects end before
//! the next token of the same history. A copy either lacks the token, or has ended that tenure too early.

use serde::{Deserialize, Serialize};

/// The time in which one primary leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Tenure {
    /// A random number.
    pub token: u64,
    /// The revision that has logged it.
    pub begun: u64,
}

/// The tenures in a cluster's replicated state.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// Oldest first.
    pub tenures: Vec<Tenure>,
    /// Whether the state may have dropped older ones.
    pub is_truncated: bool,
}

impl History {
    /// The tenure under which a server with this state writes.
    pub fn current(&self) -> Option<Tenure> {
        self.tenures.last().copied()
    }

    /// Whether this history includes the scheduled objects in a location. `end` is their last revision, and
    /// `writer` is that of the last epoch.
    pub fn includes(&self, writer: Option<Tenure>, end: Option<u64>) -> bool {
        let Some((writer, end)) = writer.zip(end) else { return true };
        match self.tenures.iter().position(|own| *own == writer) {
            Some(at) => self.tenures.get(at + 1).is_none_or(|next| end < next.begun),
            None => self.is_truncated && self.tenures.first().is_some_and(|oldest| end < oldest.begun),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_count_only_within_a_tenure_of_the_same_history() {
        let tenure = |token, begun| Tenure { token, begun };
        for (writer, end, is_truncated, expected) in [
            (Some(tenure(1, 10)), Some(19), false, true),
            (Some(tenure(1, 10)), Some(20), false, false),
            (Some(tenure(2, 20)), Some(99), false, true),
            (Some(tenure(7, 20)), Some(21), true, false),
            (Some(tenure(7, 5)), Some(9), false, false),
            (Some(tenure(7, 5)), Some(9), true, true),
            (Some(tenure(7, 20)), None, false, true),
            (None, Some(99), false, true),
        ] {
            let history = History { tenures: vec![tenure(1, 10), tenure(2, 20)], is_truncated };
            assert_eq!(history.includes(writer, end), expected, "{writer:?}, {end:?}");
        }
    }
}
