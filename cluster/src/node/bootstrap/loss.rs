//! Decides what a restored cluster is to its original, and whether that original is lost.
//!
//! Invariant: peers bootstrap a successor only after the original has been silent for long enough. Silence
//! is weak proof, because an idle archive grows only once a minute.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_machine::provenance::{Fork, Role};
use quorate_storage::raft_types::NodeInfo;
use tokio::time::Instant;

use super::backups::{LastState, Target};
use super::{ASK, Bootstrap};
use crate::message::bootstrap::{InitialMember, WaitId};
use crate::message::{Reply, Request};
use crate::node::directory::join::parse_cluster_id;
use crate::transport::frame::Route;
use crate::transport::lane::Lane;

/// How long the archive must stand still if all voters of the original are among the empty peers.
const SHORT_SILENCE: Duration = Duration::from_secs(6);
/// How long an archive must stand still before its cluster counts as lost, unless more is known.
pub const LONG_SILENCE: Duration = Duration::from_secs(150);
pub(super) const IF_IT_LIVES: &str =
    "To join it, list its members in --peers. For a separate cluster, use --clone-from";

/// What this server has seen of the original.
pub(super) struct Observation {
    cluster_id: String,
    pub(super) state: LastState,
    revision: u64,
    silent_since: Instant,
    has_lived: bool,
    /// The waits of the peers, and since when they have lasted.
    waits: (Vec<WaitId>, Instant),
}

impl Observation {
    /// `listed` is the time at which the target was found.
    pub(super) fn new(target: &Target, state: LastState, listed: Instant) -> Self {
        Self {
            cluster_id: target.end.cluster_id.clone(),
            state,
            revision: target.end.revision,
            silent_since: listed,
            has_lived: false,
            waits: (Vec::new(), listed),
        }
    }

    pub(super) fn is_of(&self, target: &Target) -> bool {
        self.cluster_id == target.end.cluster_id
    }

    /// A peer that has restarted has forgotten the calls of the original, and must listen for the next one.
    pub(super) fn note_waits(&mut self, waits: &[WaitId], listed: Instant) {
        if self.waits.0 != waits {
            self.waits = (waits.to_vec(), listed);
        }
    }

    fn note_life(&mut self) {
        self.silent_since = Instant::now();
        self.has_lived = true;
    }
}

impl Bootstrap {
    /// Returns the fork, without its ended tokens. The error says what the `members` wait for.
    pub(super) async fn fork(
        &self,
        target: &Target,
        listed: Instant,
        members: &[InitialMember],
        seen: &mut Observation,
    ) -> Result<Fork, String> {
        let role = self.role(target, &seen.state)?;
        if role == Role::Successor {
            if target.end.revision > std::mem::replace(&mut seen.revision, target.end.revision) {
                seen.note_life();
            }
            self.check_lost(listed, members, seen).await?;
        }
        Ok(Fork {
            role,
            original: target.end.cluster_id.clone(),
            original_end: target.end.revision,
            first_revision: target.first_revision,
            at: target.at.clone(),
            locations: std::iter::once(&target.location).chain(&seen.state.scheduled_to).cloned().collect(),
            ended_tokens: Vec::new(),
        })
    }

    fn role(&self, target: &Target, original: &LastState) -> Result<Role, String> {
        let own = self.options.secret.as_ref().and_then(|secret| secret.keys().authorities.first());
        if target.is_clone {
            return match own.is_some_and(|own| original.authorities.contains(own)) {
                true => Err("a clone needs its own secret, but this is the original's. Replace it with the output of \
                             `quorate node secret`".to_owned()),
                false => Ok(Role::Clone),
            };
        }
        Ok(if own == original.authorities.first() { Role::Successor } else { Role::Unconfirmed })
    }

    async fn check_lost(
        &self,
        listed: Instant,
        members: &[InitialMember],
        seen: &mut Observation,
    ) -> Result<(), String> {
        let id = seen.cluster_id.clone();
        let LastState { voters, learners, joined, .. } = &seen.state;
        let is_empty = |old: &NodeInfo| {
            self.options.join.contains(&old.peer) || members.iter().any(|member| member.info.peer == old.peer)
        };
        let is_named = |name: &String| members.iter().any(|member| member.info.name == *name);
        let has_all_voters =
            voters.iter().all(is_empty) && joined.as_ref().is_some_and(|names| names.iter().all(is_named));
        let others = Vec::from_iter(voters.iter().chain(learners).filter(|old| !is_empty(old)));
        let answers = join_all(others.iter().map(|old| self.has_primary(&id, &old.peer))).await;
        // A learner may have survived its voters, or may have been promoted since the backup.
        let alive = others
            .iter()
            .zip(answers)
            .find(|(_, answer)| answer.is_some_and(|has_primary| has_primary || !has_all_voters));
        if let Some((old, _)) = alive {
            let reason = format!(
                "cluster {id} is not lost: {} answers at {}. {IF_IT_LIVES}. If it has lost its majority, run \
                 `quorate recover plan` there",
                old.name, old.peer
            );
            seen.note_life();
            return Err(reason);
        }
        let (needed, cause) = match (seen.has_lived, has_all_voters) {
            (true, _) => (LONG_SILENCE, "it has answered or written a moment ago"),
            (false, false) => (LONG_SILENCE, "some of its voters are not in --peers"),
            (false, true) => (SHORT_SILENCE, "its members may have moved"),
        };
        if listed < seen.silent_since + needed || listed < seen.waits.1 + SHORT_SILENCE {
            return Err(format!(
                "cluster {id} may still run: {cause}. The restore begins when it has been silent for {} s. {IF_IT_LIVES}",
                needed.as_secs()
            ));
        }
        Ok(())
    }

    /// Asks the member of a cluster whether it has a primary. `None` if no member of that cluster answers.
    async fn has_primary(&self, cluster_id: &str, peer: &str) -> Option<bool> {
        let route = Route { cluster: parse_cluster_id(cluster_id)?, from: 0, to: 0 };
        match Lane::new(Arc::clone(&self.dial), peer.to_owned(), route).call(&Request::Status, ASK).await {
            Ok(Reply::Status(status)) => Some(status.leader.is_some()),
            _ => None,
        }
    }
}
