//! The state of a [search](super::search): up to three sites, and three locations.
//!
//! A site stands for all servers of one cluster. A site that is cut off for good stands for a lost one.

use std::sync::Arc;
use std::time::Duration;

use super::location::Location;
use crate::epochs::{Confirmation, Epoch, Locations, Stopwatch};

/// The index of a site, and of the cluster that it has or will bootstrap.
pub(super) type Id = usize;
pub(super) const SITES: usize = 3;
pub(super) const ORIGINAL: Id = 0;

/// The index of a location.
pub(super) type Place = usize;
pub(super) const PLACES: usize = 3;
/// The original's first location.
pub(super) const FIRST: Place = 0;
/// An empty location.
pub(super) const SECOND: Place = 1;
/// A copy of the first location, which lags.
pub(super) const MIRROR: Place = 2;

/// The id of a cluster, or the path of a location.
pub(super) fn name(cluster: Id) -> &'static str {
    ["0", "1", "2"][cluster]
}

/// The name of a site that has no cluster yet.
pub(super) fn nonce(site: Id) -> &'static str {
    ["nonce 0", "nonce 1", "nonce 2"][site]
}

/// The site or the location with this name or nonce.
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
    /// `--recover` on a disk that the original has left behind in its first location. With a confirmation, that is
    /// a return to replaced disks.
    Recovery,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    #[default]
    Off,
    /// Its peers or its survivor have no cluster yet.
    Challenging,
    Serving,
    /// Its disks have the mark of a replaced cluster.
    Replaced,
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
    /// `QUORATE_REPLACES`.
    pub(super) confirmation: Option<Confirmation>,
    /// The cluster whose state it restores.
    pub(super) parent: Option<Id>,
    /// The clusters that were declared lost with the consent that created it.
    pub(super) replaced: [bool; SITES],
    /// Their locations.
    pub(super) unfenced: Vec<String>,
    /// The file `DIR/node/epoch`.
    pub(super) locations: Option<Arc<Locations>>,
    /// The location of a `backup schedule` that is under way.
    pub(super) request: Option<Place>,
    /// The location of its last step in a challenge.
    pub(super) challenged: Option<Place>,
    pub(super) watch: Stopwatch<Duration>,
    /// Whether the wait of that stopwatch has passed.
    pub(super) has_waited: bool,
    /// The create that it has sent. That can arrive long after its sender was cut off.
    pub(super) pending: Option<(Place, Arc<Epoch>)>,
}

impl Site {
    pub(super) fn serves(&self) -> bool {
        self.phase == Phase::Serving
    }

    pub(super) fn is_challenging(&self) -> bool {
        self.phase == Phase::Challenging || self.serves() && self.request.is_some()
    }

    pub(super) fn current(&self) -> Option<Place> {
        self.locations.as_ref().map(|locations| id_of(&locations.current))
    }

    /// Whether it still polls there.
    pub(super) fn polls(&self, place: Place) -> bool {
        let is_former =
            |locations: &Arc<Locations>| locations.former.iter().any(|it| it.location == name(place));
        self.current() == Some(place) || self.locations.as_ref().is_some_and(is_former)
    }

    pub(super) fn forget_challenge(&mut self) {
        self.request = None;
        self.challenged = None;
        self.watch = Stopwatch::default();
        self.has_waited = false;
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
