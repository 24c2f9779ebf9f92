//! Learns which voters are short of disk space, and moves leadership to one that has more.
//!
//! The primary asks, because it must log only remedies once its quorum needs a low disk. A follower
//! with a low disk asks, because it must then accept all entries, or no remedy could be committed.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use quorate_storage::raft_types::NodeId;

use super::leadership::{DISK_POLL, HAND_OVER_LIMIT, Leadership};
use crate::message::NodeStatus;
use crate::node::requests::admission::Admission;
use crate::node::requests::disk_space::FLOOR;
use crate::node::shared::core::Core;
use crate::node::shared::lanes::Lanes;

/// The part that watches the free disk space of the voters.
#[derive(Clone)]
pub(crate) struct LowDisk {
    pub(crate) core: Arc<Core>,
    pub(crate) lanes: Arc<Lanes>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) leadership: Arc<Leadership>,
}

/// What a voter says about its disk.
enum Report {
    Room,
    Low(Box<NodeStatus>),
    Silent,
}

impl LowDisk {
    /// Measures this server's disk. It waits for no peer.
    pub(crate) async fn watch_own(self) {
        loop {
            self.core.pace(DISK_POLL).await;
            self.admission.disk.look();
        }
    }

    pub(crate) async fn watch_voters(self) {
        let (core, disk) = (&self.core, &self.admission.disk);
        loop {
            core.pace(DISK_POLL).await;
            disk.note_stall(disk.is_near_reserve() && self.primary_is_stalled().await);
            if !core.is_leader() && !disk.is_low() {
                disk.note_quorum(false);
                continue;
            }
            let (mut with_room, mut low) =
                (BTreeSet::from_iter((!disk.is_low()).then_some(core.id)), Vec::new());
            let others = core.voters().into_iter().filter(|id| *id != core.id);
            for (id, report) in join_all(others.map(async |id| (id, self.ask(id).await))).await {
                match report {
                    Report::Room => with_room.extend([id]),
                    Report::Low(status) => low.push(*status),
                    Report::Silent => {}
                }
            }
            let has_room =
                |voters: &BTreeSet<NodeId>| 2 * voters.intersection(&with_room).count() > voters.len();
            disk.note_quorum((disk.is_low() || !low.is_empty()) && !core.voter_sets().iter().all(has_room));
            if core.is_leader() && disk.is_low() {
                self.leave(&with_room, &low).await;
            }
        }
    }

    async fn primary_is_stalled(&self) -> bool {
        if self.core.is_leader() {
            return self.admission.check_commits().is_err();
        }
        let Some(id) = self.core.leader() else { return false };
        let Some(info) = self.core.member(id) else { return false };
        self.lanes.status(id, &info).await.is_ok_and(|status| !status.ready)
    }

    async fn ask(&self, id: NodeId) -> Report {
        // A dead voter must not delay the primary's decision.
        let is_dead = self.core.is_leader() && !self.core.alive(id);
        let Some(info) = self.core.member(id).filter(|_| !is_dead) else { return Report::Silent };
        // This question is much cheaper than the status.
        if self.lanes.disk_works(id, &info).await == Some(true) {
            return Report::Room;
        }
        match self.lanes.status(id, &info).await {
            Ok(status) if status.disk_low => Report::Low(Box::new(status)),
            Ok(_) => Report::Room,
            Err(_) => Report::Silent,
        }
    }

    /// Transfers leadership to a data server that can accept more than this one.
    async fn leave(&self, with_room: &BTreeSet<NodeId>, low: &[NodeStatus]) {
        if with_room.iter().any(|id| self.core.member(*id).is_some_and(|info| !info.witness)) {
            return self.leadership.hand_over(HAND_OVER_LIMIT).await;
        }
        let able =
            low.iter().filter(|status| status.ready && !status.info.witness && status.disk_free >= 2 * FLOOR);
        if self.admission.disk.is_exhausted()
            && let Some(best) = able.max_by_key(|status| status.last_log)
        {
            self.leadership.give_way(best.node_id).await;
        }
    }
}
