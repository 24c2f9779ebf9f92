//! Turns a server's samples into its report.
//!
//! The caller says how much time has passed, and leaves out pauses of the whole process: they prove nothing.

use std::collections::VecDeque;
use std::time::Duration;

use super::report::{BLOCKED, HANG, HealthReport, SLOW_READS, STALLED_SYNC, Wait};

/// How many commits that are not applied keep their time.
const MAX_COMMITS: usize = 1_024;

/// The counters of a server at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sample {
    /// The time since the last sample.
    pub passed: Duration,
    /// How long requests have waited for slow reads since the start.
    pub slow_reads: Duration,
    /// Whether the server is free, or has finished a command or a query since the last sample.
    pub advances: bool,
    /// The term in which it leads.
    pub leading_term: Option<u64>,
    /// The index of its last entry.
    pub last_index: u64,
    /// That of the last entry that it knows to be committed.
    pub committed: u64,
    /// That of the last entry that it has applied.
    pub applied: u64,
}

/// What the samples leave for the next one.
#[derive(Debug, Default)]
pub struct Tracker {
    now: Duration,
    sample: Sample,
    report: HealthReport,
    /// [`Sample::slow_reads`] at the times of the recent samples, and of one before them.
    slow_reads: VecDeque<(Duration, Duration)>,
    /// When each commit that is not applied was first seen.
    commits: VecDeque<(Duration, u64)>,
}

impl Tracker {
    /// Completes the facts that the caller has measured in `report` with those that need a history.
    pub fn observe(&mut self, sample: Sample, mut report: HealthReport) -> HealthReport {
        let passed = sample.passed;
        self.now += passed;
        let reads = self.recent_reads(sample.slow_reads);
        report.apply_lag = self.apply_lag(sample);

        let before = &self.report;
        let time_while = |holds: bool, so_far: Duration| if holds { so_far + passed } else { Duration::ZERO };
        let wait = |time: Duration, limit: Duration, before: Wait| Wait {
            time,
            since_long: if time >= limit {
                Some(Duration::ZERO)
            } else {
                before.since_long.map(|it| it + passed)
            },
        };
        report.sync = wait(report.sync.time, STALLED_SYNC, before.sync);
        report.reads = wait(reads, SLOW_READS, before.reads);
        report.block = wait(time_while(!sample.advances, before.block.time), BLOCKED, before.block);
        let is_same_stall = before.sync.time >= STALLED_SYNC && report.sync.time >= before.sync.time;
        report.sync_stalls_again = report.sync.time >= STALLED_SYNC
            && if is_same_stall { before.sync_stalls_again } else { before.sync.was_long(HANG) };

        let flush = &mut report.flush;
        let stands_still = flush.revision == before.flush.revision;
        flush.backlog_wait =
            time_while(flush.backlog_percent >= 100 && stands_still, before.flush.backlog_wait);

        let entries_wait = |it: Sample| it.leading_term.is_some() && it.committed < it.last_index;
        let is_same_wait = entries_wait(self.sample)
            && self.sample.leading_term == sample.leading_term
            && self.sample.committed == sample.committed;
        report.commit_wait = time_while(entries_wait(sample) && is_same_wait, before.commit_wait);

        self.sample = sample;
        self.report = report.clone();
        report
    }

    /// The span includes one older sample. So it holds two reads, unless one alone hangs.
    fn recent_reads(&mut self, total: Duration) -> Duration {
        self.slow_reads.push_back((self.now, total));
        while self.slow_reads.get(1).is_some_and(|(at, _)| *at + HANG < self.now) {
            self.slow_reads.pop_front();
        }
        self.slow_reads.front().map_or(Duration::ZERO, |(_, oldest)| total - *oldest)
    }

    fn apply_lag(&mut self, Sample { committed, applied, .. }: Sample) -> Duration {
        if self.commits.len() < MAX_COMMITS && self.commits.back().is_none_or(|(_, index)| *index < committed)
        {
            self.commits.push_back((self.now, committed));
        }
        self.commits.retain(|(_, index)| *index > applied);
        self.commits.front().map_or(Duration::ZERO, |(at, _)| self.now - *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::Flush;

    const SECOND: Duration = Duration::from_secs(1);

    /// Takes one sample a second, and returns a fact of each report.
    fn track<T, const N: usize>(
        inputs: [u32; N],
        set: impl Fn(u32, &mut Sample, &mut HealthReport),
        fact: impl Fn(HealthReport) -> T,
    ) -> [T; N] {
        let mut tracker = Tracker::default();
        inputs.map(|input| {
            let mut sample = Sample { passed: SECOND, advances: true, ..Sample::default() };
            let mut report = HealthReport::default();
            set(input, &mut sample, &mut report);
            fact(tracker.observe(sample, report))
        })
    }

    #[test]
    fn only_a_stall_soon_after_another_repeats_it() {
        let set = |secs, _: &mut Sample, report: &mut HealthReport| report.sync.time = secs * SECOND;
        let repeats = track([2, 3, 1, 2, 3, 0, 0, 0, 0, 1, 2], set, |it| u8::from(it.sync_stalls_again));
        assert_eq!(repeats, [0, 0, 0, 1, 1, 0, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn slow_reads_count_for_a_few_seconds() {
        let set = |secs, sample: &mut Sample, _: &mut HealthReport| sample.slow_reads = secs * SECOND;
        let waits = track([0, 1, 3, 3, 3, 3, 3, 3, 3], set, |it| it.reads.time.as_secs());
        assert_eq!(waits, [0, 1, 3, 3, 3, 3, 3, 2, 0]);
    }

    #[test]
    fn a_follower_that_stays_the_same_distance_behind_has_a_steady_lag() {
        let set = |second: u32, sample: &mut Sample, _: &mut HealthReport| {
            sample.committed = second.into();
            sample.applied = second.saturating_sub(3).into();
        };
        assert_eq!(track([1, 2, 3, 4, 5, 6], set, |it| it.apply_lag.as_secs()), [0, 1, 2, 2, 2, 2]);
    }

    #[test]
    fn entries_wait_only_between_two_commits() {
        let set = |committed: u32, sample: &mut Sample, _: &mut HealthReport| {
            *sample = Sample { leading_term: Some(1), last_index: 9, committed: committed.into(), ..*sample };
        };
        assert_eq!(track([1, 1, 1, 2, 2, 9, 9], set, |it| it.commit_wait.as_secs()), [0, 1, 2, 0, 1, 0, 0]);
    }

    #[test]
    fn a_full_backlog_waits_only_between_two_flushes() {
        let set = |revision: u32, _: &mut Sample, report: &mut HealthReport| {
            report.flush = Flush { backlog_percent: 100, revision: revision.into(), ..Flush::default() };
        };
        assert_eq!(track([1, 2, 3, 3, 3], set, |it| it.flush.backlog_wait.as_secs()), [0, 0, 0, 1, 2]);
    }
}
