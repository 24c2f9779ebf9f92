//! The state of a [search](super::search): up to three sites, and three locations.
//!
//! A site stands for all servers of one cluster. A site that is cut off for good stands for a lost one.

use std::sync::Arc;

use super::Limit;
use super::location::Location;
use crate::epochs::{Epoch, Word};

/// The index of a site, and of the cluster that it has or will bootstrap.
pub(super) type Id = usize;
pub(super) const SITES: usize = 3;
pub(super) const ORIGINAL: Id = 0;

/// The index of a location.
pub(super) type Place = usize;
pub(super) const PLACES: usize = 3;
/// The original's first home.
pub(super) const FIRST: Place = 0;
/// An empty location.
pub(super) const SECOND: Place = 1;
/// A copy of the first home, which lags.
pub(super) const MIRROR: Place = 2;

pub(super) fn name(cluster: Id) -> &'static str {
    ["0", "1", "2"][cluster]
}

/// The name of a site that has no cluster yet.
pub(super) fn nonce(site: Id) -> &'static str {
    ["nonce 0", "nonce 1", "nonce 2"][site]
}

/// The site with this name or nonce.
pub(super) fn id_of(name: &str) -> Id {
    name[name.len() - 1..].parse().unwrap()
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) sites: [Site; SITES],
    pub(super) locations: [Location; PLACES],
    /// The wall clock, in periods of the renewal.
    pub(super) clock: u32,
    /// The number of faults and of a person's acts so far.
    pub(super) mishaps: u8,
    // Only the checks know the rest.
    pub(super) facts: [Facts; PLACES],
    pub(super) broken: Option<&'static str>,
}

/// What has really happened in a location, whatever its epochs say.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Facts {
    /// Whether a wait for the open challenge has ended while the owner had a reason not to answer.
    pub(super) was_silent: bool,
    /// The sites that have had their try.
    pub(super) was_answered: [bool; SITES],
    /// Whether a person has moved the owner's folders away.
    pub(super) is_vacated: bool,
}

/// Where a site gets its cluster from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) enum Origin {
    /// The scenario does not use this site.
    #[default]
    Unused,
    Original,
    /// An original of release 0.5.0.
    OldRelease,
    /// Empty peers with `--restore-from`.
    Restore,
    /// The same, with `--at`.
    Rewind,
    /// `cluster restore`.
    Manual,
    /// `--recover` on a disk that the original has left behind in its first home.
    Recovery,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    #[default]
    Off,
    /// Its peers or its survivor have no cluster yet.
    Challenging,
    Serving,
    /// Its disks have the mark of a replaced cluster. A supervisor keeps restarting it.
    Replaced,
    /// Its `--recover` was refused.
    Refused,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) enum Link {
    #[default]
    Up,
    ReadOnly,
    Down,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Site {
    pub(super) origin: Origin,
    pub(super) phase: Phase,
    pub(super) links: [Link; PLACES],
    pub(super) asks: bool,
    pub(super) restore_from: Option<Place>,
    pub(super) schedule: Option<Place>,
    /// `QUORATE_REPLACES`, and the location for which a person has given it.
    pub(super) word: Option<(Word, Place)>,
    /// The cluster whose state it restores.
    pub(super) parent: Option<Id>,
    /// Whether a person has run `cluster set replaces`.
    pub(super) is_confirmed: bool,
    pub(super) known: Option<Known>,
    pub(super) memory: Memory,
    /// The create that it has sent. That can arrive long after its sender was cut off.
    pub(super) pending: Option<(Place, Arc<Epoch>)>,
    /// Why it may serve beside another cluster. Only the checks know that.
    pub(super) excuse: Option<Limit>,
}

/// The file `DIR/node/epoch`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Known {
    pub(super) home: Place,
    pub(super) epoch: Arc<Epoch>,
    /// The former homes in which the cluster has yet to say that it has left.
    pub(super) leaving: [bool; PLACES],
}

/// What a restart forgets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Memory {
    /// The argument `waited` of `decide`.
    pub(super) waited: Option<u64>,
    /// Whether a server has written its cluster's record.
    pub(super) has_folder: bool,
    /// The home of the peers' last round, and the word that was valid there.
    pub(super) seen: Option<(Place, Word)>,
    /// Whether the peers have lost their mandate.
    pub(super) has_tried: bool,
}

impl Site {
    pub(super) fn serves(&self) -> bool {
        self.phase == Phase::Serving
    }

    pub(super) fn home(&self) -> Option<Place> {
        self.schedule.or(self.restore_from)
    }

    /// The location in which it has looked last.
    pub(super) fn place(&self) -> Option<Place> {
        let seen = self.memory.seen.as_ref().map(|(place, _)| *place);
        self.known.as_ref().map(|known| known.home).or(seen)
    }

    /// Whether it still looks there: in its home, or in one that it is leaving.
    pub(super) fn watches(&self, place: Place) -> bool {
        match &self.known {
            Some(known) => known.home == place || known.leaving[place],
            None => self.home() == Some(place),
        }
    }
}

impl Known {
    pub(super) fn is_owner(&self, cluster: Id) -> bool {
        self.epoch.owner == name(cluster) && self.epoch.can_answer
    }
}

impl World {
    pub(super) fn owner(&self, place: Place) -> Option<Id> {
        self.locations[place].last.as_ref().map(|last| id_of(&last.owner))
    }

    /// Whether the cluster serves, and owns the location.
    pub(super) fn is_in_charge(&self, cluster: Id, place: Place) -> bool {
        self.sites[cluster].serves() && self.owner(place) == Some(cluster)
    }
}
