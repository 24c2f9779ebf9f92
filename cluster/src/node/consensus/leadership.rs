//! Transfers leadership: on request, before some membership changes, before a shutdown, and when
//! the monitor of this server's health says so.
//!
//! A witness replicates and votes, so that two data servers can lose one of them. It leads only
//! when it alone has all committed entries. It then brings the other servers up to date and
//! transfers leadership to one of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::VoteRequest;
use quorate_policy::health::{HealthReport, SLOWNESS_MEMORY};
use quorate_standby::{self as standby, sleep, timeout};
use quorate_storage::raft_types::{NodeId, Vote, log_id};
use tokio::time::Instant;

use super::campaign::Campaign;
use super::fencing::Fencing;
use crate::error::{Code, NodeError};
use crate::message::NodeStatus;
use crate::node::peers::reports::Reports;
use crate::node::requests::admission::Admission;
use crate::node::shared::core::{Core, RETRY_PAUSE, Raft};
use crate::node::shared::lanes::Lanes;
use crate::node::shared::lifecycle::Lifecycle;
use crate::sometimes;

/// Time limit for a transfer of leadership. Slow links and disks add to this and to the next limit.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for finishing the entries in flight before a transfer.
const QUIET_TIMEOUT: Duration = Duration::from_secs(1);

type Result<T> = std::result::Result<T, NodeError>;

/// The part that transfers leadership.
pub(crate) struct Leadership {
    pub(crate) core: Arc<Core>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) lanes: Arc<Lanes>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) fencing: Arc<Fencing>,
    pub(crate) campaign: Arc<Campaign>,
    pub(crate) reports: Arc<Reports>,
}

/// Why a server cannot become the primary. The text follows its name.
#[derive(Debug, thiserror::Error)]
enum Unfit {
    #[error("is no longer a member")]
    NoMember,
    #[error("does not answer")]
    Silent,
    #[error("is not ready")]
    NotReady,
    #[error("has a disk that hangs or is full")]
    BadDisk,
    #[error("is short of disk space, too")]
    DiskLow,
    #[error("has a state that differs from the majority's at checkpoint {checkpoint}")]
    Differs { checkpoint: u64 },
    #[error("has a log that ends at entry {last}, although it acknowledged entry {acknowledged}")]
    LostEntries { last: u64, acknowledged: u64 },
}

impl Leadership {
    /// Transfers leadership to `name`, or to the best voter if the name is empty, and waits until
    /// it has arrived. A witness cannot be named: it leads only when it alone has all committed
    /// entries.
    pub(crate) async fn transfer(&self, name: &str) -> Result<()> {
        let core = &self.core;
        let named = core.named(name);
        if !name.is_empty() && named.is_empty() {
            return Err(core.not_found(name));
        }
        if named.contains(&core.id) {
            return Ok(());
        }
        if !named.is_empty() && named.iter().all(|id| self.is_witness(*id)) {
            let text = format!(
                "{name} is a witness, which serves no clients, so leadership was not transferred. Name a \
                 data server, or omit the name to choose the best one"
            );
            return Err(NodeError::not_applied(Code::Refused, text));
        }
        let target = self.target(name, &named).await?;
        self.transfer_to(target).await
    }

    /// Ends this server's leadership. If `target` does not take over, for example because it lacks entries,
    /// an election decides.
    pub(crate) async fn transfer_to(&self, target: NodeId) -> Result<()> {
        let core = &self.core;
        assert_ne!(target, core.id, "the primary transfers leadership to itself");
        let election_time = self.campaign.election_time();
        self.let_change_finish(QUIET_TIMEOUT + election_time).await;
        // Without a majority, the entries in flight never finish, so the wait for them is limited.
        let _quiet = timeout(QUIET_TIMEOUT + election_time, self.admission.close()).await;
        let term = core.metrics.borrow_watched().current_term;
        if let Err(e) = core.raft.trigger().transfer_leader(target).await {
            return Err(self.lifecycle.broken(&e));
        }
        sometimes::TRANSFER.reach();
        // This runs in the background, because it must finish even if the caller stops waiting.
        // Otherwise the primary would stay in the transfer and do nothing more.
        let limit = TRANSFER_TIMEOUT + election_time;
        core.standby.enter(|| standby::spawn(end_transfer(core.raft.clone(), core.id, target, term, limit)));
        let deadline = Instant::now() + limit;
        while core.leader() != Some(target) {
            if let Some(other) = core.leader().filter(|id| *id != core.id && *id != target) {
                let text = format!("{} has won the election instead, and leads now", core.name_of(other));
                return Err(NodeError::unknown(Code::Timeout, text));
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                let text = "leadership was not taken over within the time limit, so an election decides now. \
                            `quorate cluster status` shows which server leads";
                return Err(NodeError::unknown(Code::Timeout, text));
            }
            core.leader_may_change(left.min(RETRY_PAUSE)).await;
        }
        Ok(())
    }

    /// Waits a limited time for a membership change in progress, because a transfer would interrupt
    /// it. A witness finds its target as soon as the first step of a promotion has begun.
    async fn let_change_finish(&self, limit: Duration) {
        let wait = self.core.raft.wait(Some(limit));
        let finished = wait.metrics(
            |now| {
                now.membership_config.membership().get_joint_config().len() == 1
                    && now.membership_config.log_id() == now.committed_membership_config.log_id()
            },
            "the end of a membership change",
        );
        // If the change is stuck, the next primary may be able to finish it.
        let _ = finished.await;
    }

    fn is_witness(&self, id: NodeId) -> bool {
        self.core.member(id).is_some_and(|info| info.witness)
    }

    /// Chooses the server that will lead: the best of `named`, or of all voters if `named` is
    /// empty. Among all voters, one whose disk does not work is the last resort, and only for a primary
    /// that is stuck or whose own disk works. Otherwise two of them could pass leadership to each other
    /// for ever. A voter that is not ready comes second: it may have the entries, but not have applied them.
    async fn target(&self, name: &str, named: &BTreeSet<NodeId>) -> Result<NodeId> {
        // A new primary has not heard from any member yet.
        let patience = Instant::now() + self.core.timing.election.0 + self.campaign.election_time();
        let mut unfit = BTreeMap::new();
        let mut last_resort = None;
        let mut second_choice = None;
        loop {
            if let Some(target) = self.best_target(named, &unfit) {
                let why = match self.examine(target).await {
                    Err(why) => why,
                    Ok(_) if named.is_empty() && self.has_bad_disk(target).await => {
                        last_resort.get_or_insert(target);
                        Unfit::BadDisk
                    }
                    Ok(status) if status.ready => return Ok(target),
                    Ok(_) => {
                        second_choice.get_or_insert(target);
                        Unfit::NotReady
                    }
                };
                unfit.insert(target, why);
                continue;
            }
            if let Some(target) = second_choice {
                return Ok(target);
            }
            if Instant::now() >= patience {
                // Two servers with bad disks must not pass the role back and forth.
                return match last_resort {
                    Some(target) if self.reports.own().is_sound() || self.lifecycle.is_stuck() => Ok(target),
                    _ => Err(self.no_target(name, named, &unfit)),
                };
            }
            sleep(RETRY_PAUSE).await;
            // Their status may have been outdated, so ask them again.
            unfit.clear();
            last_resort = None;
        }
    }

    async fn has_bad_disk(&self, id: NodeId) -> bool {
        let is_bad = |report: HealthReport| !report.is_sound() || report.reads.was_long(SLOWNESS_MEMORY);
        self.reports.fetch(id).await.is_some_and(|fetched| is_bad(fetched.report))
    }

    /// Asks a server for its status, and fails with the reason if it could not serve as the primary.
    async fn examine(&self, id: NodeId) -> std::result::Result<NodeStatus, Unfit> {
        // openraft's metrics may lag by some entries, so use what the server has acknowledged.
        let term = self.core.metrics.borrow_watched().current_term;
        let acknowledged = self.core.acknowledged.upto(id, term);
        let info = self.core.member(id).ok_or(Unfit::NoMember)?;
        let Ok(status) = self.lanes.status_within(id, &info, self.reports.patience_for(id)).await else {
            return Err(Unfit::Silent);
        };
        if status.disk_low && self.admission.disk.is_low() && !self.lifecycle.is_stuck() {
            return Err(Unfit::DiskLow);
        }
        if let Some(checkpoint) = status.differs_at {
            return Err(Unfit::Differs { checkpoint });
        }
        if status.last_log < acknowledged {
            return Err(Unfit::LostEntries { last: status.last_log, acknowledged });
        }
        Ok(status)
    }

    /// Returns the live voter with the smallest lag that is not `unfit`: one of `named`, or any
    /// data server if `named` is empty.
    fn best_target(&self, named: &BTreeSet<NodeId>, unfit: &BTreeMap<NodeId, Unfit>) -> Option<NodeId> {
        let matched = self.core.matched();
        let eligible = |id: &NodeId| {
            *id != self.core.id
                && !unfit.contains_key(id)
                && if named.is_empty() { !self.is_witness(*id) } else { named.contains(id) }
                && self.core.is_caught_up(*id)
        };
        self.core.voters().into_iter().filter(eligible).max_by_key(|id| matched.get(id).copied())
    }

    /// The error when no server can take over leadership. It names the reasons.
    fn no_target(&self, name: &str, named: &BTreeSet<NodeId>, unfit: &BTreeMap<NodeId, Unfit>) -> NodeError {
        let text = if name.is_empty() {
            let others: String =
                unfit.iter().map(|(id, why)| format!(" {} {why}.", self.core.name_of(*id))).collect();
            format!("no other voter is alive and caught up.{others}")
        } else if let Some(loss) = named.iter().find_map(|id| self.fencing.reverted(*id)) {
            loss
        } else {
            let why = named.iter().find_map(|id| unfit.get(id));
            let why = why.map_or_else(String::new, |why| format!(": it {why}"));
            format!("{name} is not a voter that is alive and caught up{why}")
        };
        let text = format!("leadership was not transferred: {}", text.trim_end_matches('.'));
        NodeError::not_applied(Code::Refused, text)
    }

    /// Transfers leadership if this server leads, so that nobody has to wait for an election. It
    /// logs errors and returns none.
    pub(crate) async fn hand_over(&self, limit: Duration) {
        if !self.core.is_leader() || self.core.voters().len() < 2 {
            return;
        }
        let limit = limit + (2 * self.campaign.election_time()).min(limit);
        match timeout(limit, self.transfer("")).await {
            Some(Ok(())) => {
                let leader = self.core.leader();
                let to = leader.map_or_else(|| "unknown".to_owned(), |id| self.core.name_of(id));
                tracing::info!(to, "leadership transferred");
            }
            Some(Err(e)) => tracing::warn!(error = %e, "leadership transfer failed"),
            None => tracing::warn!(error = "timed out", "leadership transfer failed"),
        }
    }

    /// Transfers leadership if this server is among `leaving`, the servers that a change removes.
    /// It then returns an error, and the caller repeats the change on the new primary.
    pub(crate) async fn leave(&self, leaving: &BTreeSet<NodeId>) -> Result<()> {
        if !leaving.contains(&self.core.id) {
            return Ok(());
        }
        sometimes::PRIMARY_LEAVES.reach();
        self.transfer("").await?;
        Err(self.core.not_primary())
    }
}

/// Waits for the end of a transfer from `own` to `target`. If the target does not take over in
/// time, this server steps down, and an election decides. openraft's leader writes nothing and
/// sends no heartbeats once it has started a transfer, and never gives that up by itself.
async fn end_transfer(raft: Raft, own: NodeId, target: NodeId, term: u64, limit: Duration) {
    let over = raft
        .wait(Some(limit))
        .metrics(
            |metrics| metrics.current_term > term || metrics.current_leader != Some(own),
            "the transfer has ended",
        )
        .await;
    if over.is_ok() {
        return;
    }
    sometimes::TRANSFER_FAILS.reach();
    // To step down, vote for the target in the next term. Only the term matters here, so the
    // request claims that the target has all entries.
    let request = VoteRequest {
        vote: Vote::new(term + 1, target),
        last_log_id: Some(log_id(term, u64::MAX)),
        leadership_transfer_from: Some(Vote::new_committed(term, own)),
    };
    let stepped_down = raft.vote(request).await;
    tracing::warn!(to = target, reason = "leadership was not taken over in time", "stepping down");
    if let Err(error) = stepped_down {
        tracing::debug!(%error, "Raft core has ended during the transfer");
    }
}
