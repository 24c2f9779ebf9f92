//! Says which voters make a quorum. Nothing else calculates a majority.

use std::collections::BTreeSet;

use smallvec::SmallVec;

use crate::NodeId;

/// How many of this many `voters` are a majority. Prefer [`Quorum`], unless only their number is known.
pub const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Like [`Quorum::reached`], for a caller that only borrows the sets. With up to eight voters, it allocates nothing.
pub fn reached<T, V: Ord + Copy>(sets: &[BTreeSet<T>], value: impl Fn(&T) -> Option<V>) -> Option<V> {
    let reached_in = |voters: &BTreeSet<T>| {
        let mut values: SmallVec<[Option<V>; 8]> = voters.iter().map(&value).collect();
        values.sort_unstable();
        values[voters.len() - majority(voters.len())]
    };
    sets.iter().filter(|voters| !voters.is_empty()).map(reached_in).min()?
}

/// The voters of a cluster. While they change, there are several sets, and a quorum has a majority of each.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quorum<T = NodeId> {
    /// Invariant: no set is empty.
    sets: Vec<BTreeSet<T>>,
    witnesses: BTreeSet<T>,
}

impl<T: Ord> Quorum<T> {
    /// One set of voters.
    pub fn of(voters: impl IntoIterator<Item = T>) -> Self {
        Self::joint(vec![voters.into_iter().collect()])
    }

    /// Ignores empty sets: a server that has just joined knows no voters, or no committed ones.
    pub fn joint(mut sets: Vec<BTreeSet<T>>) -> Self {
        sets.retain(|voters| !voters.is_empty());
        Self { sets, witnesses: BTreeSet::new() }
    }

    /// Marks the members that vote, but serve no clients.
    #[must_use]
    pub fn with_witnesses(self, witnesses: impl IntoIterator<Item = T>) -> Self {
        Self { witnesses: witnesses.into_iter().collect(), ..self }
    }

    /// The sets of voters.
    pub fn sets(&self) -> &[BTreeSet<T>] {
        &self.sets
    }

    /// The members of any set.
    pub fn voters(&self) -> BTreeSet<&T> {
        self.sets.iter().flatten().collect()
    }

    /// See [`Self::with_witnesses`].
    pub fn is_witness(&self, member: &T) -> bool {
        self.witnesses.contains(member)
    }

    /// Whether the voters that count can elect and commit. False without any voters.
    pub fn is_met(&self, counts: impl Fn(&T) -> bool) -> bool {
        self.spare(counts).is_some_and(|spare| spare >= 0)
    }

    /// Like [`Self::is_met`], and one of them serves clients.
    pub fn can_serve(&self, counts: impl Fn(&T) -> bool) -> bool {
        self.is_met(&counts) && self.sets.iter().flatten().any(|it| counts(it) && !self.is_witness(it))
    }

    /// How many of the voters that count may fail; negative if that many are missing. `None` without voters.
    pub fn spare(&self, counts: impl Fn(&T) -> bool) -> Option<i64> {
        let spare = |voters: &BTreeSet<T>| {
            voters.iter().filter(|voter| counts(voter)).count() as i64 - majority(voters.len()) as i64
        };
        self.sets.iter().map(spare).min()
    }

    /// The greatest value that a quorum has or exceeds; `None` if the voters with a value are no quorum.
    pub fn reached<V: Ord + Copy>(&self, value: impl Fn(&T) -> Option<V>) -> Option<V> {
        reached(&self.sets, value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quorum(sets: &[&[NodeId]]) -> Quorum {
        Quorum::joint(sets.iter().map(|set| set.iter().copied().collect()).collect())
    }

    #[test]
    fn the_set_of_voters_with_the_fewest_to_spare_counts() {
        let spare = |sets, working: &[NodeId]| quorum(sets).spare(|id| working.contains(id));
        assert_eq!(spare(&[&[1]], &[1]), Some(0));
        assert_eq!(spare(&[&[1, 2, 3], &[]], &[1, 2, 3]), Some(1));
        assert_eq!(spare(&[&[1, 2, 3, 4]], &[1, 2, 3, 4]), Some(1));
        assert_eq!(spare(&[&[1, 2, 3]], &[1, 2, 4]), Some(0), "a learner does not count");
        assert_eq!(spare(&[&[1, 2, 3, 4, 5]], &[1]), Some(-2));
        assert_eq!(spare(&[&[1, 2, 3], &[1, 2, 4]], &[1, 2, 4]), Some(0), "the old voters still count");
        assert!(!quorum(&[&[]]).is_met(|_| true));
    }

    #[test]
    fn a_minority_neither_raises_nor_lowers_a_value() {
        let reached = |sets, values: &[u64]| quorum(sets).reached(|id| values.get(*id as usize).copied());
        assert_eq!(reached(&[&[0, 1, 2]], &[1, 9, 4]), Some(4));
        assert_eq!(reached(&[&[0, 1, 2, 3]], &[9, 1, 8, 2]), Some(2));
        assert_eq!(reached(&[&[0, 1, 2], &[1, 2, 3]], &[9, 9, 4, 1]), Some(4));
        assert_eq!(reached(&[&[0, 1, 2, 3, 4]], &[9, 4]), None);
    }

    #[test]
    fn witnesses_alone_elect_but_do_not_serve() {
        let quorum = Quorum::of([1, 2, 3]).with_witnesses([2, 3]);
        assert!(quorum.is_met(|id| *id > 1) && !quorum.can_serve(|id| *id > 1));
        assert!(quorum.can_serve(|id| *id < 3));
    }
}
