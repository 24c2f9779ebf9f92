//! Says what the voters' wall clocks prove.
//!
//! One wall clock proves nothing. If it is far ahead, it may be wrong, or the whole cluster was stopped for that
//! long. If it is behind, it may be wrong, or an earlier primary's was. So a quorum decides.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::quorum::Quorum;
use crate::{Millis, NodeId};

/// Two wall clocks that differ by at most this much are considered equal.
pub const SAME_TIME: Millis = 60_000;
/// A smaller difference between the logged time and the wall clocks is not corrected.
pub const MIN_LEAD: Millis = 1_000;
/// Without unanimity, the logged time follows clocks that are ahead only after this time: it cannot go back.
const MIN_DURATION: Duration = Duration::from_secs(10);

/// The wall clocks of the voters that have answered, at about one moment.
#[derive(Debug)]
pub struct Clocks {
    /// All voters.
    pub quorum: Quorum,
    /// The answers.
    pub walls: BTreeMap<NodeId, Millis>,
}

impl Clocks {
    /// The latest time that the clocks of a quorum have reached.
    pub fn lower_bound(&self) -> Option<Millis> {
        self.quorum.reached(|id| self.walls.get(id).copied())
    }

    /// The earliest time that the clocks of a quorum have not passed.
    pub fn upper_bound(&self) -> Option<Millis> {
        self.quorum.reached(|id| self.walls.get(id).copied().map(Reverse)).map(|Reverse(wall)| wall)
    }

    /// The latest time after `logged` that a quorum has reached, and on which it agrees.
    pub fn ahead_of(&self, logged: Millis) -> Option<Millis> {
        let ahead = self.walls.values().copied().filter(|wall| *wall >= logged + MIN_LEAD);
        ahead.filter(|wall| self.quorum.is_met(|id| self.has_just_reached(*id, *wall))).max()
    }

    /// The time to which the `logged` one jumps, if a quorum has been ahead of it for the time `lasted`.
    pub fn jump(&self, logged: Millis, lasted: Duration) -> Option<Millis> {
        let voters = self.quorum.voters();
        let earliest = self.walls.values().copied().min().filter(|wall| *wall >= logged + MIN_LEAD);
        let is_unanimous = voters.len() > 1
            && earliest.is_some_and(|wall| voters.iter().all(|id| self.has_just_reached(**id, wall)));
        if is_unanimous || lasted >= MIN_DURATION { self.ahead_of(logged) } else { None }
    }

    fn has_just_reached(&self, id: NodeId, wall: Millis) -> bool {
        self.walls.get(&id).is_some_and(|it| (wall..=wall.saturating_add(SAME_TIME)).contains(it))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Millis = 3_600_000;

    #[test]
    fn the_logged_time_jumps_at_once_only_if_several_voters_all_agree() {
        for (voters, walls, at_once, at_last) in [
            (3, &[HOUR, HOUR, HOUR][..], true, true),
            (3, &[HOUR, HOUR], false, true),
            (3, &[HOUR, HOUR, 0], false, true),
            (3, &[HOUR, HOUR, 9 * HOUR], false, true),
            (3, &[HOUR, 0, 0], false, false),
            (3, &[HOUR, 2 * HOUR, 3 * HOUR], false, false),
            (1, &[HOUR], false, true),
        ] {
            let clocks = Clocks { quorum: Quorum::of(0..voters), walls: (0..).zip(walls.to_vec()).collect() };
            let jumps = [Duration::ZERO, MIN_DURATION].map(|lasted| clocks.jump(0, lasted));
            assert_eq!(jumps, [at_once, at_last].map(|jumps| jumps.then_some(HOUR)), "{walls:?}");
        }
    }
}
