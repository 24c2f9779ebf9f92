//! Decides what a restored cluster is to its original, and looks for signs of that original outside its epochs.
//!
//! An answer of an old member, or an archive that grows, only prolongs a challenge. A cluster of release 0.5.0
//! or earlier gives no other sign.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_machine::provenance::{Fork, Role};
use quorate_policy::epochs::{LONG_WAIT, SHORT_WAIT};
use quorate_storage::raft_types::NodeInfo;
use tokio::time::Instant;

use super::backups::{LastState, Target};
use super::challenge::Challenge;
use super::obstacle::Obstacle;
use super::{ASK, Bootstrap};
use crate::message::bootstrap::InitialMember;
use crate::message::{Reply, Request};
use crate::node::directory::join::parse_cluster_id;
use crate::transport::frame::Route;
use crate::transport::lane::Lane;

/// What this server has seen of the original.
pub(super) struct Observation {
    cluster_id: String,
    pub(super) state: LastState,
    revision: u64,
    silent_since: Instant,
    has_lived: bool,
    pub(super) challenge: Challenge,
}

impl Observation {
    /// `listed` is the time at which the target was found.
    pub(super) fn new(target: &Target, state: LastState, listed: Instant) -> Self {
        Self {
            cluster_id: target.end.cluster_id.clone(),
            challenge: Challenge::of_restore(&state.root),
            state,
            revision: target.end.revision,
            silent_since: listed,
            has_lived: false,
        }
    }

    pub(super) fn is_of(&self, target: &Target) -> bool {
        self.cluster_id == target.end.cluster_id
    }

    fn note_life(&mut self) {
        self.silent_since = Instant::now();
        self.has_lived = true;
    }
}

impl Bootstrap {
    /// Returns the fork, without its ended tokens.
    pub(super) fn fork(&self, target: &Target, original: &LastState) -> Result<Fork, Obstacle> {
        if target.is_clone && self.authority().is_some_and(|own| original.authorities.contains(own)) {
            return Err(Obstacle::SameSecret);
        }
        Ok(Fork {
            role: if target.is_clone { Role::Clone } else { Role::Successor },
            original: target.end.cluster_id.clone(),
            original_end: target.end.revision,
            first_revision: target.first_revision,
            at: target.at.clone(),
            locations: std::iter::once(&target.location).chain(&original.scheduled_to).cloned().collect(),
            ended_tokens: Vec::new(),
        })
    }

    /// The certificate of the CA in this node's secret.
    pub(super) fn authority(&self) -> Option<&Vec<u8>> {
        self.options.secret.as_ref()?.keys().authorities.first()
    }

    /// Returns how long the challenge must stay open. The error says why that would not be enough yet.
    pub(super) async fn other_evidence(
        &self,
        target: &Target,
        listed: Instant,
        members: &[InitialMember],
        seen: &mut Observation,
    ) -> Result<Duration, Obstacle> {
        if target.end.revision > std::mem::replace(&mut seen.revision, target.end.revision) {
            seen.note_life();
        }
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
            let reason =
                Obstacle::OriginalAnswers { cluster: id, name: old.name.clone(), peer: old.peer.clone() };
            seen.note_life();
            return Err(reason);
        }
        let (needed, cause) = match (seen.has_lived, has_all_voters) {
            (true, _) => (LONG_WAIT, "it has answered or written a moment ago"),
            (false, false) => (LONG_WAIT, "some of its voters are not in --peers"),
            (false, true) => (SHORT_WAIT, "its members may have moved"),
        };
        if listed < seen.silent_since + needed {
            return Err(Obstacle::OriginalMayRun { cluster: id, cause, secs: needed.as_secs() });
        }
        Ok(needed)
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
