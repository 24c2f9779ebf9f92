//! Tells the former addresses of the voters that the cluster lives (design/identity.md).
//!
//! Empty peers look for the cluster at the addresses in their newest backup. After a move, they would find
//! nobody there, and restore a second cluster. So the servers call those addresses, until a person confirms
//! that the old machines are retired.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_machine::Reader;
use quorate_service::tables::Damage;
use quorate_storage::raft_types::{NodeId, NodeInfo};
use quorate_storage::state_machine::State;

use super::voter_history::{VoterHistory, Voters};
use crate::error::{Code, NodeError};
use crate::message::{Reply, Request};
use crate::node::shared::core::Core;
use crate::node::shared::lanes::{ASK, Lanes};
use crate::repeated::Repeated;
use crate::transport::lane::CallError;

/// The pause between two calls. With [`ATTEMPT`] and [`ASK`], it is well below the shortest wait before a
/// restore.
const PAUSE: Duration = Duration::from_secs(1);
/// Time limit for a call.
const ATTEMPT: Duration = Duration::from_secs(2);
/// A repeated failure is logged once in this period.
const LOG_PERIOD: Duration = Duration::from_secs(600);

/// What the replicated state says about the calls.
struct Facts {
    is_on: bool,
    has_backups: bool,
}

impl Facts {
    fn read(reader: &Reader<'_>) -> Result<Self, Damage> {
        Ok(Self {
            is_on: reader.settings()?.calls_former_peers(),
            has_backups: reader.backup_run()?.number > 0 || reader.last_backup()?.is_some(),
        })
    }
}

/// The part that calls the former addresses.
pub(crate) struct FormerPeers {
    pub(crate) core: Arc<Core>,
    pub(crate) lanes: Arc<Lanes>,
    pub(crate) state: State,
}

impl FormerPeers {
    pub(crate) async fn run(self) {
        let failures = Repeated::every(LOG_PERIOD);
        let mut stored = VoterHistory::load(&self.state, &self.core.identity.cluster_id).await;
        let mut history = stored.clone();
        let mut asked = BTreeSet::from([self.core.id]);
        let mut called = Voters::new();
        loop {
            let change = self.core.membership_change();
            let voters = self.voters();
            // Other parts report an unreadable state.
            let facts = self.state.read(Facts::read).ok().and_then(Result::ok);
            // A backup can list the voters at any moment, so they are stored before there is one, and before
            // this task waits for the network.
            match facts {
                Some(Facts { is_on: false, .. }) => history.sets.clear(),
                _ if voters.is_empty() => {}
                _ => history.record(voters.clone()),
            }
            if history != stored {
                match history.store(&self.state).await {
                    Ok(()) => stored.clone_from(&history),
                    Err(error) => {
                        if failures.note().is_some() {
                            tracing::warn!(%error, "cannot store the addresses of the voters, retrying");
                        }
                    }
                }
            }
            if let Some(Facts { is_on: true, has_backups: true }) = facts {
                self.inherit(&mut history, &mut asked).await;
                let abandoned = history.abandoned(&voters);
                if !abandoned.is_subset(&called) {
                    tracing::info!(
                        addresses = ?abandoned,
                        hint = "when those machines are retired: quorate cluster set call-former-peers off",
                        "calling former addresses of the voters, so that no restore starts there"
                    );
                }
                called = abandoned;
                self.call(&called).await;
            }
            // A voter can come and go within one pause, so a change of the members also wakes this task.
            tokio::select! {
                biased;
                () = self.core.pace(PAUSE) => {}
                () = change => {}
            }
        }
    }

    fn voters(&self) -> Voters {
        let voters = self.core.voters().into_iter().filter_map(|id| self.core.member(id));
        voters.map(|voter| voter.peer).collect()
    }

    /// Asks each member once, so that the history outlasts the servers that saw it.
    async fn inherit(&self, history: &mut VoterHistory, asked: &mut BTreeSet<NodeId>) {
        let ask = async |(id, info): (NodeId, NodeInfo)| {
            match self.lanes.to(id, &info).call(&Request::VoterHistory, ASK).await {
                Ok(Reply::VoterHistory(sets)) => Some((id, sets)),
                // An older build does not know the request.
                Err(CallError::Peer(NodeError { code: Code::BadRequest, .. })) => Some((id, Vec::new())),
                _ => None,
            }
        };
        let mut members = self.core.members();
        members.retain(|id, _| !asked.contains(id));
        for (id, sets) in join_all(members.into_iter().map(ask)).await.into_iter().flatten() {
            history.inherit(sets);
            asked.insert(id);
        }
    }

    async fn call(&self, addresses: &Voters) {
        let core = &self.core;
        // A learner that has survived its voters must not prevent their restore.
        if addresses.is_empty() || core.working_leader().is_none() && !core.voters().contains(&core.id) {
            return;
        }
        let request = Request::Alive { cluster: self.lanes.cluster(), peer: core.info.peer.clone() };
        let call = async |peer: &String| {
            // Usually nobody is there.
            let _ = self.lanes.dial_empty(peer.clone()).call(&request, ATTEMPT).await;
        };
        join_all(addresses.iter().map(call)).await;
    }
}
