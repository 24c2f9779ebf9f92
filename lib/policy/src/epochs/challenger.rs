//! Decides the steps of a participant that wants to take a cluster's place.
//!
//! Invariant: it replaces the owner only after a challenge has stayed open for the whole wait. Without a
//! current confirmation, each challenger gets at most one challenge.

use std::ops::Add;
use std::time::Duration;

use super::epoch::replacing;
use super::{Confirmation, Epoch, Kind, Trail};

/// Empty peers, a survivor, or a manually restored cluster.
#[derive(Debug, Clone)]
pub struct Challenger {
    /// The id that its cluster has, or will get.
    pub cluster: String,
    /// What stands for it in a challenge. These outlast a restart, such as the nonces of the empty peers.
    pub names: Vec<String>,
    /// What it wants.
    pub purpose: Purpose,
    /// What a person has confirmed.
    pub confirmation: Option<Confirmation>,
    /// False only with `--restore-mode auto`.
    pub asks: bool,
    /// Its wall clock, in milliseconds since 1970.
    pub time_ms: u64,
}

/// What a challenger wants. That decides whether it needs a confirmation.
#[derive(Debug, Clone)]
pub enum Purpose {
    /// Empty peers restore a cluster. They need none only if they and the owner have `--restore-mode auto`.
    Restore {
        /// Whether they have another CA, or another location has writes that their source lacks.
        is_doubtful: bool,
    },
    /// A survivor continues a cluster. Its command confirms that loss, but not that of a successor.
    Recover {
        /// The id of the survivor's cluster.
        lost: String,
    },
    /// A person tells a restored cluster to write backups to this location.
    BackUp {
        /// As [`Server::replaced`](super::Server::replaced). These need no second challenge.
        replaced: Vec<String>,
    },
}

/// What a challenger does next, and where.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// The location in which the owner would answer.
    pub location: String,
    /// The last epoch there.
    pub last: Epoch,
    /// What to do there.
    pub action: Action,
    /// Whether the owner may also answer in a location that cannot be read.
    pub is_partly_blind: bool,
    /// Other clusters that own one of its locations. A confirmation replaces them too.
    pub rivals: Vec<String>,
}

impl Decision {
    /// The ids of the clusters that the challenger replaces with this step, or has replaced.
    pub fn replaced(&self) -> Vec<String> {
        let owner = match self.action {
            Action::Replace(_) => Some(&self.last.owner),
            Action::Own => self.last.former.last(),
            Action::Challenge(_) | Action::Wait | Action::Ask | Action::Skip => return Vec::new(),
        };
        owner.into_iter().chain(&self.rivals).cloned().collect()
    }

    /// The confirmation that permits a challenge.
    pub fn confirmation(&self) -> Confirmation {
        self.last.confirmation(&self.location)
    }
}

/// One step of a challenger.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// It creates this epoch.
    Challenge(Epoch),
    /// It waits for an answer to its challenge.
    Wait,
    /// It creates this epoch. If that exists afterwards, its cluster is the owner.
    Replace(Epoch),
    /// Its cluster is the owner already.
    Own,
    /// It waits for a person, who may give the [confirmation](Decision::confirmation).
    Ask,
    /// It goes on without an epoch, because the cluster that it replaces does not poll this location, or was
    /// declared lost before.
    Skip,
}

impl Challenger {
    /// `waited` comes from [`Stopwatch::waited`], and must be from before the reads of the `trail`.
    pub fn decide(&self, trail: &Trail, waited: Option<&OpenChallenge>) -> Decision {
        let (location, last) = trail.end();
        let has_waited =
            waited.is_some_and(|open| open.location == *location && open.settled == last.settled);
        let action = self.action(trail, has_waited);
        assert!(
            has_waited || !matches!(action, Action::Replace(_)),
            "an owner is replaced before the wait has ended"
        );
        Decision {
            location: location.clone(),
            last: last.clone(),
            action,
            rivals: self.rivals(trail),
            is_partly_blind: trail.unreached().is_some(),
        }
    }

    fn rivals(&self, trail: &Trail) -> Vec<String> {
        trail.rivals().filter(|rival| **rival != self.cluster).cloned().collect()
    }

    fn action(&self, trail: &Trail, has_waited: bool) -> Action {
        let (source, first) = trail.first();
        let (location, last) = trail.end();
        if last.owner == self.cluster {
            return Action::Own;
        }
        if last.has_replaced(&self.cluster) {
            return Action::Ask;
        }
        let is_in = |names: &[String]| self.names.iter().any(|name| names.contains(name));
        let is_challenger = is_in(&last.challengers);
        // Whether it gets one challenge without a confirmation.
        let may_try = match &self.purpose {
            Purpose::Restore { is_doubtful } => {
                let is_simple = trail.unreached().is_none() && self.rivals(trail).is_empty();
                is_simple && !(self.asks || last.asks || *is_doubtful)
            }
            // Replaced disks know only their own location, which the successor may have left since.
            Purpose::Recover { lost } if last.has_replaced(lost) || first.has_replaced(lost) => {
                self.confirmation.as_ref().is_some_and(|confirmation| {
                    first.accepts(confirmation, source) && confirmation.cluster == last.owner
                })
            }
            Purpose::Recover { lost } if last.owner != *lost || !last.can_answer => return Action::Skip,
            Purpose::BackUp { replaced } if replaced.contains(&last.owner) => return Action::Skip,
            Purpose::Recover { .. } | Purpose::BackUp { .. } => !first.has_left(),
        };
        let is_confirmed = self.confirmation.as_ref().is_some_and(|it| last.accepts(it, location));
        // A challenger that has won, and then crashed before its cluster existed, needs no second confirmation.
        let has_consent = self.confirmation.is_some() || matches!(self.purpose, Purpose::Recover { .. });
        let continues = has_consent && is_challenger;
        if !(is_confirmed || continues || may_try && !is_in(&last.refused)) {
            Action::Ask
        } else if last.kind != Kind::Challenge || !is_challenger {
            Action::Challenge(last.challenged(&self.names, self.time_ms))
        } else if has_waited {
            let next = last.replaced(&self.cluster, self.asks, self.time_ms);
            let mut next = self.rivals(trail).iter().fold(next, |next, rival| replacing(next, rival));
            next.refused.retain(|name| !self.names.contains(name));
            Action::Replace(Epoch { challengers: self.names.clone(), ..next })
        } else {
            Action::Wait
        }
    }
}

/// Identifies a challenge. Further challengers can join it, and any answer ends it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct OpenChallenge {
    location: String,
    settled: u64,
}

/// Measures how long a challenger has seen its challenge open. `T` is a point in time.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Stopwatch<T>(Option<(OpenChallenge, T)>);

impl<T> Default for Stopwatch<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: Copy + Ord + Add<Duration, Output = T>> Stopwatch<T> {
    /// Notes a decision that was made at the time `now` or earlier.
    pub fn note(&mut self, decision: &Decision, now: T) {
        let challenge = OpenChallenge { location: decision.location.clone(), settled: decision.last.settled };
        match decision.action {
            Action::Challenge(_) | Action::Ask => self.0 = None,
            _ if self.0.as_ref().is_some_and(|(open, _)| *open == challenge) => {}
            _ => self.0 = Some((challenge, now)),
        }
    }

    /// The challenge that has been open for the whole `wait`, for a read that begins at the time `now`.
    pub fn waited(&self, wait: Duration, now: T) -> Option<&OpenChallenge> {
        let (challenge, since) = self.0.as_ref()?;
        (now >= *since + wait).then_some(challenge)
    }
}
