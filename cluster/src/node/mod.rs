//! A node: the Raft member that runs in each server.
//!
//! A [`Node`] consists of parts, which are grouped by subject. A folder uses only folders that are
//! above it in this table, and its `mod.rs` lists its parts.
//!
//! | folder | subject |
//! |---|---|
//! | `shared` | the Raft handle, connections to peers, the node's tasks |
//! | `peers` | the addresses, identity and reachability of the other servers |
//! | `requests` | commands and reads of clients |
//! | `events` | what has happened to the cluster |
//! | `consensus` | replication, snapshots, fencing, leadership transfer |
//! | `health` | what this server does about its own and the others' health |
//! | `security` | certificates and the certificate authority (CA) |
//! | `directory` | opening, creating and watching the data directory |
//! | `membership` | joins and membership changes |
//! | `maintenance` | flushes, ticks, checkpoints |
//! | `reports` | status, surveys, pages of the log |
//!
//! `start` opens the directory as `options` describes, `parts` connects the parts, and `tasks` spawns their
//! tasks. `serve` passes each request of a peer to its part. This file passes each call of the server to its part.

mod bootstrap;
mod consensus;
mod directory;
mod events;
mod health;
mod maintenance;
mod membership;
mod options;
mod parts;
mod peers;
mod reports;
mod requests;
mod security;
mod serve;
mod shared;
mod start;
mod tasks;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_machine::delta::{Command, Delta, DeltaResult, Outcome, SYSTEM_SERVICE};
use quorate_machine::{Checkpoint, SystemCommand};
use quorate_policy::health::{Cause, HealthDecision};
use quorate_service::tables::PrimaryClocks;
use quorate_service::{Millis, codec};
use quorate_standby::Standby;
use quorate_storage::fence::Fence;
use quorate_storage::raft_types::{NodeId, NodeInfo};
use quorate_storage::state_machine::State;
use quorate_tls::{ClusterSecret, Keyring, Role, Subject};
use tokio::sync::watch;
use tokio::time::Instant;

pub use self::bootstrap::{Backups, Bootstrap, Consent, Found, Holding, LastState, Target, majority_time};
pub use self::directory::copy_mark::CopyMark;
pub use self::directory::join::{JoinError, parse_cluster_id};
pub use self::directory::open::StartError;
use self::events::primary::Handover;
pub use self::options::{LOG_KEEP, NodeOptions};
use self::parts::Parts;
pub use self::peers::moves::Relocation;
pub use self::reports::log_view::{LogPage, LoggedDelta};
pub use self::reports::peers::PeerReport;
pub use self::reports::status::{ClusterStatus, MemberStatus};
pub use self::reports::survey::Ping;
pub use self::requests::capacity::{ENTRY_FRACTION, MemoryUse};
pub use self::requests::copies::{CopyWait, TooFewCopies};
pub use self::requests::cursors::CursorTable;
use self::requests::mode::settings;
pub use self::requests::probes::ProbeReader;
use self::requests::proposer;
pub use self::requests::proposer::turn::{Submitted, Turn};
pub use self::requests::reader::{ReadLevel, ReadPoint};
pub use self::requests::scripts::ScriptRunner;
pub use self::shared::core::CAUGHT_UP;
pub use self::shared::missing_members::MissingMember;
use crate::clock::Clock;
use crate::contacts::SHORT_PATIENCE;
use crate::error::{Code, NodeError};
use crate::failure::{Failure, FailureKind};
use crate::message::{MembersReply, MembersRequest, Stamp};
pub use crate::timing::Timing;

/// Time limit for the check, after a failure, whether the node's files are missing.
const PRESENCE_LIMIT: Duration = Duration::from_secs(2);
/// Time limit for writing the last events at a shutdown.
const SAVE_LIMIT: Duration = Duration::from_millis(500);

type Result<T> = std::result::Result<T, NodeError>;

/// A running node. Clones refer to the same node.
#[derive(Clone)]
pub struct Node {
    parts: Arc<Parts>,
}

impl Node {
    /// Waits until the node has failed and must stop. Returns the cause.
    pub async fn failed(&self) -> Failure {
        let failure = self.parts.lifecycle.failed().await;
        self.parts.events.journal.record_stop(&format!("it has failed: {failure}"));
        if let Some(only_copy) = self.parts.consensus.fencing.only_copy().await {
            return only_copy;
        }
        if failure.kind != FailureKind::Other {
            return failure;
        }
        // A write often fails before the check for missing files runs. Missing files are the better
        // explanation.
        match tokio::time::timeout(PRESENCE_LIMIT, self.parts.maintenance.file_watch.lost()).await {
            Ok(Some(lost)) => Failure::new(lost.kind, format!("{}. First error: {failure}", lost.cause)),
            _ => failure,
        }
    }

    /// Makes the node fail, for example because of a damaged row. [`Node::failed`] returns the
    /// cause.
    pub fn fail(&self, cause: impl ToString) {
        self.parts.lifecycle.fail(cause);
    }

    /// Rejects new requests from now on, because the server is shutting down.
    pub fn drain(&self) {
        self.parts.lifecycle.drain();
        self.parts.events.journal.record_stop("it received a request to shut down");
    }

    /// Returns whether [`Node::drain`] was called.
    pub fn draining(&self) -> bool {
        self.parts.lifecycle.draining()
    }

    /// Transfers leadership to another server, if this one leads and another can take over within
    /// `limit`. Slow links and disks get up to twice that.
    pub async fn hand_over(&self, limit: Duration) {
        self.parts.consensus.leadership.hand_over(limit).await;
    }

    /// Transfers leadership, flushes the state and stops the node.
    pub async fn shutdown(&self) {
        self.drain();
        self.hand_over(Duration::from_secs(2)).await;
        if let Err(e) = self.parts.state.close().await {
            tracing::warn!(error = %e, "flush failed, the log will be replayed at the next start");
        }
        let _ = tokio::time::timeout(SAVE_LIMIT, self.parts.events.file.save()).await;
        self.parts.lifecycle.stop();
        if let Err(e) = self.parts.core.raft.shutdown().await {
            tracing::warn!(error = %e, "Raft node did not stop cleanly");
        }
    }

    /// Stops immediately and without a flush, like a crash. For tests.
    pub async fn abandon(&self) {
        self.parts.lifecycle.stop();
        let _ = self.parts.core.raft.shutdown().await;
    }

    /// Applies one command. The node forwards it to the primary if this server is a follower.
    pub async fn propose(&self, command: Command, deadline: impl Into<Instant>) -> Result<Outcome> {
        let mut outcomes = self.propose_all(vec![command], deadline).await?;
        outcomes.pop().ok_or_else(proposer::no_outcome)
    }

    /// Applies `commands` (at most [`MAX_DELTAS_PER_ENTRY`]) in order and in one log entry. Returns
    /// an outcome for each.
    ///
    /// # Errors
    /// Those of [`Self::propose`], for all commands together.
    ///
    /// [`MAX_DELTAS_PER_ENTRY`]: quorate_machine::delta::MAX_DELTAS_PER_ENTRY
    pub fn propose_all(
        &self,
        commands: impl Into<Arc<Vec<Command>>>,
        deadline: impl Into<Instant>,
    ) -> impl Future<Output = Result<Vec<Outcome>>> {
        self.parts.requests.proposer.propose_all(commands.into(), deadline.into())
    }

    /// Checks that this server is not shedding load. So a batch can be refused before it is parsed.
    ///
    /// # Errors
    /// `Overloaded`.
    pub fn check_wait(&self) -> Result<()> {
        self.parts.requests.proposer.check_wait()
    }

    /// Reports that a port had no room for a request. If waiting commands may have taken that room, this server
    /// begins to shed load. Otherwise it would close connections only to accept them again.
    pub fn note_full_port(&self) {
        self.parts.requests.proposer.shed_if_slow();
    }

    /// Has the primary's [`ScriptRunner`] answer a request, with the errors of [`Self::propose`].
    pub fn run_script(&self, stamp: Stamp, body: Bytes, deadline: Instant) -> BoxFuture<'_, Result<Outcome>> {
        Box::pin(self.parts.requests.scripts.run(stamp, body, deadline))
    }

    /// All that is wrong with this server's health now.
    pub fn health_causes(&self) -> BTreeSet<Cause> {
        self.parts.decision.borrow().causes.clone()
    }

    /// What is wrong with this server and with each voter that answers it, by their names.
    pub fn health_causes_by_name(&self) -> BTreeMap<String, BTreeSet<Cause>> {
        let HealthDecision { causes, peer_causes, .. } = self.parts.decision.borrow().clone();
        let peers = peer_causes.into_iter().map(|(id, causes)| (self.parts.core.name_of(id), causes));
        peers.chain([(self.name().to_owned(), causes)]).collect()
    }

    /// From now on, `runner` runs the scripts while this server leads; `None` turns them off. Only the first
    /// runner counts.
    pub fn set_script_runner(&self, runner: Option<Weak<dyn ScriptRunner>>) {
        self.parts.requests.scripts.set_runner(runner);
    }

    /// Queues a command for this server's log, without waiting. It is never forwarded.
    ///
    /// # Errors
    /// When this server accepts no commands now. Nothing was applied.
    pub fn submit(&self, command: Command) -> Result<Submitted> {
        self.parts.requests.proposer.submit(command, None)
    }

    /// Waits for a turn at the proposer. Callers get their turns in order.
    pub fn turn(&self) -> impl Future<Output = Turn> + use<> {
        Arc::clone(&self.parts.requests.proposer).turn()
    }

    /// Returns the current uptime and downtime, as far as this server knows them as the primary.
    pub fn clocks(&self) -> PrimaryClocks {
        let core = &self.parts.core;
        let clock = &self.parts.requests.clock;
        let downtime = clock.downtime(core.term()).map_or(0, |downtime| downtime.clock.downtime);
        PrimaryClocks { uptime: clock.uptime.if_running(core.term()), downtime }
    }

    /// Prepares to wait until `voters` voters have a command on disk, or all of them with `None`.
    /// Call it before the command is proposed.
    ///
    /// # Errors
    /// When the number is below a majority or above all voters, the cluster version is below 3, or
    /// too many requests are waiting.
    pub fn expect_copies(&self, voters: Option<usize>) -> Result<CopyWait> {
        self.parts.requests.copies.expect(voters)
    }

    /// Changes a setting of the cluster.
    ///
    /// # Errors
    /// `BadRequest` if the setting or the value is invalid; otherwise those of [`Self::propose`].
    pub async fn set(&self, name: &str, value: &str, deadline: impl Into<Instant>) -> Result<()> {
        let command = SystemCommand::Set { name: name.to_owned(), value: value.to_owned() };
        let revision = self.apply_system(&[command], deadline.into()).await?;
        // The revision of the settings shows whether the value is new, once it is applied here.
        let is_applied = self
            .await_entry_after(revision.saturating_sub(1), Instant::now() + self.patience(SHORT_PATIENCE))
            .await
            .is_ok();
        if !(is_applied && settings(&self.parts.state).is_ok_and(|now| now.revision < revision)) {
            self.parts.events.journal.record_setting(revision, name, value);
        }
        Ok(())
    }

    /// Applies a command of the built-in service `system`.
    ///
    /// # Errors
    /// `BadRequest` if the command is refused; otherwise those of [`Self::propose`].
    pub async fn run_system(&self, command: &SystemCommand, deadline: impl Into<Instant>) -> Result<()> {
        self.run_system_together(std::slice::from_ref(command), deadline).await
    }

    /// Like [`Self::run_system`], for several commands in one entry.
    ///
    /// # Errors
    /// As [`Self::run_system`]. The commands before a refused one stay applied.
    pub async fn run_system_together(
        &self,
        commands: &[SystemCommand],
        deadline: impl Into<Instant>,
    ) -> Result<()> {
        self.apply_system(commands, deadline.into()).await.map(drop)
    }

    /// Returns the revision of the last command.
    async fn apply_system(&self, commands: &[SystemCommand], deadline: Instant) -> Result<u64> {
        let commands =
            commands.iter().map(|command| Command::sessionless(SYSTEM_SERVICE, codec::encode(command)));
        let mut last = Err(proposer::no_outcome());
        for Outcome { revision, result } in self.propose_all(Vec::from_iter(commands), deadline).await? {
            last = match result {
                DeltaResult::Reply(_) => Ok(revision),
                DeltaResult::Refused(refusal) => {
                    return Err(NodeError::not_applied(Code::BadRequest, refusal.detail));
                }
                other => {
                    return Err(NodeError::unknown(Code::Failed, format!("unexpected outcome: {other:?}")));
                }
            };
        }
        last
    }

    /// Returns the time since a primary has confirmed this server's state. `None` if none has since the start.
    pub fn state_age(&self) -> Option<Duration> {
        self.parts.requests.reader.state_age()
    }

    /// Waits until this server may answer a query at `level`.
    ///
    /// # Errors
    /// When that does not happen before `deadline`. A read never changes anything.
    pub fn read_point(
        &self,
        level: ReadLevel,
        deadline: impl Into<Instant>,
    ) -> impl Future<Output = Result<ReadPoint>> {
        self.parts.requests.reader.read_point(level, deadline.into())
    }

    /// Waits until this server has applied more than `revision`. A query calls this when it has found a
    /// deadline between the logged uptime and [`ReadPoint::clocks`], and then runs again.
    ///
    /// # Errors
    /// When that does not happen before `deadline`.
    pub async fn await_entry_after(&self, revision: u64, deadline: impl Into<Instant>) -> Result<()> {
        self.parts.requests.reader.await_entry_after(revision, deadline.into()).await
    }

    /// Replaces the authority of a secured cluster, in two steps: the second one is `finish`. Only the
    /// primary does this.
    ///
    /// # Errors
    /// When this is not the primary, or a member does not answer. The cluster keeps working, and the
    /// step can be repeated.
    pub async fn replace_authority(&self, finish: bool) -> Result<()> {
        self.parts.ca_rotation.replace(finish).await
    }

    /// The keys of this server; `None` if the cluster is not secured.
    pub fn keyring(&self) -> Option<&Keyring> {
        self.parts.keyring.as_ref()
    }

    /// The state, for queries and watches. Call [`Node::read_point`] before a query.
    pub fn state(&self) -> &State {
        &self.parts.state
    }

    /// The thread that runs Raft while the node's own is blocked.
    pub fn standby(&self) -> &Standby {
        &self.parts.core.standby
    }

    /// Returns whether one command, query or hook has blocked this server for several seconds.
    pub fn is_stuck(&self) -> bool {
        self.parts.lifecycle.is_stuck()
    }

    /// Follows the checkpoints that this server keeps, oldest first.
    pub fn checkpoints(&self) -> watch::Receiver<Vec<Checkpoint>> {
        self.parts.state.checkpoints()
    }

    /// Returns the applied deltas from revision `from` on, or from the oldest kept one if `from` is
    /// older. A page holds at most `limit` deltas, and fewer when they are long. To read on, pass
    /// `next` as `from`. Deltas that `shows` rejects are hidden.
    ///
    /// # Errors
    /// When the log cannot be read.
    pub async fn log_page(
        &self,
        from: u64,
        limit: usize,
        shows: impl Fn(&Delta<'_>) -> bool + Send + 'static,
    ) -> Result<LogPage> {
        if let Some(removed) = self.parts.core.removed_error() {
            return Err(removed);
        }
        self.parts.log_view.page(from, limit, shows).await
    }

    /// Changes the membership. The node forwards the request to the primary if this server is a
    /// follower.
    pub async fn change_members(
        &self,
        request: MembersRequest,
        deadline: impl Into<Instant>,
    ) -> Result<MembersReply> {
        self.parts.members.membership.change(request, deadline.into()).await
    }

    /// Checks that this server serves clients. In passive mode it waits for an election, for at
    /// most `limit`.
    ///
    /// # Errors
    /// When clients must use another server. The error has the primary's URL if it is known.
    /// Nothing was applied.
    pub async fn check_serves(&self, limit: Duration) -> Result<()> {
        self.parts.requests.mode.check_serves(limit).await
    }

    /// Like [`Self::check_serves`], without waiting.
    pub fn serves(&self) -> bool {
        self.parts.requests.mode.serves()
    }

    /// Returns whether [`Self::check_serves`] and [`Self::await_primary`] would succeed at once.
    pub fn admits(&self) -> bool {
        self.parts.requests.mode.admits()
    }

    /// Waits until there is a primary, for at most `limit`.
    ///
    /// # Errors
    /// When there is none by then. It fails immediately when this server has not caught up or is
    /// not a member, because another server may have a primary. Nothing was applied.
    pub async fn await_primary(&self, limit: Duration) -> Result<()> {
        self.parts.lifecycle.await_primary(limit).await
    }

    /// Returns whether this server is the primary and has a majority.
    pub fn is_primary(&self) -> bool {
        self.parts.core.working_leader() == Some(self.node_id())
    }

    /// The term in which this server leads, even if it has lost its majority.
    pub fn leading_term(&self) -> Option<u64> {
        self.parts.core.leading_term()
    }

    /// Handles the notice that the process of `dead`, the primary of `term`, has ended. Returns whether
    /// this server stands for election. If that process still runs, its lease reads can be stale.
    ///
    /// # Errors
    /// If this server has failed.
    pub async fn succeed(&self, dead: NodeId, term: u64) -> Result<bool> {
        let Some(transfer) = self.parts.consensus.succession.claim(dead, term).await else {
            return Ok(false);
        };
        self.parts.events.elections.note_transfer(Handover::Death(dead), &transfer);
        Ok(self.parts.consensus.follower.take_over(transfer.into()).await?.is_ok())
    }

    /// Waits until this server leads in a term after `term`, and returns that term. The simulator
    /// checks with it that no term has two primaries.
    pub async fn elected_after(&self, term: u64) -> u64 {
        self.parts.core.elected_after(term).await
    }

    /// Returns the name of the primary, if known.
    pub fn primary_name(&self) -> Option<String> {
        let core = &self.parts.core;
        core.working_leader().and_then(|id| core.member(id)).map(|info| info.name)
    }

    /// Returns the HTTP URL of the primary, if known.
    pub fn primary_url(&self) -> Option<String> {
        self.parts.core.leader_url()
    }

    /// Returns the heartbeat interval and the election timeouts.
    pub fn timing(&self) -> Timing {
        self.parts.core.timing
    }

    /// Returns the election timeout in force: the silence of the primary after which this server starts an election.
    pub fn election_timeout(&self) -> Duration {
        self.parts.consensus.campaign.timeout()
    }

    /// Reads this server's wall clock.
    pub fn wall(&self) -> Millis {
        self.parts.requests.clock.wall()
    }

    /// Checks a token that the state still has, and that `expires` at this logged time.
    ///
    /// # Errors
    /// If a wall clock has passed that time, and no majority of clocks contradicts it.
    pub fn check_token_expiry(&self, expires: Millis) -> Result<()> {
        self.parts.peers.reports.check_token_expiry(expires)
    }

    /// On the primary: the time of day, without the errors that a single wall clock can have.
    pub fn cluster_time(&self) -> Option<Millis> {
        let (logged, slew) = self.parts.requests.clock.logged.current(self.leading_term()?)?;
        Some(logged.saturating_sub(slew.lead(logged)))
    }

    /// On the primary: how far the logged time is ahead of a majority's wall clocks, if it is.
    pub fn logged_time_lead(&self) -> Option<Millis> {
        let (logged, slew) = self.parts.requests.clock.logged.current(self.leading_term()?)?;
        Some(slew.lead(logged)).filter(|lead| *lead > 0)
    }

    /// Returns the wall clock itself, for code that must not keep the node alive.
    pub fn clock(&self) -> Arc<dyn Clock> {
        Arc::clone(&self.parts.requests.clock.clock)
    }

    /// Returns the server's name.
    pub fn name(&self) -> &str {
        &self.parts.core.info.name
    }

    /// Returns this server's node id.
    pub fn node_id(&self) -> NodeId {
        self.parts.core.id
    }

    /// Returns the cluster id, 32 hexadecimal digits.
    pub fn cluster_id(&self) -> &str {
        &self.parts.core.identity.cluster_id
    }

    /// Returns whether this server is a witness.
    pub fn is_witness(&self) -> bool {
        self.parts.core.info.witness
    }

    /// Returns whether this server is a voter.
    pub fn is_voter(&self) -> bool {
        self.parts.core.voters().contains(&self.node_id())
    }

    /// Returns whether the cluster has confirmed that this server was removed.
    pub fn is_removed(&self) -> bool {
        self.parts.core.is_removed()
    }

    /// Returns why this server has fenced itself; `None` if it has not.
    pub fn fence(&self) -> Option<Fence> {
        self.parts.consensus.fencing.marked()
    }

    /// Returns whether the cluster is in passive mode, in which only the primary serves clients.
    pub fn is_passive(&self) -> bool {
        self.parts.requests.mode.is_passive()
    }

    /// Returns whether a verified certificate is that of a member, as far as this server knows, or of an
    /// administrator with the cluster's secret. Before it knows any members, all nodes count as members.
    pub fn trusts(&self, holder: &Subject) -> bool {
        match holder.node_id {
            ClusterSecret::NODE_ID => holder.role == Role::Administrator,
            // Another cluster with the same secret has the same node ids.
            id => holder.cluster == self.cluster_id() && self.parts.core.may_be_member(id),
        }
    }

    /// Returns the members in this server's latest membership, by node id.
    pub fn members(&self) -> BTreeMap<NodeId, NodeInfo> {
        self.parts.core.members()
    }

    /// Returns each set of voters whose majority a commit may need: those of the latest membership,
    /// then those of the committed one. A joint membership has two.
    pub fn voter_sets(&self) -> Vec<BTreeSet<NodeId>> {
        self.parts.core.voter_sets()
    }

    /// Returns the future voters of each change that this server has begun as the primary. One that
    /// fails after it has answered the primary's check no longer prevents the change.
    pub fn planned_voters(&self) -> Vec<BTreeSet<NodeId>> {
        self.parts.members.membership.planned_voters()
    }

    /// Returns the names of all members.
    pub fn member_names(&self) -> Vec<String> {
        self.parts.core.members().into_values().map(|info| info.name).collect()
    }

    /// Returns the members that this server cannot find while it hears no primary. The list is
    /// empty while a primary is known.
    pub fn seeking(&self) -> Vec<MissingMember> {
        let core = &self.parts.core;
        match core.working_leader() {
            Some(_) => Vec::new(),
            None => core.last_search.round().missing.clone(),
        }
    }
}
