//! Makes membership changes with openraft: one at a time. If majorities of the old and the new voters
//! could be disjoint, a change has two steps (joint consensus, Ongaro 2014, §4.3).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ChangeMembershipError, ClientWriteError, PreconditionFailed, RaftError};
use openraft::raft::Precondition;
use openraft::{ChangeMembers, RaftMetrics};
use quorate_storage::raft_types::{LogId, NodeId, NodeInfo, TypeConfig};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::error::{Code, NodeError};
use crate::node::events::journal::Journal;
use crate::node::events::members::Before;
use crate::node::requests::proposer::Proposer;
use crate::node::shared::core::Core;
use crate::node::shared::lifecycle::Lifecycle;
use crate::node::shared::log_ids::show_log_id;
use crate::sometimes;

/// Time limit for both steps of a change.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) type Change = ChangeMembers<NodeId, NodeInfo>;
type Result<T> = std::result::Result<T, NodeError>;

/// The part that makes membership changes.
pub(crate) struct Changes {
    core: Arc<Core>,
    lifecycle: Arc<Lifecycle>,
    proposer: Arc<Proposer>,
    journal: Arc<Journal>,
    /// Held by the current change, from its first step to its last.
    changing: Arc<Mutex<()>>,
}

impl Changes {
    pub(crate) fn new(
        core: Arc<Core>,
        lifecycle: Arc<Lifecycle>,
        proposer: Arc<Proposer>,
        journal: Arc<Journal>,
    ) -> Self {
        Self { core, lifecycle, proposer, journal, changing: Arc::default() }
    }

    /// Makes one change and returns the new log id of the membership. With `condition`, the change
    /// is made only if the membership's log id is still this one. With `retain`, voters that lose
    /// their vote stay as learners.
    pub(crate) async fn submit(
        &self,
        change: Change,
        retain: bool,
        condition: Option<LogId>,
    ) -> Result<LogId> {
        // Raft rejects changes on a newly elected primary until its first entry is committed.
        let term = self.core.metrics.borrow_watched().current_term;
        self.proposer.caught_up_with(term).await?;
        let Ok(alone) = Arc::clone(&self.changing).try_lock_owned() else {
            return Err(in_progress("it is not committed yet"));
        };
        let description = describe(&change, &self.core);
        tracing::debug!(change = description, "changing membership");
        let preconditions: Vec<Precondition<TypeConfig>> = condition
            .map(|id| Precondition::LastMembershipLogId { last_membership_log_id: Some(id) })
            .into_iter()
            .collect();
        // A change of learners or addresses leaves a half-done change of the voters as it is.
        let changes_voters = matches!(change, Change::ReplaceAllVoters(_) | Change::Batch(_));
        sometimes::CHANGE.reach();
        let raft = self.core.raft.clone();
        let before = Before::new(self.journal.clone());
        // This task waits for the first step and then sends the second. It is spawned so that the
        // change is finished even if the caller stops waiting.
        let making = tokio::spawn(async move {
            let _alone = alone;
            let result = raft.change_membership_if(change, retain, preconditions).await;
            match &result {
                Ok(done) => {
                    if let Some(after) = &done.membership {
                        before.record(done.log_id.index, after);
                    }
                    // openraft answers before it publishes its metrics. The caller reads the voters there,
                    // and would base its reply or its next change on the old ones.
                    let is_published = |now: &RaftMetrics<TypeConfig>| {
                        *now.committed_membership_config.log_id() >= Some(done.log_id)
                    };
                    // An error means that Raft has stopped. The change is committed all the same.
                    let _ = raft.wait(None).metrics(is_published, "the new membership").await;
                    tracing::info!(change = description, "membership changed");
                }
                Err(error) => tracing::warn!(change = description, %error, "membership change failed"),
            }
            result
        });
        match timeout(CHANGE_TIMEOUT, making).await {
            Ok(Ok(Ok(done))) => {
                let is_joint = done.membership.is_some_and(|new| new.get_joint_config().len() > 1);
                assert!(!(changes_voters && is_joint), "a change is reported as done after its first step");
                Ok(done.log_id)
            }
            Ok(Ok(Err(e))) => Err(self.change_error(e, condition)),
            Ok(Err(e)) => {
                let text = format!(
                    "the change was interrupted: {e}. It may have been made: check with `quorate cluster \
                     members`"
                );
                Err(NodeError::unknown(Code::Failed, text))
            }
            Err(_) => Err(change_timed_out()),
        }
    }

    fn change_error(
        &self,
        error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
        condition: Option<LogId>,
    ) -> NodeError {
        match error {
            RaftError::Fatal(e) => self.lifecycle.fatal(e),
            RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(e),
            )) => in_progress(e),
            RaftError::APIError(ClientWriteError::ChangeMembershipError(e)) => {
                NodeError::not_applied(Code::Refused, e.to_string()).retry_after(500)
            }
            // Only a mismatch with the caller's condition means that nothing was changed. The
            // second step has a condition of its own, and if that fails, the change is half done.
            RaftError::APIError(ClientWriteError::PreconditionFailed(
                PreconditionFailed::LastMembershipLogIdMismatch { expected, actual },
            )) if expected == condition => changed(actual),
            RaftError::APIError(e) => {
                let cause = match e {
                    ClientWriteError::ForwardToLeader(_) => {
                        "the primary lost its majority during the change".to_owned()
                    }
                    e => e.to_string(),
                };
                let text =
                    format!("{cause}. The change may have been made: check with `quorate cluster members`");
                NodeError::unknown(Code::NoPrimary, text)
            }
        }
    }
}

fn in_progress(cause: impl std::fmt::Display) -> NodeError {
    let text = format!("another membership change is in progress: {cause}");
    NodeError::not_applied(Code::Changed, text).retry_after(500)
}

/// Describes a change for the log.
fn describe(change: &Change, core: &Core) -> String {
    let named = |id: &NodeId| match core.member(*id) {
        Some(info) => format!("{} (node {id})", info.name),
        None => format!("node {id}"),
    };
    let known = |ids: &BTreeSet<NodeId>| ids.iter().map(named).collect::<Vec<_>>().join(", ");
    let given = |nodes: &BTreeMap<NodeId, NodeInfo>| {
        let names = nodes.iter().map(|(id, info)| format!("{} (node {id})", info.name));
        names.collect::<Vec<_>>().join(", ")
    };
    match change {
        Change::ReplaceAllVoters(voters) => format!("voters: {}", known(voters)),
        Change::AddNodes(nodes) => format!("new learner: {}", given(nodes)),
        Change::SetNodes(nodes) => format!("new address: {}", given(nodes)),
        Change::RemoveNodes(nodes) if nodes.is_empty() => String::new(),
        Change::RemoveNodes(nodes) => format!("removed: {}", known(nodes)),
        Change::Batch(changes) => {
            let changes = changes.iter().map(|change| describe(change, core));
            changes.filter(|change| !change.is_empty()).collect::<Vec<_>>().join("; ")
        }
        other => other.to_string(),
    }
}

/// The error for a failed compare-and-set. `now` is the current log id of the membership.
pub(crate) fn changed(now: Option<LogId>) -> NodeError {
    let now = show_log_id(now.as_ref());
    let text =
        format!("the membership has changed; its log id is now {now}. Check the members before you retry");
    NodeError::not_applied(Code::Changed, text)
}

fn change_timed_out() -> NodeError {
    let text = format!(
        "the change was not committed within {CHANGE_TIMEOUT:?}. It may still be committed: check with \
         `quorate cluster members`"
    );
    NodeError::unknown(Code::Timeout, text)
}
