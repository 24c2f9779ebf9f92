//! Tracks which parts of a file are free.
//!
//! Invariants: free ranges do not touch each other, and none touches the end of the used part.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The free space of a file.
#[derive(Debug, Default)]
pub(super) struct Space {
    /// The end of each free range, by its start.
    free: BTreeMap<u64, u64>,
    /// The same ranges as length and start, to find the smallest one that fits.
    by_length: BTreeSet<(u64, u64)>,
    end: u64,
    /// The total length of the free ranges.
    gaps: u64,
}

impl Space {
    /// The space around the `used` ranges; `None` if two of them overlap.
    pub(super) fn around(mut used: Vec<Range<u64>>) -> Option<Self> {
        used.sort_unstable_by_key(|range| range.start);
        let mut space = Self::default();
        for range in used {
            if range.start < space.end {
                return None;
            }
            space.insert(space.end..range.start);
            space.end = range.end;
        }
        Some(space)
    }

    /// The end of the last used range.
    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// The total length of the used ranges.
    pub(super) fn used(&self) -> u64 {
        self.end - self.gaps
    }

    /// Reserves `length` bytes, and returns their start.
    pub(super) fn take(&mut self, length: u64) -> u64 {
        let Some(&(free, start)) = self.by_length.range((length, 0)..).next() else {
            self.end += length;
            return self.end - length;
        };
        self.take_from(start, free, length)
    }

    /// Reserves `length` bytes that start before `limit`: in the smallest range that starts before
    /// `goal`, or else in the first one that fits.
    pub(super) fn take_before(&mut self, length: u64, goal: u64, limit: u64) -> Option<u64> {
        let first_of = |length| self.by_length.range((length, 0)..).next().copied();
        let mut best = first_of(length)?;
        let mut last = best;
        while best.1 >= goal.min(limit)
            && let Some(next) = first_of(last.0 + 1)
        {
            best = std::cmp::min_by_key(best, next, |(_, start)| *start);
            last = next;
        }
        let (free, start) = best;
        (start < limit).then(|| self.take_from(start, free, length))
    }

    fn take_from(&mut self, start: u64, free: u64, length: u64) -> u64 {
        self.remove(start);
        self.insert(start + length..start + free);
        start
    }

    /// Frees a used range.
    pub(super) fn release(&mut self, range: Range<u64>) {
        let before = self.free.range(..range.end).next_back().map(|(start, end)| *start..*end);
        let is_used = range.end <= self.end && before.as_ref().is_none_or(|free| free.end <= range.start);
        assert!(is_used, "{range:?} is released twice");
        let start = before.filter(|free| free.end == range.start).map_or(range.start, |free| free.start);
        self.remove(start);
        let end = self.remove(range.end).unwrap_or(range.end);
        if end == self.end {
            self.end = start;
        } else {
            self.insert(start..end);
        }
    }

    /// The free range that contains the byte `at`, if it is before the end.
    pub(super) fn free_around(&self, at: u64) -> Option<Range<u64>> {
        self.free.range(..=at).next_back().map(|(start, end)| *start..*end).filter(|free| free.end > at)
    }

    fn insert(&mut self, range: Range<u64>) {
        if !range.is_empty() {
            self.gaps += range.end - range.start;
            self.free.insert(range.start, range.end);
            self.by_length.insert((range.end - range.start, range.start));
        }
    }

    /// Forgets the free range that begins at `start`, if there is one. Returns its end.
    fn remove(&mut self, start: u64) -> Option<u64> {
        let end = self.free.remove(&start)?;
        self.gaps -= end - start;
        self.by_length.remove(&(end - start, start));
        Some(end)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn the_free_space_is_exactly_what_is_not_used() {
        let mut space = Space::default();
        let mut used = Vec::new();
        let mut rng = StdRng::seed_from_u64(1);
        for step in 0..3_000 {
            if used.len() < rng.random_range(1..100) {
                let length = rng.random_range(1..50);
                let limit = rng.random_range(0..2_000);
                let fits = space.free.range(..limit).any(|(start, end)| end - start >= length);
                let early = space.take_before(length, 500, limit);
                assert_eq!(early.map(|start| start < limit), fits.then_some(true), "step {step}");
                let start = early.unwrap_or_else(|| space.take(length));
                used.push(start..start + length);
            } else {
                space.release(used.swap_remove(rng.random_range(0..used.len())));
            }
            let expected = Space::around(used.clone()).expect("no range is used twice");
            assert_eq!(format!("{space:?}"), format!("{expected:?}"), "step {step}");
            assert!(space.end() < 100 * 50, "freed space is not used again");
        }
        assert!(Space::around(vec![0..2, 1..3]).is_none());
    }
}
