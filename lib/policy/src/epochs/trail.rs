//! Finds the location in which a cluster would answer a challenge.
//!
//! Backups can be older than a change of the schedule, or can be a replica in another region. So a challenger
//! follows the schedule in the backups, each move that an epoch names, and each copy to its source.

use super::{Epoch, Kind};

/// The most locations that a challenger reads.
const MAX_STOPS: usize = 8;

/// The last epochs of a cluster's locations, beginning with the one that the challenger was given.
#[derive(Debug, Clone)]
pub struct Trail {
    first: (String, Epoch),
    scheduled_to: Option<String>,
    /// `None` for a location that cannot be read, or has no epoch.
    later: Vec<(String, Option<Epoch>)>,
}

impl Trail {
    /// `scheduled_to` is the location of the schedule in the state that the challenger restores.
    pub fn new(location: &str, last: Epoch, scheduled_to: Option<&str>) -> Self {
        Self {
            first: (location.to_owned(), last.read_in(location)),
            scheduled_to: scheduled_to.map(str::to_owned),
            later: Vec::new(),
        }
    }

    /// The location whose last epoch the caller must [add](Self::add) next.
    pub fn unread(&self) -> Option<String> {
        if self.later.len() + 1 == MAX_STOPS {
            return None;
        }
        let moves = self.epochs().filter_map(|(_, epoch)| epoch.moved_to.as_ref());
        self.scheduled_to
            .iter()
            .chain(moves)
            .find(|named| self.locations().all(|read| read != *named))
            .cloned()
    }

    /// `last` is `None` if the location cannot be read.
    pub fn add(&mut self, location: String, last: Option<Epoch>) {
        // An empty location may be a mount point without its volume.
        let last = last.filter(|last| last.kind != Kind::Assumed).map(|last| last.read_in(&location));
        self.later.push((location, last));
    }

    /// All locations. A successor must fence the cluster in each.
    pub fn locations(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.first.0).chain(self.later.iter().map(|(location, _)| location))
    }

    /// The locations after the first one that have an epoch.
    pub fn reached(&self) -> impl Iterator<Item = &String> {
        self.epochs().skip(1).map(|(location, _)| location)
    }

    pub(super) fn first(&self) -> (&String, &Epoch) {
        (&self.first.0, &self.first.1)
    }

    /// The owners of other locations that the epoch at the [end](Self::end) does not know, such as the cluster of
    /// an earlier attempt at a failover.
    pub(super) fn rivals(&self) -> impl Iterator<Item = &String> {
        let (_, end) = self.end();
        let is_rival = |it: &&Epoch| it.can_answer && it.owner != end.owner && !end.has_replaced(&it.owner);
        self.epochs().map(|(_, epoch)| epoch).filter(is_rival).map(|epoch| &epoch.owner)
    }

    /// The last location that the cluster is known to have reached, and the epoch there.
    pub(super) fn end(&self) -> (&String, &Epoch) {
        let mut end = self.first();
        for (location, epoch) in self.epochs().skip(1) {
            // An old backup can name a location that the cluster has left for an earlier one of the trail.
            let mut earlier = self.locations().take_while(|earlier| *earlier != location);
            if !earlier.any(|earlier| epoch.moved_to.as_ref() == Some(earlier)) {
                end = (location, epoch);
            }
        }
        end
    }

    /// A location after the [end](Self::end), in which the cluster may answer unseen.
    pub(super) fn unreached(&self) -> Option<&String> {
        let (end, _) = self.end();
        let after_end = self.later.iter().rev().take_while(|(location, _)| location != end);
        after_end.filter(|(_, epoch)| epoch.is_none()).map(|(location, _)| location).next()
    }

    fn epochs(&self) -> impl Iterator<Item = (&String, &Epoch)> {
        let later = self.later.iter().filter_map(|(location, epoch)| Some((location, epoch.as_ref()?)));
        std::iter::once(self.first()).chain(later)
    }
}
