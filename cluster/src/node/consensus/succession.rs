//! Replaces a primary as soon as its local fault detector reports its death.
//!
//! Each voter that gets the notice compares its log with those of the others. The best one stands for
//! election as in a transfer of leadership, which lifts the dead primary's lease. In any other case,
//! the election timeouts decide.
//!
//! Invariant: a notice names the leader of one term, and leads at most to a candidacy for the next.
//! A restarted server never leads in its old term, so a late notice cannot lift a valid lease.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_storage::raft_types::{NodeId, Vote};

use crate::error::NodeError;
use crate::message::raft::Transfer;
use crate::message::{Candidacy, Reply, Request};
use crate::node::peers::reports::Reports;
use crate::node::shared::core::Core;
use crate::node::shared::lanes::Lanes;
use crate::node::shared::lifecycle::Lifecycle;
use crate::sometimes;

/// The part that chooses the successor of a dead primary.
pub(crate) struct Succession {
    pub(crate) core: Arc<Core>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) lanes: Arc<Lanes>,
    pub(crate) reports: Arc<Reports>,
}

impl Succession {
    /// Returns the transfer that the primary `dead` of `term` would have sent to this server, if any.
    pub(crate) async fn claim(&self, dead: NodeId, term: u64) -> Option<Transfer> {
        let core = &self.core;
        let from = Vote::new_committed(term, dead);
        if dead == core.id || core.metrics.borrow_watched().vote != from {
            sometimes::LATE_NOTICE.reach();
            return None;
        }
        let survivors = core.voters().into_iter().filter(|id| *id != dead);
        let asked = survivors.map(async |id| Some((id, self.candidacy_of(id).await?)));
        let candidacies: BTreeMap<NodeId, Candidacy> = join_all(asked).await.into_iter().flatten().collect();
        // A witness leads only if it alone has the last entries.
        let is_witness = |id: NodeId| core.member(id).is_some_and(|info| info.witness);
        let fit = candidacies.iter().filter(|(_, candidacy)| candidacy.is_fit);
        let (best, &Candidacy { last_log_id, .. }) =
            fit.max_by_key(|(id, candidacy)| (candidacy.last_log_id, !is_witness(**id), Reverse(**id)))?;
        // A candidate that cannot win would only delay the election.
        let would_vote = |id: &NodeId| candidacies.get(id).is_some_and(|it| it.last_log_id <= last_log_id);
        let stands = *best == core.id && core.quorum().is_met(would_vote);
        sometimes::SUCCESSION.reach_if(stands);
        stands.then_some(Transfer { from, to: core.id, last_log_id })
    }

    /// Returns `None` for a voter that is fenced or slow.
    async fn candidacy_of(&self, id: NodeId) -> Option<Candidacy> {
        if id == self.core.id {
            return self.candidacy().await.ok();
        }
        let lane = self.lanes.control(id, &self.core.member(id)?);
        let round_trip = self.core.contacts.round_trip(id).unwrap_or_default();
        match lane.call(&Request::Candidacy, (self.core.timing.heartbeat / 2).max(2 * round_trip)).await {
            Ok(Reply::Candidacy(candidacy)) => Some(candidacy),
            _ => None,
        }
    }

    /// Describes this server. It keeps the rules of [`quorate_storage::standby`].
    pub(crate) async fn candidacy(&self) -> Result<Candidacy, NodeError> {
        let Self { core, lifecycle, reports, .. } = self;
        lifecycle.check_fence()?;
        let last_log_id = core.raft.with_raft_state(|state| state.log_ids.last().copied()).await;
        let is_unfit = lifecycle.differs().is_some()
            || lifecycle.is_stuck()
            || lifecycle.is_behind()
            || lifecycle.draining();
        Ok(Candidacy {
            last_log_id: last_log_id.map_err(|error| lifecycle.fatal(error))?,
            is_fit: reports.own().disk_works() && !is_unfit,
        })
    }
}
