//! What all parts of the node share: the identity of this server, its Raft node, the membership,
//! and when peers were last heard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Instant as _, RaftMetrics};
use parking_lot::Mutex;
use quorate_policy::quorum::Quorum;
use quorate_standby::{self as standby, Standby};
use quorate_storage::identity::Identity;
use quorate_storage::raft_types::{NodeId, NodeInfo, TypeConfig};
use quorate_storage::state_machine::StateMachine;
use quorate_text::shell;
use tokio::sync::watch;
use tokio::time::Instant;

use super::missing_members::LastSearch;
use crate::acknowledged::Acknowledged;
use crate::confirmations::Confirmations;
use crate::contacts::Contacts;
use crate::error::{Code, NodeError};
use crate::message::{BootId, Removal};
use crate::raft_network::PeerNetwork;
use crate::stages::{self, Stage};
use crate::timing::Timing;

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// A learner that lacks at most this many log entries counts as caught up.
pub const CAUGHT_UP: u64 = 256;
/// How often tasks check conditions that nothing notifies them of. Each check wakes an idle
/// process.
pub(crate) const POLL: Duration = Duration::from_millis(200);
/// A request that waits for a change checks or tries again after this time.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The part that all other parts use.
pub(crate) struct Core {
    pub(crate) id: NodeId,
    pub(crate) identity: Identity,
    pub(crate) info: NodeInfo,
    pub(crate) timing: Timing,
    pub(crate) raft: Raft,
    pub(crate) standby: Standby,
    /// A receiver that is kept, because each request reads the metrics and creating a receiver is
    /// slower than reading.
    pub(crate) metrics: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    pub(crate) started: Instant,
    pub(crate) boot_id: BootId,
    /// Whether this replica has run at an address that its membership lacks.
    pub(crate) is_moving: AtomicBool,
    /// When this server last heard the primary.
    heard: Mutex<Option<Instant>>,
    /// Set when the cluster has confirmed that this server was removed from the membership.
    removed: watch::Sender<Option<Removal>>,
    pub(crate) last_search: LastSearch,
    /// Advice for the operator while the link to a voter and the disk are too slow for the settings.
    slow_link: Mutex<Option<String>>,
    /// The round trip to the nearest quorum, without the delays of busy servers.
    distance: Mutex<Duration>,
    pub(crate) acknowledged: Acknowledged,
    pub(crate) confirmations: Confirmations,
    pub(crate) contacts: Contacts,
    /// Whether this server leads but gets no answer from a majority. Its heartbeats then say so.
    pub(crate) quorum_lost: Arc<AtomicBool>,
    /// Whether it sends nothing for that reason, so that the others can elect.
    pub(crate) silent: Arc<AtomicBool>,
    /// See [`PeerNetwork::wanted_term`].
    pub(crate) wanted_term: Arc<Mutex<Option<u64>>>,
    snapshots: watch::Sender<()>,
    /// The last term in which a leader was observed, and since when. It may be this server.
    reign: Mutex<(u64, Instant)>,
}

impl Core {
    pub(crate) fn new(
        identity: Identity,
        info: NodeInfo,
        timing: Timing,
        raft: Raft,
        network: &PeerNetwork,
    ) -> Self {
        let started = Instant::now();
        Self {
            id: identity.node_id,
            identity,
            info,
            timing,
            metrics: raft.metrics(),
            raft,
            standby: network.standby.clone(),
            started,
            boot_id: BootId(rand::random()),
            is_moving: AtomicBool::default(),
            heard: Mutex::default(),
            removed: watch::Sender::new(None),
            last_search: LastSearch::default(),
            slow_link: Mutex::default(),
            distance: Mutex::default(),
            acknowledged: network.acknowledged.clone(),
            confirmations: network.confirmations.clone(),
            contacts: network.contacts.clone(),
            wanted_term: Arc::clone(&network.wanted_term),
            quorum_lost: Arc::clone(&network.quorum_lost),
            silent: Arc::clone(&network.silent),
            snapshots: network.snapshots.clone(),
            reign: Mutex::new((0, started)),
        }
    }

    /// The leader according to openraft. openraft keeps a primary that died or lost its majority as
    /// the leader until there is a new one.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.metrics.borrow_watched().current_leader
    }

    pub(crate) fn term(&self) -> u64 {
        self.metrics.borrow_watched().current_term
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.leader() == Some(self.id)
    }

    pub(crate) fn leading_term(&self) -> Option<u64> {
        let metrics = self.metrics.borrow_watched();
        (metrics.current_leader == Some(self.id)).then_some(metrics.vote.leader_id.term)
    }

    /// The primary, if there was recent contact with it. A primary without recent answers from a
    /// majority does not count.
    pub(crate) fn working_leader(&self) -> Option<NodeId> {
        let leader = self.leader()?;
        let in_contact = if leader == self.id {
            self.quorum_age() < self.recent()
        } else {
            self.heard.lock().is_some_and(|at| at.elapsed() < self.recent())
        };
        in_contact.then_some(leader)
    }

    /// Returns whether a primary other than `id` works: there was contact with it within the longest
    /// election timeout.
    pub(crate) fn hears_other_primary(&self, id: NodeId) -> bool {
        let silence = match self.leader().filter(|leader| *leader != id) {
            None => None,
            Some(leader) if leader == self.id => Some(self.quorum_age()),
            Some(_) => self.heard.lock().map(|at| at.elapsed()),
        };
        silence.is_some_and(|silence| silence < self.timing.election.1)
    }

    /// Returns whether `id` may be a member: it is in the membership, it is the primary, or this
    /// server has no membership yet.
    pub(crate) fn may_be_member(&self, id: NodeId) -> bool {
        let metrics = self.metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        membership.get_node(&id).is_some()
            || metrics.current_leader == Some(id)
            || membership.nodes().next().is_none()
    }

    /// Records that the primary was heard just now. With `false`, clears the record, so that no
    /// primary counts as heard.
    pub(crate) fn hear(&self, primary: bool) {
        *self.heard.lock() = primary.then(Instant::now);
    }

    /// A server that has been silent for this long counts as unreachable.
    pub(crate) fn recent(&self) -> Duration {
        self.timing.recent()
    }

    /// On the primary: the time since a majority last answered, or since this server became the
    /// leader if none has answered yet.
    pub(crate) fn quorum_age(&self) -> Duration {
        let (term, acked) = {
            let metrics = self.metrics.borrow_watched();
            // This runs for each request, and `voter_ids` would allocate a set.
            let voters = metrics.membership_config.membership().get_joint_config();
            if voters.iter().flatten().all(|id| *id == self.id) {
                return Duration::ZERO;
            }
            (metrics.current_term, self.contacts.quorum_accepted(self.id, metrics.current_term, voters))
        };
        acked.map_or_else(|| self.led_for(term), |at| at.elapsed())
    }

    /// Whether this server leads, but openraft refuses its writes because its lease has run out.
    pub(crate) fn lacks_write_lease(&self) -> bool {
        let metrics = self.metrics.borrow_watched();
        let has_run_out =
            metrics.last_quorum_acked.as_ref().is_some_and(|at| at.elapsed() >= self.timing.promise());
        let has_peers = metrics.membership_config.membership().voter_ids().any(|id| id != self.id);
        metrics.current_leader == Some(self.id) && has_peers && has_run_out
    }

    /// A primary fails if a quorum does not answer or commit for this long. A new one needs up to five round trips
    /// for its first commit: three to connect, one to find where the logs differ, and one for the entry.
    pub(crate) fn silence_limit(&self) -> Duration {
        self.recent().max(5 * self.distance())
    }

    /// Returns for how long the leader of `term` has been observed. The first call counts as the
    /// beginning.
    pub(crate) fn led_for(&self, term: u64) -> Duration {
        let mut reign = self.reign.lock();
        if reign.0 != term {
            *reign = (term, Instant::now());
        }
        reign.1.elapsed()
    }

    /// Returns the membership's entry for `id`.
    pub(crate) fn member(&self, id: NodeId) -> Option<NodeInfo> {
        let metrics = self.metrics.borrow_watched();
        metrics.membership_config.membership().get_node(&id).cloned()
    }

    /// Returns all members, voters and learners.
    pub(crate) fn members(&self) -> BTreeMap<NodeId, NodeInfo> {
        let metrics = self.metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        membership.nodes().map(|(id, info)| (*id, info.clone())).collect()
    }

    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        self.metrics.borrow_watched().membership_config.membership().voter_ids().collect()
    }

    pub(crate) fn voter_sets(&self) -> Vec<BTreeSet<NodeId>> {
        let metrics = self.metrics.borrow_watched();
        let memberships = [&metrics.membership_config, &metrics.committed_membership_config];
        memberships.iter().flat_map(|stored| stored.membership().get_joint_config()).cloned().collect()
    }

    /// The voters whose majorities a commit may need.
    pub(crate) fn quorum(&self) -> Quorum {
        let quorum = Quorum::joint(self.voter_sets());
        let metrics = self.metrics.borrow_watched();
        let members = metrics.membership_config.membership().nodes();
        quorum.with_witnesses(members.filter(|(_, info)| info.witness).map(|(id, _)| *id))
    }

    /// Returns the members called `name`. After a wipe there may be two, the old and the new one.
    pub(crate) fn named(&self, name: &str) -> BTreeSet<NodeId> {
        self.members().into_iter().filter(|(_, info)| info.name == name).map(|(id, _)| id).collect()
    }

    /// Returns a member's name for use in texts.
    pub(crate) fn name_of(&self, id: NodeId) -> String {
        self.member(id).map_or_else(|| format!("node {id}"), |info| info.name)
    }

    /// Returns whether `id` has answered this primary recently.
    pub(crate) fn alive(&self, id: NodeId) -> bool {
        if self.acknowledged.is_reverted(id) {
            return false;
        }
        id == self.id || self.silence_of(id).is_some_and(|silence| silence < self.recent())
    }

    /// On the primary: the time since `id` has last accepted it, if it has in this term.
    pub(crate) fn silence_of(&self, id: NodeId) -> Option<Duration> {
        let term = self.leading_term()?;
        if id == self.id {
            return Some(self.quorum_age());
        }
        self.contacts.accepted(id, term).map(|at| at.elapsed())
    }

    /// On the primary: for how long `id` has not been [alive](Self::alive).
    pub(crate) fn missed_for(&self, id: NodeId) -> Duration {
        self.contacts.missed_for(id, self.term(), self.recent())
    }

    /// On the primary: the last log index that each member is known to have.
    pub(crate) fn matched(&self) -> BTreeMap<NodeId, u64> {
        let metrics = self.metrics.borrow_watched();
        let replication = metrics.replication.iter().flatten();
        replication.filter_map(|(id, matched)| Some((*id, matched.as_ref()?.index))).collect()
    }

    /// On the primary: whether a member answers, and lacks at most [`CAUGHT_UP`] entries.
    pub(crate) fn is_caught_up(&self, id: NodeId) -> bool {
        let last = self.last_index();
        self.alive(id) && self.matched().get(&id).is_some_and(|at| last.saturating_sub(*at) <= CAUGHT_UP)
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.metrics.borrow_watched().last_log_index.unwrap_or(0)
    }

    /// The last log index that this server knows to be committed.
    pub(crate) fn committed(&self) -> u64 {
        self.metrics.borrow_watched().cluster_committed.as_ref().map_or(0, |id| id.index)
    }

    /// Whether a member is receiving a snapshot from this server. It will need the entries after that.
    pub(crate) fn is_sending_snapshot(&self) -> bool {
        self.snapshots.receiver_count() > 0
    }

    /// Waits until the leader changes, for at most `limit`. On a follower, each message of the leader ends the
    /// wait too, and each linearizable read causes one.
    pub(crate) async fn leader_may_change(&self, limit: Duration) {
        let mut metrics = self.raft.server_metrics();
        let before = metrics.borrow_watched().clone();
        let changes = async {
            // A new receiver reports the current value as a change, so compare the values.
            while *metrics.borrow_watched() == before {
                if metrics.changed().await.is_err() {
                    // The Raft core has ended. All callers have a time limit.
                    return std::future::pending().await;
                }
            }
        };
        let _ = stages::during(Stage::Primary, standby::timeout(limit, changes)).await;
    }

    /// Returns as soon as a node other than `id` is known to be the leader.
    pub(crate) async fn succeeded(&self, id: NodeId) {
        let mut metrics = self.raft.server_metrics();
        loop {
            let leader = metrics.borrow_watched().current_leader;
            if leader.is_some_and(|leader| leader != id) {
                return;
            }
            if metrics.changed().await.is_err() {
                // The Raft core has ended. All callers have a time limit.
                return std::future::pending().await;
            }
        }
    }

    /// Waits until this server leads in a term after `term`, and returns that term.
    pub(crate) async fn elected_after(&self, term: u64) -> u64 {
        let mut metrics = self.raft.server_metrics();
        loop {
            let (vote, leader) = {
                let now = metrics.borrow_watched();
                (now.vote, now.current_leader)
            };
            if leader == Some(self.id) && vote.leader_id.term > term {
                return vote.leader_id.term;
            }
            if metrics.changed().await.is_err() {
                // The Raft core has ended.
                return std::future::pending().await;
            }
        }
    }

    /// Sleeps until the next multiple of `period` since the start. So periodic tasks run together,
    /// and an idle process wakes up once for all of them.
    pub(crate) async fn pace(&self, period: Duration) {
        let now = Instant::now();
        let passed = (now - self.started).as_nanos() % period.as_nanos();
        standby::sleep_until(now + period - Duration::from_nanos(passed as u64)).await;
    }

    /// Records whether this server was removed from the cluster.
    pub(crate) fn note_removal(&self, removal: Option<Removal>) {
        let before = self.removed.send_replace(removal);
        match (before, self.removed_error()) {
            (None, Some(error)) => tracing::warn!(cause = %error, "server removed from the cluster"),
            (Some(_), None) => tracing::info!("server is a member of the cluster again"),
            _ => {}
        }
    }

    /// Returns whether the cluster has confirmed that this server was removed.
    pub(crate) fn is_removed(&self) -> bool {
        self.removed.borrow().is_some()
    }

    /// The error that a removed server returns to all requests.
    pub(crate) fn removed_error(&self) -> Option<NodeError> {
        let removed = self.removed.borrow();
        let Removal { membership, urls, is_final } = removed.as_ref()?;
        let name = &self.info.name;
        let mut text = format!(
            "this server, {name}, was removed from the cluster (as of membership {membership}) and serves no \
             requests. Use {}",
            urls.join(" or "),
        );
        if !is_final {
            text += &format!(
                ". To add it again with its data, run: quorate cluster promote {}. To add it as a new server, \
                 stop it, delete its data directory and start it with --join",
                shell::last(name),
            );
        }
        let error = NodeError::not_applied(Code::NotReady, text);
        Some(error.with_primary(urls.first().cloned()).retry_after(1000))
    }

    /// Records the advice for a link that is too slow, or that there is no such link.
    pub(crate) fn note_slow_link(&self, advice: Option<String>) {
        *self.slow_link.lock() = advice;
    }

    pub(crate) fn slow_link(&self) -> Option<String> {
        self.slow_link.lock().clone()
    }

    pub(crate) fn note_distance(&self, distance: Duration) {
        *self.distance.lock() = distance;
    }

    /// Returns the round trip to the nearest quorum, without the delays of busy servers.
    pub(crate) fn distance(&self) -> Duration {
        *self.distance.lock()
    }

    /// Describes what prevents an election and what the operator can do, if this server knows.
    pub(crate) fn why_no_primary(&self) -> Option<String> {
        self.describe_missing().or_else(|| self.slow_link())
    }

    /// Describes the members that this server cannot find, where it looked, and what the operator
    /// can do. Returns `None` if it has found enough members for an election.
    pub(crate) fn describe_missing(&self) -> Option<String> {
        let found = self.last_search.describe(&self.voters())?;
        let NodeInfo { name, peer, .. } = &self.info;
        Some(format!(
            "this server, {name} (node {}, peer address {peer}), cannot find {found} Start the servers that \
             are down. If servers have new addresses, restart this one with --join and their new peer \
             addresses. If most servers are lost for good, run `quorate recover plan`. If the cluster was \
             already recovered or restored, let this server join it with an empty directory. `quorate \
             cluster status` shows which servers answer",
            self.id,
        ))
    }

    /// The URL of the primary, if there is a working one. Clients that are sent to a dead primary
    /// lose time.
    pub(crate) fn leader_url(&self) -> Option<String> {
        self.working_leader().and_then(|id| self.member(id)).map(|info| info.url)
    }

    /// The error for requests that need a primary while none is known.
    pub(crate) fn no_primary(&self) -> NodeError {
        if let Some(removed) = self.removed_error() {
            return removed;
        }
        if let Some(cause) = self.why_no_primary() {
            let text = format!("no primary is known: {cause}");
            return NodeError::not_applied(Code::NoPrimary, text).retry_after(100);
        }
        let text = "no primary is known: an election is in progress, or a majority of the voters is \
                    unreachable. `quorate cluster status` shows which servers answer";
        NodeError::not_applied(Code::NoPrimary, text).retry_after(100)
    }

    pub(crate) fn not_primary(&self) -> NodeError {
        let text = "this server is no longer the primary";
        NodeError::not_applied(Code::NotPrimary, text).with_primary(self.leader_url()).retry_after(20)
    }

    pub(crate) fn not_found(&self, name: &str) -> NodeError {
        let names: Vec<String> = self.members().into_values().map(|info| info.name).collect();
        let text = format!("no member is called {name:?}; there are: {}", names.join(", "));
        NodeError::not_applied(Code::NotFound, text)
    }
}
