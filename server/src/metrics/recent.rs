//! Keeps one sample of throughput and latency for each of the last seconds.
//!
//! No timer runs, so an idle server stays idle: the next entry or request closes a second that has
//! ended.

use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use quorate_api::activity::ActivitySample;
use quorate_service::Millis;

/// How many seconds are kept.
const KEPT: u64 = 600;
/// The percentiles of a second cover at most this many commits.
const MAX_COMMITS: usize = 65_536;

/// Seconds are counted since 1970. Invariant: `first` and the keys of `past` are at most `current`.
pub(super) struct Recent {
    /// The oldest second that is kept.
    first: u64,
    /// The samples of past seconds. Idle ones may be missing.
    past: BTreeMap<u64, ActivitySample>,
    current: u64,
    /// The commands and the commits of the current second.
    commands: u64,
    commit_us: Vec<u64>,
}

impl Recent {
    pub(super) fn since(now: Millis) -> Self {
        let current = now / 1000;
        Self { first: current, past: BTreeMap::new(), current, commands: 0, commit_us: Vec::new() }
    }

    /// Closes the current second unless it contains `now`. If the clock was set back, the samples from
    /// its future are dropped.
    pub(super) fn advance(&mut self, now: Millis) {
        let second = now / 1000;
        if second == self.current {
            return;
        }
        let (mut sample, mut commit_us) = (idle(self.current), take(&mut self.commit_us));
        sample.commands = take(&mut self.commands);
        sample.commit_p50_us = percentile(&mut commit_us, 50);
        sample.commit_p99_us = percentile(&mut commit_us, 99);
        self.past.insert(self.current, sample);
        self.current = second;
        self.first = self.first.clamp(second.saturating_sub(KEPT), second);
        self.past.retain(|at, _| (self.first..second).contains(at));
    }

    pub(super) fn applied(&mut self, commands: u64) {
        self.commands += commands;
    }

    pub(super) fn committed(&mut self, time: Duration) {
        if self.commit_us.len() < MAX_COMMITS {
            self.commit_us.push(time.as_micros() as u64);
        }
    }

    /// Returns a sample for each past second that began after `after`.
    pub(super) fn samples(&self, after: Option<Millis>) -> Vec<ActivitySample> {
        let first = self.first.max(after.map_or(0, |after| after / 1000 + 1));
        let sample = |second| self.past.get(&second).cloned().unwrap_or_else(|| idle(second));
        (first..self.current).map(sample).collect()
    }
}

fn idle(second: u64) -> ActivitySample {
    let mut sample = ActivitySample::default();
    sample.time_ms = second * 1000;
    sample
}

/// The smallest value that at least `percent` % of the values do not exceed.
fn percentile(values: &mut [u64], percent: usize) -> Option<u64> {
    let rank = (values.len() * percent).div_ceil(100).checked_sub(1)?;
    Some(*values.select_nth_unstable(rank).1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commands(recent: &Recent, after: Option<Millis>) -> Vec<(Millis, u64)> {
        recent.samples(after).iter().map(|sample| (sample.time_ms, sample.commands)).collect()
    }

    #[test]
    fn each_past_second_has_a_sample() {
        let mut recent = Recent::since(5_400);
        recent.applied(3);
        (1..=200).rev().for_each(|us| recent.committed(Duration::from_micros(us)));
        assert!(recent.samples(None).is_empty(), "the second has not ended");
        recent.advance(7_000);
        recent.applied(4);
        recent.advance(8_999);
        assert_eq!(commands(&recent, None), [(5_000, 3), (6_000, 0), (7_000, 4)]);
        assert_eq!(commands(&recent, Some(6_000)), [(7_000, 4)]);
        assert!(recent.samples(Some(u64::MAX)).is_empty());
        let latencies = recent.samples(None).into_iter().map(|it| (it.commit_p50_us, it.commit_p99_us));
        assert_eq!(Vec::from_iter(latencies), [(Some(100), Some(198)), (None, None), (None, None)]);
    }

    #[test]
    fn ten_minutes_are_kept_whatever_the_clock_does() {
        let mut recent = Recent::since(0);
        for second in 1..=1_000 {
            recent.applied(1);
            recent.advance(second * 1000);
        }
        assert_eq!((recent.past.len(), commands(&recent, None)[0]), (600, (400_000, 1)));
        recent.advance(402_000);
        assert_eq!(commands(&recent, None), [(400_000, 1), (401_000, 1)]);
        recent.advance(u64::MAX);
        assert_eq!((recent.past.len(), recent.samples(None).len()), (0, 600));
        recent.advance(0);
        assert!(recent.samples(None).is_empty());
    }
}
