//! Remembers when entries were appended, and when they became committed.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// Maximum number of appends whose commits are awaited. Older ones are not measured.
const MAX_PENDING: usize = 4_096;
/// Number of commits that are remembered. It is well above the number of entries that a primary has in
/// flight.
const COMMITS: usize = 32;

/// Each list has the index of a last entry with a time, oldest first.
#[derive(Debug, Default)]
pub(super) struct CommitTimes {
    pending: VecDeque<(u64, Instant)>,
    commits: VecDeque<(u64, Instant)>,
}

impl CommitTimes {
    /// Notes that the entries up to `last` were appended at this time.
    pub(super) fn appended(&mut self, last: u64, at: Instant) {
        if self.pending.len() == MAX_PENDING {
            self.pending.pop_front();
        }
        self.pending.push_back((last, at));
    }

    /// Forgets the appends that end at `from` or later.
    pub(super) fn truncated(&mut self, from: u64) {
        self.pending.retain(|(last, _)| *last < from);
    }

    /// Notes that the entries up to `index` are committed. Passes to `each` how long each append has waited.
    pub(super) fn committed(&mut self, index: u64, mut each: impl FnMut(Duration)) {
        let now = Instant::now();
        while let Some((_, appended)) = self.pending.pop_front_if(|(last, _)| *last <= index) {
            each(now - appended);
        }
        if self.commits.len() == COMMITS {
            self.commits.pop_front();
        }
        self.commits.push_back((index, now));
    }

    /// When the entry `index` became committed. Right only for one of the latest entries.
    pub(super) fn committed_at(&self, index: u64) -> Option<Instant> {
        self.commits.iter().rev().take_while(|(last, _)| *last >= index).last().map(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_append_is_measured_once_unless_it_is_truncated() {
        let mut times = CommitTimes::default();
        let mut waited = Vec::new();
        let begun = Instant::now();
        for last in [1, 3, 5] {
            times.appended(last, Instant::now());
            advance(Duration::from_millis(10)).await;
        }
        times.truncated(4);
        times.appended(6, Instant::now());
        for index in [2, 6] {
            times.committed(index, |time| waited.push(time.as_millis()));
            advance(Duration::from_millis(10)).await;
        }
        assert_eq!(waited, [30, 30, 10]);
        let at = |index| times.committed_at(index).map(|at| (at - begun).as_millis());
        assert_eq!([2, 3, 6, 7].map(at), [Some(30), Some(40), Some(40), None]);
    }
}
