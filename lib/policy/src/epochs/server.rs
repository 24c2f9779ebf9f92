//! Decides what a server does in the backup locations of its cluster.
//!
//! Invariants:
//! - A server that has read that its cluster was replaced stops for good.
//! - It takes a location from another cluster only if the consent that created its own names that cluster.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::epoch::replacing;
use super::{Confirmation, Epoch, Kind};

/// The age at which the owner repeats its epoch, so that lifecycle rules always leave one.
pub(super) const RENEWAL: Duration = Duration::from_hours(12);
/// How many locations a server keeps trying to leave. A further one replaces the oldest.
const MAX_FORMER_LOCATIONS: usize = 4;

/// What a server knows about itself. It may create an epoch only after a quorum has confirmed its cluster.
#[derive(Debug, Clone, Default)]
pub struct Server {
    /// The ids of the clusters that its own has replaced.
    pub replaced: Vec<String>,
    /// Their locations, until its cluster has fenced them in all.
    pub unfenced: Vec<String>,
    /// Only the primary renews an epoch, because the servers' flags and clocks may differ.
    pub is_primary: bool,
    /// False only with `--restore-mode auto`.
    pub asks: bool,
    /// The `--replaces` that is left in its settings. It voids one that declares its own cluster lost.
    pub confirmation: Option<Confirmation>,
    /// Its wall clock, in milliseconds since 1970.
    pub time_ms: u64,
}

/// What a server has read in one location.
#[derive(Debug, Clone)]
pub struct Observation {
    /// The path or URL.
    pub location: String,
    /// The last epoch, or the one that the server has assumed.
    pub last: Epoch,
    /// The other folders. They matter only if the last epoch does not name the cluster.
    pub contents: Contents,
}

/// What the backups and the lineage records in a location say.
#[derive(Debug, Clone, Default)]
pub struct Contents {
    /// Whether the server's cluster has written there.
    pub has_own_folders: bool,
    /// The nearest cluster that it was restored from, among those that have written there.
    pub ancestor: Option<String>,
    /// The cluster whose record replaces it, unless it has written since.
    pub recorded_successor: Option<String>,
}

/// What a server does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Nothing.
    Idle,
    /// It tries to create this epoch, and decides again on the epoch that then has this number.
    Create(Epoch),
    /// It stops: its cluster was replaced.
    Stop,
}

/// The locations that a server polls. It stores this in its data directory.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Locations {
    /// The id of its cluster.
    pub cluster_id: String,
    /// The id that names the folder of the epochs.
    pub root: String,
    /// The location of the schedule, or else `--restore-from`.
    #[serde(rename = "home")]
    pub current: String,
    /// The last epoch there.
    pub epoch: Epoch,
    /// The other locations in which the cluster has yet to create an epoch, the oldest first.
    #[serde(rename = "leaving")]
    pub former: Vec<FormerLocation>,
}

/// A location in which a cluster must say that it has left, or that it has replaced its original.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FormerLocation {
    /// The path or URL.
    pub location: String,
    /// Otherwise the cluster's original may still answer there.
    pub was_owner: bool,
}

impl Locations {
    /// For a server's first poll. `unfenced` are the locations of the clusters that its own has replaced.
    pub fn new(cluster_id: &str, root: &str, current: &str, unfenced: &[String]) -> Self {
        let former = unfenced.iter().filter(|location| *location != current);
        Self {
            cluster_id: cluster_id.to_owned(),
            root: root.to_owned(),
            current: current.to_owned(),
            epoch: Epoch::assumed(cluster_id),
            former: former.map(|it| FormerLocation { location: it.clone(), was_owner: false }).collect(),
        }
    }

    /// Whether the server must stop.
    pub fn is_replaced(&self) -> bool {
        self.epoch.has_replaced(&self.cluster_id)
    }

    /// Whether the cluster has created an epoch in its current location, and is still the owner.
    pub fn is_owner(&self) -> bool {
        self.epoch.owner == self.cluster_id && self.epoch.can_answer
    }

    /// Whether the cluster has taken each of these locations from its original.
    pub fn has_fenced(&self, unfenced: &[String]) -> bool {
        let is_open = |former: &FormerLocation| !former.was_owner || unfenced.contains(&former.location);
        !self.must_take_current(unfenced) && !self.former.iter().any(is_open)
    }

    fn must_take_current(&self, unfenced: &[String]) -> bool {
        unfenced.contains(&self.current) && !(self.is_owner() && self.epoch.was_taken)
    }

    /// Follows a change of the schedule. The old location is often unreachable then, so leaving it can take long.
    pub fn move_to(&mut self, to: &str) {
        if self.current == to || self.is_replaced() {
            return;
        }
        let was_owner = self.is_owner();
        self.epoch = if was_owner { self.epoch.assumed_at(0) } else { Epoch::assumed(&self.cluster_id) };
        let location = std::mem::replace(&mut self.current, to.to_owned());
        self.former.push(FormerLocation { location, was_owner });
        self.former.retain(|former| former.location != to);
        if self.former.len() > MAX_FORMER_LOCATIONS {
            self.former.remove(self.former.iter().position(|former| former.was_owner).unwrap_or(0));
        }
    }

    /// Takes in what the server has read in one of its locations, and says what to do there. The locations are
    /// polled one by one, so that a former one that hangs cannot delay an answer in the current one.
    pub fn decide(&mut self, seen: &Observation, server: &Server) -> Step {
        match self.step(seen, server) {
            Step::Create(next) => Step::Create(Epoch { location: Some(seen.location.clone()), ..next }),
            step => step,
        }
    }

    fn step(&mut self, seen: &Observation, server: &Server) -> Step {
        if self.is_replaced() {
            return self.decide_replaced(seen);
        }
        let last = seen.epoch_for(&self.cluster_id);
        let is_current = seen.location == self.current;
        if is_current || last.has_replaced(&self.cluster_id) {
            self.current.clone_from(&seen.location);
            self.epoch.clone_from(&last);
        }
        if self.is_replaced() {
            return Step::Stop;
        }
        if server.replaced.contains(&last.owner) {
            // The backups that this cluster was restored from may be older than that move.
            if let Some(location) = last.moved_to.clone().filter(|to| *to != self.current) {
                self.former.retain(|former| former.location != location);
                self.former.push(FormerLocation { location, was_owner: false });
            }
            return Step::Create(last.replaced(&self.cluster_id, server.asks, server.time_ms));
        }
        let is_owner = last.owner == self.cluster_id;
        // A successor answers in the replica that it came from, until it reaches the location of its schedule.
        let stays = is_owner && last.was_taken && self.must_take_current(&server.unfenced);
        if is_current || stays {
            if !is_owner || !owes_epoch(&last, &seen.location, server) {
                return Step::Idle;
            }
            // A replaced cluster may be about to move here too.
            let replaced = if last.kind == Kind::Assumed { &server.replaced[..] } else { &[] };
            return Step::Create(replaced.iter().fold(last.alive(server), |next, id| replacing(next, id)));
        }
        let is_done = match last.kind {
            // An empty location may be a mount point without its volume. A rival's must stay a finding.
            _ if !is_owner => server.replaced.is_empty(),
            Kind::Assumed => false,
            Kind::Left => last.was_taken || !server.unfenced.contains(&seen.location),
            _ => return Step::Create(last.left(server, &self.current)),
        };
        if is_done {
            self.former.retain(|former| former.location != seen.location);
        }
        Step::Idle
    }

    /// Follows the later epochs, because a return to these disks must confirm the last one.
    fn decide_replaced(&mut self, seen: &Observation) -> Step {
        let Observation { location, last, .. } = seen;
        let successor = &self.epoch.owner;
        // A mount point without its volume, or an old copy of the location, knows nothing of the successor.
        let is_later = *location == self.current
            && last.kind != Kind::Assumed
            && last.number >= self.epoch.number
            && (last.owner == *successor || last.has_replaced(successor));
        if is_later && last.owner == self.cluster_id {
            // Under release 0.6.0, the other servers of this cluster have returned with its id.
            self.epoch = last.clone();
            return Step::Idle;
        }
        if is_later {
            self.epoch = replacing(last.clone(), &self.cluster_id);
        }
        Step::Stop
    }
}

impl Observation {
    /// The last epoch, with what the other folders add for a cluster that it does not name.
    pub fn epoch_for(&self, cluster: &str) -> Epoch {
        let Self { last, contents, .. } = self;
        let is_missing = last.kind == Kind::Assumed;
        if last.governs(cluster) {
            return last.clone();
        }
        // A rehearsal also writes a record to its own location, where its original has never been.
        if contents.has_own_folders
            && let Some(successor) = &contents.recorded_successor
        {
            let mut epoch = last.clone();
            if is_missing {
                epoch = Epoch { can_answer: true, ..Epoch::assumed(successor).assumed_at(last.number) };
            }
            return replacing(epoch, cluster);
        }
        let owner = match &contents.ancestor {
            Some(ancestor) if !contents.has_own_folders => ancestor,
            _ => cluster,
        };
        if is_missing && last.owner != owner {
            Epoch::assumed(owner).assumed_at(last.number)
        } else {
            last.clone()
        }
    }
}

/// Whether the owner must show that it lives.
fn owes_epoch(last: &Epoch, location: &str, owner: &Server) -> bool {
    let is_outdated = last.asks != owner.asks
        || last.location.as_deref() != Some(location)
        || Duration::from_millis(owner.time_ms.abs_diff(last.time_ms)) >= RENEWAL;
    !matches!(last.kind, Kind::Alive | Kind::Replaced)
        // The challengers that have won could otherwise challenge again without a new confirmation.
        || !last.challengers.is_empty()
        || last.has_left()
        || owner.confirmation.as_ref().is_some_and(|confirmation| last.accepts(confirmation, location))
        || owner.is_primary && is_outdated
}
