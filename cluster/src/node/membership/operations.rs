//! The membership operations: promote, demote, remove, replace and transfer.
//!
//! Each operation is one change with a compare-and-set and a time limit. After a timeout the
//! outcome is unknown. If an earlier change was left half done, it is finished first. No operation
//! leaves fewer live voters than its quorum, as far as the primary can see (invariant 8).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::{Mutex, MutexGuard};
use quorate_policy::quorum::majority;
use quorate_storage::raft_types::{LogId, NodeId, NodeInfo, term_of};
use quorate_storage::state_machine::State;
use tokio::time::Instant;

use super::absences::Absences;
use super::changes::{CHANGE_TIMEOUT, Change, Changes, changed};
use super::joins::Joins;
use crate::error::{Attempt, Code, NodeError};
use crate::message::{MemberOp, MembersReply, MembersRequest, Reply, Request};
use crate::node::consensus::leadership::Leadership;
use crate::node::requests::admission::Admission;
use crate::node::requests::mode::settings;
use crate::node::shared::core::{CAUGHT_UP, Core, RETRY_PAUSE};
use crate::node::shared::lanes::Lanes;
use crate::node::shared::log_ids::{parse_log_id, show_log_id};
use crate::sometimes;
use crate::transport::lane::CallError;

/// Time limit for a learner to catch up before it is promoted.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit for a learner that does not answer at all, or a future voter that lags. It may be starting.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for finding a primary that accepts the change. It is longer than an election.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(3);

type Result<T> = std::result::Result<T, NodeError>;

/// What a future voter can do for its quorum.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fitness {
    Fit,
    /// It answers, but its disk or its link may not take the entries that it lacks, or new writes.
    Lagging,
    /// It is dead, or has lost entries that it acknowledged.
    Lost,
}

/// The part that carries out membership operations.
pub(crate) struct Membership {
    core: Arc<Core>,
    lanes: Arc<Lanes>,
    state: State,
    admission: Arc<Admission>,
    leadership: Arc<Leadership>,
    changes: Arc<Changes>,
    joins: Arc<Joins>,
    pub(crate) absences: Arc<Absences>,
    /// The future voters of each change, from their check to its end.
    planned: Mutex<Vec<Weak<BTreeSet<NodeId>>>>,
}

impl Membership {
    #[expect(clippy::too_many_arguments, reason = "each is a part of the node, with a type of its own")]
    pub(crate) fn new(
        core: Arc<Core>,
        lanes: Arc<Lanes>,
        state: State,
        admission: Arc<Admission>,
        leadership: Arc<Leadership>,
        changes: Arc<Changes>,
        joins: Arc<Joins>,
        absences: Absences,
    ) -> Self {
        Self {
            core,
            lanes,
            state,
            admission,
            leadership,
            changes,
            joins,
            absences: Arc::new(absences),
            planned: Mutex::default(),
        }
    }

    /// Carries out an operation. If this server is a follower, it forwards the request to the
    /// primary.
    pub(crate) async fn change(&self, request: MembersRequest, deadline: Instant) -> Result<MembersReply> {
        let mut searching = Instant::now();
        loop {
            let asked = Instant::now();
            if let Some(removed) = self.core.removed_error() {
                return Err(removed);
            }
            let result = match self.core.leader() {
                None => Err(self.core.no_primary()),
                Some(id) if id == self.core.id => self.change_here(&request).await,
                Some(id) => self.ask_primary(id, &request, deadline).await,
            };
            let patience = PRIMARY_TIMEOUT + self.core.contacts.time_to_connect();
            if asked.elapsed() > patience {
                // A primary worked on the request for a while and then lost leadership, so start
                // the search anew.
                searching = Instant::now();
            }
            match result {
                Err(e)
                    if e.attempt == Attempt::NotApplied
                        && matches!(e.code, Code::NotPrimary | Code::NoPrimary)
                        && Instant::now() + RETRY_PAUSE < deadline.min(searching + patience) =>
                {
                    self.core.leader_may_change(RETRY_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    async fn ask_primary(
        &self,
        id: NodeId,
        request: &MembersRequest,
        deadline: Instant,
    ) -> Result<MembersReply> {
        let Some(info) = self.core.member(id) else {
            return Err(self.core.no_primary());
        };
        let limit = deadline.saturating_duration_since(Instant::now());
        match self.lanes.to(id, &info).call(&Request::Members(request.clone()), limit).await {
            Ok(Reply::Members(reply)) => Ok(reply),
            Ok(_) => Err(NodeError::unknown(Code::Failed, "the primary sent a reply of the wrong type")),
            Err(CallError::Peer(e)) => Err(e),
            Err(e) if e.not_sent() => Err(NodeError::not_applied(Code::NoPrimary, e.to_string())),
            Err(e) => Err(NodeError::unknown(
                Code::Timeout,
                format!("{e}. The change may have been made: check with `quorate cluster members`"),
            )),
        }
    }

    /// Carries out an operation on the primary. If another change comes in between, the operation
    /// starts again with the new membership, unless the request names the expected membership.
    pub(crate) async fn change_here(&self, request: &MembersRequest) -> Result<MembersReply> {
        let expected = match &request.if_membership {
            None => None,
            Some(text) => Some(parse_log_id(text).ok_or_else(|| {
                let text = format!(
                    "if_membership is {text:?}, which is not a log id such as 3-17; `quorate cluster \
                     members` shows the current one"
                );
                NodeError::not_applied(Code::BadRequest, text)
            })?),
        };
        let begun = Instant::now();
        loop {
            let Some(seen) = *self.core.metrics.borrow_watched().membership_config.log_id() else {
                return Err(self.core.no_primary());
            };
            if expected.is_some_and(|expected| expected != seen) {
                return Err(changed(Some(seen)));
            }
            if let Some(revision) = request.if_settings {
                self.check_settings(revision)?;
            }
            match self.change_seen(request, seen).await {
                Ok(()) => return Ok(self.reply()),
                Err(e)
                    if e.code == Code::Changed
                        && e.attempt == Attempt::NotApplied
                        && expected.is_none()
                        && begun.elapsed() < CHANGE_TIMEOUT =>
                {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(e) => return Err(e),
            }
        }
    }

    fn check_settings(&self, revision: u64) -> Result<()> {
        let now = settings(&self.state)?.revision;
        if now == revision {
            return Ok(());
        }
        let text = format!(
            "the settings have changed since revision {revision}: their revision is now {now}. Check them \
             and retry"
        );
        Err(NodeError::not_applied(Code::Changed, text))
    }

    fn reply(&self) -> MembersReply {
        let metrics = self.core.metrics.borrow_watched();
        let config = &metrics.membership_config;
        let name =
            |id: NodeId| config.membership().get_node(&id).map_or_else(|| id.to_string(), |i| i.name.clone());
        MembersReply {
            membership: show_log_id(config.log_id().as_ref()),
            voters: config.membership().voter_ids().map(name).collect(),
            learners: config.membership().non_write_voter_ids().map(name).collect(),
            primary: metrics.current_leader.map(name),
        }
    }

    async fn change_seen(&self, request: &MembersRequest, seen: LogId) -> Result<()> {
        let name = &request.name;
        if request.op == MemberOp::Transfer {
            return self.leadership.transfer(name).await;
        }
        let seen = self.finish_half_done(seen).await?;
        match request.op {
            MemberOp::Promote => self.promote(request, seen).await,
            MemberOp::Demote => self.demote(request, seen).await,
            MemberOp::Remove | MemberOp::Retire => self.remove(request, seen).await,
            MemberOp::Replace => self.replace(request, seen).await,
            MemberOp::TakeBack => self.joins.take_back(name, seen).await.map(drop),
            MemberOp::Finish | MemberOp::Transfer => Ok(()),
        }
    }

    /// Finishes a change that a failed primary left between its two steps. Until then, both the old
    /// and the new voters have to agree. `seen` is the membership's log id that the caller saw.
    /// Returns the current one.
    async fn finish_half_done(&self, seen: LogId) -> Result<LogId> {
        let stored = self.core.metrics.borrow_watched().membership_config.clone();
        let (Some(joint), [_, .., target]) =
            (*stored.log_id(), stored.membership().get_joint_config().as_slice())
        else {
            return Ok(seen);
        };
        if seen != joint {
            return Err(changed(Some(joint)));
        }
        let membership = stored.membership();
        let leaving: BTreeSet<NodeId> = membership.voter_ids().filter(|id| !target.contains(id)).collect();
        self.check_quorum(target).await?;
        self.leadership.leave(&leaving).await?;
        // Servers that lose their vote stay as learners, which does no harm. But the old node id of
        // a wiped server is removed.
        let name = |id: &NodeId| membership.get_node(id).map(|info| &info.name);
        let replaced = leaving.into_iter().filter(|old| target.iter().any(|new| name(new) == name(old)));
        let finish = vec![Change::ReplaceAllVoters(target.clone()), Change::RemoveNodes(replaced.collect())];
        let term = self.core.metrics.borrow_watched().current_term;
        sometimes::JOINT_WITHOUT_ITS_PRIMARY.reach_if(term_of(&joint) < term);
        self.changes.submit(Change::Batch(finish), true, Some(joint)).await
    }

    /// Returns the members that a request refers to: all with the name, or only the given node id.
    fn meant(&self, request: &MembersRequest) -> BTreeSet<NodeId> {
        let mut named = self.core.named(&request.name);
        named.retain(|id| request.node.is_none_or(|node| node == *id));
        named
    }

    async fn promote(&self, request: &MembersRequest, mut seen: LogId) -> Result<()> {
        let name = &request.name;
        if self.core.named(name).is_empty() {
            seen = self.joins.take_back(name, seen).await?;
        }
        let named = self.meant(request);
        let mut voters = self.core.voters();
        // A wiped server has come back with a higher node id.
        let Some(&id) = named.iter().next_back() else {
            return Err(self.core.not_found(name));
        };
        if voters.contains(&id) {
            return Ok(());
        }
        self.caught_up(id, name).await?;
        voters.retain(|voter| !named.contains(voter));
        voters.insert(id);
        self.set_voters(voters, &BTreeSet::new(), false, seen).await.map(drop)
    }

    async fn demote(&self, request: &MembersRequest, seen: LogId) -> Result<()> {
        let name = &request.name;
        let named = self.meant(request);
        if named.is_empty() {
            return Err(self.core.not_found(name));
        }
        let mut voters = self.core.voters();
        let before = voters.len();
        voters.retain(|voter| !named.contains(voter));
        if voters.len() == before {
            return Ok(());
        }
        self.check_leaves(name, &voters)?;
        self.set_voters(voters, &named, true, seen).await.map(drop)
    }

    /// | request | the replica may return | the cluster still misses the server |
    /// |---|---|---|
    /// | `Remove` with only a name | no | no |
    /// | `Remove` with a node id, as the manager sends it | yes | yes |
    /// | `Retire` | yes | no |
    async fn remove(&self, request: &MembersRequest, mut seen: LogId) -> Result<()> {
        let name = &request.name;
        let is_final = request.op == MemberOp::Remove && request.node.is_none();
        let _paused = if is_final { Some(self.joins.pause_additions().await) } else { None };
        let mut named = self.meant(request);
        let retires = request.node.is_none() && named.len() <= 1;
        if named.len() > 1 {
            // A wiped server has joined again. Remove its old node id, which never comes back.
            named.pop_last();
        }
        let Some(&newest) = named.last() else {
            return self.remove_former_member(request, is_final).await;
        };
        let away = request.node.and_then(|id| self.away(id));
        let members_before = self.core.members();
        let mut voters = self.core.voters();
        let before = voters.len();
        voters.retain(|voter| !named.contains(voter));
        let voted = voters.len() < before;
        if voted {
            self.check_leaves(name, &voters)?;
            seen = self.set_voters(voters, &named, false, seen).await?;
        }
        let members = self.core.members();
        let learners: BTreeSet<NodeId> = named.into_iter().filter(|id| members.contains_key(id)).collect();
        if !learners.is_empty() {
            let removed = self.changes.submit(Change::RemoveNodes(learners), false, Some(seen)).await;
            removed.map_err(|e| if voted { e.after_a_part() } else { e })?;
        }
        let recorded = if is_final { self.joins.remove_for_good(name, Some(newest)).await } else { Ok(()) };
        self.dismiss_removed(members_before);
        recorded.map_err(NodeError::after_a_part)?;
        if retires {
            self.absences.retire(name).await.map_err(NodeError::after_a_part)?;
        }
        self.remember(away).await;
        Ok(())
    }

    /// Handles the removal of a server that has left the membership already, and is absent or still runs.
    async fn remove_former_member(&self, request: &MembersRequest, is_final: bool) -> Result<()> {
        let name = &request.name;
        let is_known = self.absences.contains(name).await? || self.joins.removed_names().contains(name);
        if !is_known || request.node.is_some() {
            return Err(self.core.not_found(name));
        }
        // First, because a repeated request would not find a server that is no longer absent.
        if is_final {
            self.joins.remove_for_good(name, None).await?;
        }
        self.absences.retire(name).await.map_err(NodeError::after_a_part)
    }

    /// Returns the member `id` if the primary has no contact with it, and for how long it has had none.
    fn away(&self, id: NodeId) -> Option<(NodeInfo, Duration)> {
        if self.core.alive(id) { None } else { Some((self.core.member(id)?, self.core.missed_for(id))) }
    }

    /// Keeps a server visible that was removed while it was away. The removal stands either way.
    async fn remember(&self, away: Option<(NodeInfo, Duration)>) {
        if let Some((info, silence)) = away
            && let Err(error) = self.absences.remember(&info, silence).await
        {
            tracing::warn!(name = %info.name, %error, "removed server not recorded as absent");
        }
    }

    /// Replaces a voter with a learner in one change. Promoting first would give an even number of
    /// voters, and removing first would leave one voter too few.
    async fn replace(&self, request: &MembersRequest, seen: LogId) -> Result<()> {
        let mut voters = self.core.voters();
        let members = self.core.members();
        let Some(old) = self.meant(request).into_iter().find(|id| voters.contains(id)) else {
            return Err(self.core.not_found(&request.name));
        };
        let Some((by, info)) = request.by.and_then(|by| Some((by, members.get(&by)?))) else {
            let text = "a replacement needs `by`, the node id of the learner that becomes a voter";
            return Err(NodeError::not_applied(Code::BadRequest, text));
        };
        if voters.contains(&by) {
            let text =
                format!("{} (node {by}) is already a voter; only a learner can replace a voter", info.name);
            return Err(NodeError::not_applied(Code::BadRequest, text));
        }
        // If the voter was unreachable but is back before the learner has caught up, there is no
        // reason for the replacement any more.
        let away = self.away(old);
        self.caught_up(by, &info.name).await?;
        if away.is_some() && self.core.alive(old) {
            let text = format!(
                "{} is reachable again, so it was not replaced. Check the cluster and decide again",
                request.name
            );
            return Err(NodeError::not_applied(Code::Changed, text));
        }
        voters.remove(&old);
        voters.insert(by);
        self.check_leaves(&request.name, &voters)?;
        // A witness keeps replicating as a learner.
        let stays = members.get(&old).is_some_and(|info| info.witness);
        self.set_voters(voters, &BTreeSet::from([old]), stays, seen).await?;
        self.dismiss_removed(members);
        self.remember(away).await;
        Ok(())
    }

    /// Makes `voters` the voters, if a majority of them is fit. With `retain`, the servers that are
    /// `leaving` stay as learners.
    async fn set_voters(
        &self,
        voters: BTreeSet<NodeId>,
        leaving: &BTreeSet<NodeId>,
        retain: bool,
        seen: LogId,
    ) -> Result<LogId> {
        let planned = Arc::new(voters.clone());
        self.plans().push(Arc::downgrade(&planned));
        self.check_quorum(&voters).await?;
        self.leadership.leave(leaving).await?;
        self.changes.submit(Change::ReplaceAllVoters(voters), retain, Some(seen)).await
    }

    pub(crate) fn planned_voters(&self) -> Vec<BTreeSet<NodeId>> {
        self.plans().iter().filter_map(Weak::upgrade).map(Arc::unwrap_or_clone).collect()
    }

    /// The plans of the changes that have not ended.
    fn plans(&self) -> MutexGuard<'_, Vec<Weak<BTreeSet<NodeId>>>> {
        let mut plans = self.planned.lock();
        plans.retain(|plan| plan.strong_count() > 0);
        plans
    }

    /// After a change: closes the lanes to removed servers and notifies them. `before` has the
    /// members before the change.
    fn dismiss_removed(&self, before: BTreeMap<NodeId, NodeInfo>) {
        let members = self.core.members();
        self.lanes.retain(|id| members.contains_key(id));
        self.notify_removed(before.into_iter().filter(|(id, _)| !members.contains_key(id)));
    }

    /// Notifies removed servers in the background, so that they need not find out by missing the
    /// primary. A server that does not get the message finds out later.
    fn notify_removed(&self, removed: impl Iterator<Item = (NodeId, NodeInfo)>) {
        for (id, info) in removed {
            let lane = self.lanes.dial_anew(id, info.peer);
            let again = self.core.recent();
            tokio::spawn(async move {
                // A heartbeat that was under way makes the server believe again that it is a member.
                for pause in [Duration::ZERO, again] {
                    tokio::time::sleep(pause).await;
                    if let Err(error) = lane.call(&Request::Removed, ANSWER_TIMEOUT).await {
                        tracing::debug!(node_id = id, %error, "could not notify a removed server");
                    }
                }
            });
        }
    }

    /// Checks that `voters` can serve after `name` has lost its vote.
    fn check_leaves(&self, name: &str, voters: &BTreeSet<NodeId>) -> Result<()> {
        if voters.is_empty() {
            let text = format!("{name} is the only voter; promote another server first");
            return Err(NodeError::not_applied(Code::Refused, text));
        }
        let members = self.core.members();
        if voters.iter().all(|id| members.get(id).is_some_and(|info| info.witness)) {
            let text = format!(
                "without {name}, only witnesses would vote, and they serve no clients; promote a data server \
                 first"
            );
            return Err(NodeError::not_applied(Code::Refused, text));
        }
        Ok(())
    }

    /// Asks a member whether it could help to commit an entry after the index `last`.
    async fn fitness(&self, id: NodeId, info: &NodeInfo, last: u64) -> Fitness {
        // A snapshot that was under way may have filled the gap, but the member gets no more entries.
        if self.core.acknowledged.is_reverted(id) {
            return Fitness::Lost;
        }
        if id == self.core.id {
            return Fitness::Fit;
        }
        let term = self.core.metrics.borrow_watched().current_term;
        let acknowledged = self.core.acknowledged.upto(id, term);
        match self.lanes.status(id, info).await.ok().filter(|status| status.last_log >= acknowledged) {
            None => Fitness::Lost,
            Some(status) if acknowledged < last && (!status.ready || status.disk_low) => Fitness::Lagging,
            // A quorum that needs a low disk rejects writes. If they are rejected already, a change may help.
            Some(status) if status.disk_low && !self.admission.disk.is_short() => Fitness::Lagging,
            Some(_) => Fitness::Fit,
        }
    }

    /// Checks that a majority of the future voters is fit (invariant 8). It asks each of them,
    /// because the heartbeats only show the past, and a new primary has not heard from any member
    /// yet.
    async fn check_quorum(&self, voters: &BTreeSet<NodeId>) -> Result<()> {
        let members = self.core.members();
        let last = self.core.metrics.borrow_watched().last_log_index.unwrap_or(0);
        let quorum = majority(voters.len());
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        loop {
            let asked = members.iter().filter(|(id, _)| voters.contains(id));
            let answers = join_all(asked.map(|(id, info)| self.fitness(*id, info, last))).await;
            let fit = answers.iter().filter(|answer| **answer == Fitness::Fit).count();
            if fit >= quorum {
                return Ok(());
            }
            let live = answers.iter().filter(|answer| **answer != Fitness::Lost).count();
            if live < quorum || Instant::now() >= deadline {
                let text = format!(
                    "the cluster would stop: only {fit} of the {} future voters answer, keep up and have \
                     disk space, and {quorum} are needed. Bring servers back first",
                    voters.len()
                );
                return Err(NodeError::not_applied(Code::Refused, text));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Waits until a learner has caught up.
    async fn caught_up(&self, id: NodeId, name: &str) -> Result<()> {
        let answer_by = Instant::now() + ANSWER_TIMEOUT;
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        loop {
            let (matched, last) = {
                let metrics = self.core.metrics.borrow_watched();
                let matched = metrics.replication.as_ref().and_then(|r| r.get(&id).cloned().flatten());
                (matched.map(|matched| matched.index), metrics.last_log_index.unwrap_or(0))
            };
            if !self.core.is_leader() {
                return Err(self.core.not_primary());
            }
            // Since it caught up, the learner may have died or lost entries, so ask it now.
            let has = match self.core.member(id) {
                Some(info) => self.lanes.status(id, &info).await.ok().map(|status| status.last_log),
                None => return Err(self.core.not_found(name)),
            };
            let alive = has.is_some();
            let lag = matched.map(|matched| last.saturating_sub(has.map_or(matched, |has| has.min(matched))));
            match lag {
                Some(lag) if lag <= CAUGHT_UP && has >= matched => return Ok(()),
                lag if Instant::now() >= if alive { deadline } else { answer_by } => {
                    let lag = lag.map_or("all entries".to_owned(), |lag| format!("{lag} entries"));
                    let text = if alive {
                        format!("{name} has not caught up (it lacks {lag}). Try again later")
                    } else {
                        format!(
                            "{name} does not answer (it lacks {lag}). Check that it is running, then \
                                 retry"
                        )
                    };
                    return Err(NodeError::not_applied(Code::Refused, text).retry_after(1000));
                }
                _ => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }
}
