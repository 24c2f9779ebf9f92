//! The status of this server and of the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_machine::Settings;
use quorate_storage::raft_types::{NodeId, NodeInfo};
use quorate_storage::state_machine::{State, Summary};

use crate::error::{Code, NodeError};
use crate::message::{NodeStatus, OptionalPorts, Reply, Request};
use crate::node::Node;
use crate::node::requests::mode::settings;
use crate::node::shared::log_ids::show_log_id;
use crate::transport::lane::{AskError, CallError};

/// The status of the cluster as one server sees it.
#[derive(Debug, Clone)]
pub struct ClusterStatus {
    /// The cluster id, 32 hexadecimal digits.
    pub cluster_id: String,
    /// The current Raft term.
    pub term: u64,
    /// The name of the primary, if there is one.
    pub primary: Option<String>,
    /// Whether the cluster is fully repaired: there is a primary, no membership change is in
    /// progress, and all members are ready. Witnesses that do not vote are ignored. Servers that
    /// were removed do not count.
    pub repaired: bool,
    /// If only silent voters keep `repaired` false, and no server can replace them: their names.
    pub awaited: Vec<String>,
    /// The log id of the membership, `term-index`.
    pub membership: String,
    /// Whether a change of the voters is half done.
    pub joint: bool,
    /// The voters: two sets while a change is half done.
    pub voter_sets: Vec<BTreeSet<NodeId>>,
    /// The members.
    pub members: Vec<MemberStatus>,
    /// The settings of the cluster.
    pub settings: Settings,
}

/// The status of one member.
#[derive(Debug, Clone)]
pub struct MemberStatus {
    /// Its node id.
    pub node_id: NodeId,
    /// Its name and addresses.
    pub info: NodeInfo,
    /// Whether it is a voter.
    pub voter: bool,
    /// The status that it reported; `None` if it does not answer.
    pub status: Option<NodeStatus>,
    /// Whether the primary knows that it lost acknowledged entries. It is fenced, or will be soon.
    pub fenced: bool,
    /// The reason why it is not ready, if known.
    pub reason: Option<String>,
}

impl MemberStatus {
    /// Returns whether it answers, and [is ready](Node::ready).
    pub fn ready(&self) -> bool {
        !self.fenced && self.status.as_ref().is_some_and(|status| status.ready)
    }
}

/// Returns false if the leader itself reports that it is not the primary. One that has lost its
/// majority still sends heartbeats to the remaining members.
fn serves(members: &[MemberStatus], leader: NodeId) -> bool {
    let reported =
        members.iter().find(|member| member.node_id == leader).and_then(|leader| leader.status.as_ref());
    reported.is_none_or(|status| status.leader == Some(leader))
}

/// Returns [`ClusterStatus::awaited`] for a membership that is not changing. `led_for` is the age of
/// the leader's term.
fn awaited(members: &[MemberStatus], settings: &Settings, leader: NodeId, led_for: Duration) -> Vec<String> {
    let primary = members.iter().find(|member| member.node_id == leader).and_then(|it| it.status.as_ref());
    let Some(primary) = primary else { return Vec::new() };
    let is_gone = |member: &MemberStatus| {
        let silence = primary.silent_ms.get(&member.node_id).copied().flatten();
        member.status.is_none()
            && !member.fenced
            && silence.map_or(led_for, Duration::from_millis) >= settings.stabilization()
    };
    let stays =
        |member: &MemberStatus| member.voter && !member.info.witness && (member.ready() || is_gone(member));
    if members.len() > settings.target_size() || !members.iter().all(stays) {
        return Vec::new();
    }
    members.iter().filter(|member| !member.ready()).map(|member| member.info.name.clone()).collect()
}

impl ClusterStatus {
    /// Returns the node id of the primary, according to the first member that knows one.
    pub fn leader(&self) -> Option<NodeId> {
        let leader = self.members.iter().find_map(|member| member.status.as_ref()?.leader);
        leader.filter(|leader| serves(&self.members, *leader))
    }
}

impl Node {
    /// Returns whether this server is in sync, and passes its [own check](Self::add_readiness_check).
    pub fn ready(&self) -> bool {
        self.check_ready().is_ok()
    }

    /// Checks that this server is ready.
    ///
    /// # Errors
    /// When it is not ready. The error has the reason.
    pub fn check_ready(&self) -> Result<(), NodeError> {
        self.check_in_sync()?;
        self.parts.server.readiness_check.get().map_or(Ok(()), |check| check(&self.parts.state))
    }

    /// Adds a condition to readiness, also as the other members see it. Only the first call counts.
    pub fn add_readiness_check(
        &self,
        check: impl Fn(&State) -> Result<(), NodeError> + Send + Sync + 'static,
    ) {
        self.parts.server.readiness_check.get_or_init(|| Box::new(check));
    }

    /// Returns whether this server has caught up and has a primary. Unlike a ready one, it may refuse clients.
    pub fn is_in_sync(&self) -> bool {
        self.check_in_sync().is_ok()
    }

    fn check_in_sync(&self) -> Result<(), NodeError> {
        let core = &self.parts.core;
        let lifecycle = &self.parts.lifecycle;
        let admission = &self.parts.requests.admission;
        let mode = &self.parts.requests.mode;
        lifecycle.check_readable()?;
        if lifecycle.draining() {
            return Err(NodeError::not_applied(Code::ShuttingDown, "this server is shutting down"));
        }
        if let Some(time) = admission.hang() {
            let text = format!("this server's disk hangs: a sync of its log has not ended for {time:.0?}");
            return Err(NodeError::not_applied(Code::NotReady, text));
        }
        mode.check_data_servers()?;
        match core.working_leader() {
            Some(id) if id == core.id => admission.check_commits(),
            Some(_) if lifecycle.is_behind() => {
                let text = "this server is several seconds behind the primary. Use another server, and check \
                            this one's disk and network";
                Err(NodeError::not_applied(Code::NotReady, text))
            }
            Some(_) => Ok(()),
            None => Err(core.no_primary()),
        }
    }

    /// Returns whether this server lacks a vote that it is meant to get: its old replica still has it,
    /// or too few servers vote. Until then, no other server may stop.
    ///
    /// # Errors
    /// When the settings cannot be read.
    pub fn awaits_vote(&self) -> Result<bool, NodeError> {
        let core = &self.parts.core;
        let state = &self.parts.state;
        let voter_sets = core.voter_sets();
        if voter_sets.iter().all(|voters| voters.contains(&core.id)) {
            return Ok(false);
        }
        let members = core.members();
        let target = settings(state)?.target_size();
        let has_vacancy = |voters: &BTreeSet<NodeId>| {
            let others = voters.iter().filter(|id| **id != core.id).filter_map(|id| members.get(id));
            let others = others.filter(|info| info.name != core.info.name);
            let data = others.clone().filter(|info| !info.witness).count();
            if core.info.witness { data == 2 && others.count() == 2 && target >= 2 } else { data < target }
        };
        Ok(voter_sets.iter().any(has_vacancy))
    }

    /// Adds the server's optional ports to its status. Only the first call counts.
    pub fn publish_ports(&self, ports: OptionalPorts) {
        self.parts.server.ports.get_or_init(|| ports);
    }

    /// Returns the ports of [`Self::publish_ports`].
    pub fn ports(&self) -> OptionalPorts {
        self.parts.server.ports.get().copied().unwrap_or_default()
    }

    /// Returns the status of this server.
    ///
    /// # Errors
    /// When the state cannot be read.
    pub fn status(&self) -> Result<NodeStatus, NodeError> {
        let core = &self.parts.core;
        let lifecycle = &self.parts.lifecycle;
        let state = &self.parts.state;
        let clock = &self.parts.requests.clock;
        let admission = &self.parts.requests.admission;
        let joins = &self.parts.members.joins;
        let Summary { applied, revision, time, hash, dirty_bytes } =
            state.summary().map_err(|e| lifecycle.broken(&e))?;
        // Read these before taking the guard below: taking a second one while a writer waits would
        // deadlock.
        let ready = self.ready();
        let leader = core.working_leader();
        let (strays, heard_of) = if core.is_leader() {
            let heard = core.members().into_keys().filter(|id| core.alive(*id));
            (joins.removed_names(), heard.collect())
        } else {
            Default::default()
        };
        let silences = if core.is_leader() { core.members() } else { Default::default() };
        let silent_ms =
            silences.into_keys().map(|id| (id, core.silence_of(id).map(|it| it.as_millis() as u64)));
        let silent_ms = silent_ms.collect();
        let metrics = core.metrics.borrow_watched();
        Ok(NodeStatus {
            boot_id: Some(core.boot_id),
            node_id: core.id,
            info: core.info.clone(),
            term: metrics.current_term,
            // The leader was read before the term, so it may belong to an earlier term.
            leader: leader.filter(|leader| metrics.current_leader == Some(*leader)),
            ready,
            last_log: metrics.last_log_index.unwrap_or(0),
            committed: metrics.cluster_committed.as_ref().map_or(0, |id| id.index),
            applied: applied.map_or(0, |id| id.index),
            revision,
            state_hash: hash,
            time,
            flushed: state.last_flush().revision,
            dirty_bytes: dirty_bytes as u64,
            log_bytes: state.log().disk_bytes(),
            disk_free: admission.disk.free(),
            disk_low: admission.disk.is_low(),
            clock_ahead_ms: clock.ahead(),
            uptime_secs: core.started.elapsed().as_secs(),
            silent_ms,
            heard: heard_of,
            strays,
            checkpoints: state.checkpoints().borrow().clone(),
            differs_at: lifecycle.differs(),
            ports: self.ports(),
        })
    }

    /// Asks all members for their status.
    ///
    /// # Errors
    /// When the state cannot be read, or when this server was removed and no longer knows the
    /// members.
    pub async fn cluster_status(&self) -> Result<ClusterStatus, NodeError> {
        let core = &self.parts.core;
        let mode = &self.parts.requests.mode;
        let fencing = &self.parts.consensus.fencing;
        if let Some(removed) = core.removed_error() {
            return Err(removed);
        }
        // Read once, because it may change while the members answer.
        let config = core.metrics.borrow_watched().membership_config.clone();
        let voters: Vec<NodeId> = config.membership().voter_ids().collect();
        let members: Vec<_> = config.membership().nodes().map(|(id, info)| (*id, info.clone())).collect();
        let asked = join_all(members.iter().map(|(id, info)| self.ask_with_reason(*id, info)));
        let leader_before = core.working_leader();
        let (mut answers, reversions) = tokio::join!(asked, fencing.reversions());
        // An election may have ended during the wait for a silent member. The winner has answered before it.
        if let Some(leader) = core.working_leader()
            && leader_before != Some(leader)
            && let Some(at) = members.iter().position(|(id, _)| *id == leader)
        {
            answers[at] = self.ask_with_reason(leader, &members[at].1).await;
        }
        let member = |((node_id, info), (status, reason)): ((NodeId, NodeInfo), (_, _))| {
            let reversion = reversions.iter().find(|reversion| reversion.node_id == node_id);
            MemberStatus {
                node_id,
                info,
                voter: voters.contains(&node_id),
                status,
                fenced: reversion.is_some(),
                reason: reversion.map(|reversion| fencing.describe_reversion(reversion)).or(reason),
            }
        };
        let members: Vec<MemberStatus> = members.into_iter().zip(answers).map(member).collect();
        let settings = mode.settings()?;
        let leader = core.working_leader().filter(|leader| serves(&members, *leader));
        let metrics = core.metrics.borrow_watched();
        let joint = config.membership().get_joint_config().len() > 1;
        let committed = [&metrics.committed_membership_config, &metrics.membership_config]
            .iter()
            .all(|now| now.log_id() == config.log_id());
        let primary = leader.and_then(|id| config.membership().get_node(&id));
        let all_ready =
            members.iter().filter(|member| member.voter || !member.info.witness).all(MemberStatus::ready);
        let awaited = match leader {
            Some(leader) if committed && !joint => {
                Some(awaited(&members, &settings, leader, core.led_for(metrics.current_term)))
            }
            _ => None,
        };
        Ok(ClusterStatus {
            cluster_id: core.identity.cluster_id.clone(),
            term: metrics.current_term,
            primary: primary.map(|info| info.name.clone()),
            repaired: primary.is_some() && committed && !joint && all_ready,
            awaited: awaited.unwrap_or_default(),
            membership: show_log_id(config.log_id().as_ref()),
            joint,
            voter_sets: config.membership().get_joint_config().clone(),
            members,
            settings,
        })
    }

    /// Returns a member's status and, if it is not ready, the reason.
    async fn ask_with_reason(&self, id: NodeId, info: &NodeInfo) -> (Option<NodeStatus>, Option<String>) {
        let core = &self.parts.core;
        let lanes = &self.parts.lanes;
        let reports = &self.parts.peers.reports;
        if id == core.id {
            return match self.status() {
                Ok(status) if status.ready => (Some(status), None),
                Ok(status) => (Some(status), self.check_ready().err().map(|e| e.detail)),
                Err(error) => (None, Some(error.detail)),
            };
        }
        let status = match lanes.status_within(id, info, reports.patience_for(id)).await {
            Ok(status) => status,
            Err(AskError::Call(CallError::Peer(error))) => {
                return (None, Some(format!("at {}: {error}", info.peer)));
            }
            Err(error) => return (None, Some(error.to_string())),
        };
        if status.ready {
            return (Some(status), None);
        }
        let reason = match lanes.ask(id, info, &Request::WhyNotReady).await {
            Ok(Reply::WhyNotReady(reason)) => reason,
            // The member has just stopped.
            _ => None,
        };
        (Some(status), reason)
    }
}
