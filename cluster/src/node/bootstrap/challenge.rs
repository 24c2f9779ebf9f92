//! The peer that bootstraps a successor first challenges the original in its backup location (design/identity.md).
//!
//! Invariant: it bootstraps only under the id that the last epoch there names as the owner.

use std::time::Duration;

use quorate_machine::provenance::Replaced;
use quorate_policy::epochs::{Action, Challenger, Decision, Epoch, Purpose, Stopwatch};
use quorate_storage::identity::new_cluster_id;
use tokio::time::Instant;

use super::Bootstrap;
use super::backups::{Backups, Consent, Restore};
use super::obstacle::Obstacle;
use super::question::Case;
use crate::message::bootstrap::InitialMember;

/// State kept between two rounds.
pub(super) struct Challenge {
    /// The id of the cluster that this process would bootstrap.
    successor: String,
    /// The id that names the epochs, or its end.
    root: String,
    open: Stopwatch<Instant>,
    has_probed: bool,
    /// Whether the confirmation has failed while all locations could be read. It must not act when one fails again.
    is_confirmation_void: bool,
}

impl Challenge {
    pub(super) fn of_restore(root: &str) -> Self {
        Self {
            successor: new_cluster_id(),
            root: root.to_owned(),
            open: Stopwatch::default(),
            has_probed: false,
            is_confirmation_void: false,
        }
    }

    /// An empty cluster has no ancestor. It uses the same epochs because its id ends with their `root`.
    pub(super) fn of_empty_cluster(root: &str) -> Self {
        let mut challenge = Self::of_restore(root);
        challenge.successor.replace_range(challenge.successor.len() - root.len().., root);
        challenge
    }

    pub(super) fn is_in(&self, root: &str) -> bool {
        self.root == root
    }
}

/// A challenge that the original has not answered.
pub(super) struct Unanswered {
    pub(super) replaced: Replaced,
    /// The locations that have writes which the peers' source lacks.
    pub(super) further: Vec<String>,
    successor: String,
    root: String,
    decision: Decision,
}

impl Unanswered {
    /// Replaces the original, and returns the id of its successor.
    pub(super) async fn claim(&self, backups: &dyn Backups) -> Result<String, Obstacle> {
        let Self { successor, root, decision: Decision { location, action, .. }, .. } = self;
        if let Action::Replace(epoch) = action {
            let created = backups.create_epoch(location, root, epoch).await.map_err(Obstacle::Location)?;
            if created.owner != *successor {
                return Err(Obstacle::EpochTaken { number: epoch.number, location: location.clone() });
            }
            tracing::warn!(location, epoch = epoch.number, successor, "cluster replaced");
        }
        Ok(successor.clone())
    }
}

impl Bootstrap {
    /// Takes the next step. `restore` is `None` for an empty cluster. `wait` is how long the challenge must stay
    /// open, or why no time would be enough yet.
    pub(super) async fn challenge(
        &self,
        backups: &dyn Backups,
        restore: Option<Restore<'_>>,
        members: &[InitialMember],
        wait: Result<Duration, Obstacle>,
        challenge: &mut Challenge,
    ) -> Result<Unanswered, Obstacle> {
        let Challenge { successor, root, open, has_probed, is_confirmation_void } = challenge;
        if !*has_probed {
            backups.probe().await.map_err(Obstacle::Unwritable)?;
            *has_probed = true;
        }
        let waited = wait.as_ref().ok().and_then(|wait| open.waited(*wait, Instant::now()));
        let assumed = Epoch::assumed(restore.map_or("", |restore| &restore.target.end.cluster_id));
        let scheduled_to = restore.and_then(|restore| restore.scheduled_to);
        let trail = backups.trail(root, &assumed, scheduled_to).await.map_err(Obstacle::Location)?;
        let mut further = Vec::new();
        for location in trail.reached() {
            let known = restore.map_or(0, |restore| restore.target.end.revision);
            if backups.highest_revision(location).await.is_ok_and(|highest| highest > known) {
                further.push(location.clone());
            }
        }
        let misses_writes = !further.is_empty();
        let Consent { asks, confirmation } = backups.consent();
        let challenger = Challenger {
            cluster: successor.clone(),
            names: members.iter().map(|member| format!("{:016x}", member.nonce.0 as u64)).collect(),
            purpose: Purpose::Restore {
                is_doubtful: misses_writes || restore.is_some_and(|it| it.has_other_ca),
            },
            confirmation: if *is_confirmation_void { None } else { confirmation },
            asks,
            time_ms: self.options.clock.wall(),
        };
        let decision = challenger.decide(&trail, waited);
        open.note(&decision, Instant::now());
        let Decision { location, last, action, .. } = &decision;
        match action {
            Action::Replace(_) | Action::Own => {
                let replaced = Replaced {
                    clusters: decision.replaced(),
                    locations: trail.locations().cloned().collect(),
                };
                return Ok(Unanswered {
                    replaced,
                    further,
                    successor: successor.clone(),
                    root: root.clone(),
                    decision,
                });
            }
            Action::Challenge(next) => {
                let created = backups.create_epoch(location, root, next).await;
                if created.map_err(Obstacle::Unwritable)? == *next {
                    tracing::info!(location, epoch = next.number, cluster = next.owner, "cluster challenged");
                }
            }
            Action::Wait => {}
            Action::Ask | Action::Skip => {
                *is_confirmation_void |= !decision.is_partly_blind && trail.reached().next().is_some();
                let case = Case { challenger: &challenger, decision: &decision, restore, misses_writes };
                return Err(Obstacle::Question(case.question(&self.options.info.peer)));
            }
        }
        wait?;
        Err(Obstacle::OpenChallenge { cluster: last.owner.clone(), location: location.clone() })
    }
}
