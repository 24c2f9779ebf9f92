//! A node: the Raft member that runs in each server.
//!
//! A [`Node`] consists of parts. A part gets the parts that it uses when it is created, and only
//! parts that are above it in this table. So there are no cycles.
//!
//! | part | job | owns |
//! |---|---|---|
//! | `core` | identity, leader and members | the Raft handle, the times of last contact |
//! | `lanes` | requests to peers | the connections |
//! | `life` | runs the tasks; decides whether this server may serve | the stop, drain and failure flags |
//! | `clock` | the time that a primary logs | the wall clock |
//! | `admission` | decides whether a primary accepts writes | free disk space, the gate that a transfer closes |
//! | `proposer` | has commands applied through the primary | the queue of commands |
//! | `reader` | decides when the state may be read | the queue of ReadIndex rounds |
//! | `seeker` | finds members that have moved, while there is no primary | the addresses of `--join` |
//! | `senders` | decides which Raft requests are believed | what other servers say about unknown ones |
//! | `fencing` | servers that lost entries that they had acknowledged | the fence file in the directory |
//! | `follower` | checks votes, heartbeats, entries and snapshots before openraft gets them | – |
//! | `mode` | decides which servers serve clients | the mode |
//! | `leadership` | transfers leadership | – |
//! | `changes` | makes one membership change at a time | the lock for it |
//! | `arrivals` | servers that join, move or come back | the lists of removed and of rejected servers |
//! | `membership` | promote, demote, remove, replace | – |
//! | `checkpoints` | compares the state with the other servers and repairs it | the state that was sent here |
//! | `file_watch` | checks that the files of the data directory exist | – |
//! | `authority` | replaces the authority of a secured cluster | – |
//! | `log_view` | shows the log to people | – |
//!
//! `upkeep` (flushes, ticks), `announce`, `contacts`, `hung_disk`, `predecessor` and `round_trips`
//! only run tasks. `status` and `survey` read all parts. `serve` passes each request of a peer to
//! its part. This file creates and connects the parts.

mod admission;
mod announce;
mod arrivals;
mod authority;
mod changes;
mod checkpoints;
mod contacts;
mod core;
mod disk_space;
mod fencing;
mod file_watch;
mod follower;
mod hung_disk;
mod incoming;
mod join;
mod keys;
mod lanes;
mod leader_clock;
mod leadership;
mod life;
mod log_ids;
mod log_view;
mod member_search;
mod membership;
mod missing_members;
mod mode;
mod open;
mod options;
mod predecessor;
mod proposer;
mod queue;
mod reader;
mod reworded;
mod round_trips;
mod senders;
mod serve;
mod status;
mod survey;
mod upkeep;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_machine::delta::{Command, Delta, DeltaResult, Outcome, SYSTEM_SERVICE};
use quorate_machine::{Checkpoint, SystemCommand};
use quorate_service::codec;
use quorate_storage::fence::Fence;
use quorate_storage::identity::IdentityError;
use quorate_storage::node_disk::DiskError;
use quorate_storage::presence::Presence;
use quorate_storage::raft_types::NodeId;
use quorate_storage::state_machine::{State, StateMachine};
use quorate_tls::Keyring;
use tokio::sync::watch;
use tokio::time::Instant;

use self::admission::Admission;
use self::announce::Announcer;
use self::arrivals::Arrivals;
use self::authority::AuthorityChange;
use self::changes::Changes;
use self::checkpoints::Checkpoints;
pub use self::core::CAUGHT_UP;
use self::core::{Core, Raft};
use self::disk_space::DiskSpace;
use self::fencing::Fencing;
use self::file_watch::FileWatch;
use self::follower::Follower;
use self::hung_disk::HungDisk;
pub use self::join::{JoinError, parse_cluster_id};
pub use self::keys::{subject_of, write_authority};
use self::lanes::Lanes;
use self::leader_clock::LeaderClock;
use self::leadership::Leadership;
use self::life::Life;
use self::log_view::LogView;
pub use self::log_view::{LogPage, LoggedDelta};
use self::member_search::Seeker;
use self::membership::Membership;
pub use self::missing_members::Sought;
use self::mode::Mode;
pub use self::open::StartError;
pub use self::options::{LOG_KEEP, NodeOptions, Timing};
use self::predecessor::Predecessor;
use self::proposer::Proposer;
use self::reader::Reader;
pub use self::reader::{ReadLevel, ReadPoint};
use self::senders::Senders;
use self::serve::PeerHandler;
pub use self::status::{ClusterStatus, MemberStatus};
pub use self::survey::Ping;
use self::upkeep::Upkeep;
use crate::error::{Code, NodeError};
use crate::failure::{Failure, FailureKind};
use crate::message::{MembersReply, MembersRequest};
use crate::raft_network::PeerNetwork;
use crate::transport::Listen;
use crate::transport::server::{self, Local};
use crate::transport::tls::{Door, Handshakes, TlsDial};

/// Time limit for the check, after a failure, whether the node's files are missing.
const PRESENCE_LIMIT: Duration = Duration::from_secs(2);

type Result<T> = std::result::Result<T, NodeError>;

/// A running node. Clones refer to the same node.
#[derive(Clone)]
pub struct Node {
    parts: Arc<Parts>,
}

struct Parts {
    core: Arc<Core>,
    lanes: Arc<Lanes>,
    life: Arc<Life>,
    state: State,
    clock: Arc<LeaderClock>,
    admission: Arc<Admission>,
    proposer: Arc<Proposer>,
    reader: Arc<Reader>,
    seeker: Arc<Seeker>,
    senders: Arc<Senders>,
    fencing: Arc<Fencing>,
    follower: Follower,
    mode: Arc<Mode>,
    leadership: Arc<Leadership>,
    arrivals: Arc<Arrivals>,
    membership: Membership,
    checkpoints: Arc<Checkpoints>,
    file_watch: Arc<FileWatch>,
    log_view: LogView,
    authority: AuthorityChange,
    keyring: Option<Keyring>,
}

impl Node {
    /// Opens the data directory, or joins a cluster if the directory is empty, and starts the node.
    pub async fn start<L: Listen>(mut options: NodeOptions<L>) -> std::result::Result<Self, StartError> {
        let disk = open::open(&mut options).await?;
        if disk.identity.name != options.info.name {
            return Err(StartError::WrongName {
                dir: options.dir.display().to_string(),
                found: disk.identity.name,
                wanted: options.info.name,
            });
        }
        let cluster = parse_cluster_id(&disk.identity.cluster_id).ok_or_else(|| DiskError::Identity {
            path: options.dir.clone(),
            error: IdentityError::Damaged("its cluster id is invalid".to_owned()),
        })?;
        let id = disk.identity.node_id;
        let predecessor = Predecessor::find(&options);
        let blocking = options.medium.blocking;
        let keyring = keys::open(&options.dir, &options.info, &options.clock, blocking).await?;
        let mut dial = options.dial.clone();
        if let Some(keyring) = &keyring {
            keys::check(keyring, &disk.identity)?;
            dial = Arc::new(TlsDial::new(dial, keyring.clone(), options.handshakes.clone()));
            keys::publish_authority(keyring.clone(), blocking).await;
        }
        let network = PeerNetwork::new(dial, cluster, id);
        let config = options.raft_config(&disk.identity.cluster_id);
        let config = config.map_err(|e| StartError::Raft(e.to_string()))?;
        let state = disk.state;
        let presence = Presence::new(&options.dir, state.clone())
            .map_err(|error| DiskError::Io { path: options.dir.clone(), error })?;
        state.keep_free(options.disk_reserve);
        state.replay().await.map_err(StartError::Replay)?;
        let is_secured = state.read(|machine| machine.permissions() != 0).map_err(StartError::Replay)?;
        if is_secured && keyring.is_none() {
            return Err(StartError::NoSecrets(options.dir.display().to_string()));
        }
        let raft = Raft::new(id, config, network.clone(), disk.log, StateMachine::new(state.clone()))
            .await
            .map_err(|e| StartError::Raft(e.to_string()))?;
        // Wait until the Raft core runs. Until then its metrics have no members, and a removed
        // server would consider itself new and join.
        raft.with_raft_state(|_| ()).await.map_err(|e| StartError::Raft(e.to_string()))?;

        let core = Arc::new(Core::new(disk.identity, options.info, options.timing, raft, &network));
        let wall_clock = Arc::clone(&options.clock);
        let lanes = Arc::new(Lanes::new(network));
        let life = Arc::new(Life::new(core.clone()));
        if let Some(predecessor) = predecessor {
            life.run("stopping the old cluster", predecessor.stop_servers(core.clone(), cluster));
        }
        let clock = Arc::new(LeaderClock::new(core.clone(), lanes.clone(), options.clock));
        let space = DiskSpace::new(options.dir.clone(), options.disk_reserve);
        let admission = Arc::new(Admission::new(core.clone(), life.clone(), state.clone(), space));
        let (proposer, commands) = Proposer::new(
            core.clone(),
            life.clone(),
            state.clone(),
            lanes.clone(),
            clock.clone(),
            admission.clone(),
        );
        let (reader, reads) = Reader::new(core.clone(), life.clone(), state.clone(), lanes.clone());
        let seeker = Arc::new(Seeker::new(core.clone(), lanes.clone(), options.join));
        let senders = Arc::new(Senders::new(core.clone(), lanes.clone(), seeker.clone()));
        let fencing =
            Arc::new(Fencing::new(core.clone(), life.clone(), state.clone(), lanes.clone(), options.dir));
        let follower =
            Follower::new(core.clone(), life.clone(), state.clone(), admission.clone(), fencing.clone());
        // The mode must be known before the node serves clients.
        let mode = Mode::new(core.clone(), life.clone(), state.clone());
        let mode = Arc::new(mode.map_err(StartError::Settings)?);
        let leadership = Arc::new(Leadership::new(
            core.clone(),
            life.clone(),
            lanes.clone(),
            admission.clone(),
            fencing.clone(),
        ));
        let changes = Arc::new(Changes::new(core.clone(), life.clone(), proposer.clone()));
        let arrivals = Arc::new(Arrivals::new(
            core.clone(),
            lanes.clone(),
            state.clone(),
            proposer.clone(),
            changes.clone(),
            keyring.clone(),
        ));
        let membership = Membership::new(
            core.clone(),
            lanes.clone(),
            state.clone(),
            leadership.clone(),
            changes,
            arrivals.clone(),
        );
        let checkpoints = Arc::new(Checkpoints::new(
            core.clone(),
            life.clone(),
            state.clone(),
            lanes.clone(),
            proposer.clone(),
            leadership.clone(),
        ));
        let file_watch = Arc::new(FileWatch::new(core.clone(), life.clone(), state.clone(), presence));
        let log_view = LogView::new(state.clone());
        let authority = AuthorityChange::new(
            core.clone(),
            lanes.clone(),
            proposer.clone(),
            wall_clock,
            blocking,
            keyring.clone(),
        );
        let node = Self {
            parts: Arc::new(Parts {
                core,
                lanes,
                life,
                state,
                clock,
                admission,
                proposer,
                reader,
                seeker,
                senders,
                fencing,
                follower,
                mode,
                leadership,
                arrivals,
                membership,
                checkpoints,
                file_watch,
                log_view,
                authority,
                keyring,
            }),
        };
        node.run(options.peer_listener, options.handshakes, commands, reads);
        Ok(node)
    }

    /// Starts the node's tasks. They end when the node stops.
    fn run(
        &self,
        listener: impl Listen,
        handshakes: Handshakes,
        commands: proposer::Inbox,
        reads: reader::Inbox,
    ) {
        let parts = &*self.parts;
        let Parts { core, lanes, life, state, clock, admission, proposer, reader, .. } = parts;
        let Parts { seeker, senders, fencing, mode, leadership, arrivals, .. } = parts;
        let Parts { checkpoints, file_watch, .. } = parts;
        let upkeep = Arc::new(Upkeep::new(
            core.clone(),
            life.clone(),
            state.clone(),
            clock.clone(),
            admission.clone(),
            proposer.clone(),
        ));
        let announcer =
            Announcer::new(core.clone(), life.clone(), lanes.clone(), seeker.clone(), arrivals.clone());
        let local = Local { cluster: lanes.cluster(), node: core.id };
        let handler = Arc::new(PeerHandler::new(self.clone()));
        let distrusted = parts.authority.distrusted();
        let door = parts.keyring.clone().map(|keyring| Door { keyring, handshakes, distrusted });
        life.run("serving peers", server::serve(listener, door, local, handler, life.stopping()));
        life.run("proposing", proposer::run(proposer.clone(), commands));
        life.run("confirming reads", reader::run(reader.clone(), reads));
        life.run(
            "recovery",
            upkeep::recover(core.clone(), life.clone(), reader.clone(), checkpoints.clone()),
        );
        life.run("watching the Raft core", life::watch_core(life.clone()));
        life.run("watching the log", file_watch::watch_log(file_watch.clone()));
        life.run("flushing", upkeep::flush(upkeep.clone()));
        life.run("ticking", upkeep::tick(upkeep));
        life.run("watching free disk space", leadership::leave_full_disk(leadership.clone()));
        let hung_disk = HungDisk {
            core: core.clone(),
            state: state.clone(),
            lanes: lanes.clone(),
            admission: admission.clone(),
            proposer: proposer.clone(),
            leadership: leadership.clone(),
        };
        life.run("watching disk syncs", hung_disk.clone().watch_syncs());
        life.run("watching flushes", hung_disk.watch_flushes());
        life.run("measuring round trips", round_trips::watch(core.clone(), lanes.clone()));
        life.run("watching peers", contacts::watch(core.clone(), lanes.clone()));
        life.run("watching for lost entries", fencing::watch(fencing.clone()));
        life.run("watching commits", admission::watch_commits(admission.clone()));
        life.run("comparing checkpoints", checkpoints::watch(checkpoints.clone()));
        let hasten = reworded::hasten(core.clone(), lanes.clone(), proposer.clone(), state.clone());
        life.run("comparing states of cluster version 1", hasten);
        life.run("asking about unknown senders", senders::run(senders.clone()));
        life.run("finding members", member_search::run(seeker.clone()));
        life.run("watching the directory", file_watch::watch_presence(file_watch.clone()));
        life.run("following the mode", mode::follow(mode.clone()));
        life.run("avoiding leadership", leadership::avoid_leading(leadership.clone()));
        life.run("reporting this server", announcer.run());
        if let Some(keyring) = &parts.keyring {
            let renewing = keys::watch(keyring.clone(), core.clone(), state.blocking());
            life.run("renewing the certificate", renewing);
        }
    }

    /// Waits until the node has failed and must stop. Returns the cause.
    pub async fn failed(&self) -> Failure {
        let failure = self.parts.life.failed().await;
        if let Some(only_copy) = self.parts.fencing.only_copy().await {
            return only_copy;
        }
        if failure.kind != FailureKind::Other {
            return failure;
        }
        // A write often fails before the check for missing files runs. Missing files are the better
        // explanation.
        match tokio::time::timeout(PRESENCE_LIMIT, self.parts.file_watch.lost()).await {
            Ok(Some(lost)) => Failure::new(lost.kind, format!("{}. First error: {failure}", lost.cause)),
            _ => failure,
        }
    }

    /// Makes the node fail, for example because of a damaged row. [`Node::failed`] returns the
    /// cause.
    pub fn fail(&self, cause: impl ToString) {
        self.parts.life.fail(cause);
    }

    /// Rejects new requests from now on, because the server is shutting down.
    pub fn drain(&self) {
        self.parts.life.drain();
    }

    /// Returns whether [`Node::drain`] was called.
    pub fn draining(&self) -> bool {
        self.parts.life.draining()
    }

    /// Transfers leadership to another server, if this one leads and another can take over within
    /// `limit`.
    pub async fn hand_over(&self, limit: Duration) {
        self.parts.leadership.hand_over(limit).await;
    }

    /// Transfers leadership, flushes the state and stops the node.
    pub async fn shutdown(&self) {
        self.drain();
        self.hand_over(Duration::from_secs(2)).await;
        if let Err(e) = self.parts.state.close().await {
            tracing::warn!(error = %e, "flush failed, the log will be replayed at the next start");
        }
        self.parts.life.stop();
        if let Err(e) = self.parts.core.raft.shutdown().await {
            tracing::warn!(error = %e, "Raft node did not stop cleanly");
        }
    }

    /// Stops immediately and without a flush, like a crash. For tests.
    pub async fn abandon(&self) {
        self.parts.life.stop();
        let _ = self.parts.core.raft.shutdown().await;
    }

    /// Applies one command. The node forwards it to the primary if this server is a backup.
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
    pub async fn propose_all(
        &self,
        commands: Vec<Command>,
        deadline: impl Into<Instant>,
    ) -> Result<Vec<Outcome>> {
        self.parts.proposer.propose_all(commands, deadline.into()).await
    }

    /// Checks that the programs of all members have the service `name`. A member without it would
    /// stop at the service's first command.
    ///
    /// # Errors
    /// When a member lacks the service, or does not answer.
    pub async fn check_all_have(&self, name: &str) -> Result<()> {
        let Parts { core, lanes, .. } = &*self.parts;
        let members = core.members();
        let others = members.iter().filter(|(id, _)| **id != core.id);
        let checked = join_all(others.map(|(id, info)| lanes.has_service(*id, info, name))).await;
        match checked.into_iter().find_map(std::result::Result::err) {
            None => Ok(()),
            Some(cause) => {
                let text = format!(
                    "the service {name:?} cannot be used yet, because a member without it would stop: {cause}"
                );
                Err(NodeError::not_applied(Code::NotReady, text).retry_after(1000))
            }
        }
    }

    /// Changes a setting of the cluster.
    ///
    /// # Errors
    /// `BadRequest` if the setting or the value is invalid; otherwise those of [`Self::propose`].
    pub async fn set(&self, name: &str, value: &str, deadline: impl Into<Instant>) -> Result<()> {
        let command = SystemCommand::Set { name: name.to_owned(), value: value.to_owned() };
        self.run_system(&command, deadline).await
    }

    /// Applies a command of the built-in service `system`.
    ///
    /// # Errors
    /// `BadRequest` if the command is refused; otherwise those of [`Self::propose`].
    pub async fn run_system(&self, command: &SystemCommand, deadline: impl Into<Instant>) -> Result<()> {
        let command = Command::sessionless(SYSTEM_SERVICE, codec::encode(command));
        match self.propose(command, deadline).await?.result {
            DeltaResult::Reply(_) => Ok(()),
            DeltaResult::Refused(refusal) => Err(NodeError::not_applied(Code::BadRequest, refusal.detail)),
            other => Err(NodeError::unknown(Code::Failed, format!("unexpected outcome: {other:?}"))),
        }
    }

    /// Waits until this server may answer a query at `level`.
    ///
    /// # Errors
    /// When that does not happen before `deadline`. A read never changes anything.
    pub async fn read_point(&self, level: ReadLevel, deadline: impl Into<Instant>) -> Result<ReadPoint> {
        self.parts.reader.read_point(level, deadline.into()).await
    }

    /// Replaces the authority of a secured cluster, in two steps: the second one is `finish`. Only the
    /// primary does this.
    ///
    /// # Errors
    /// When this is not the primary, or a member does not answer. The cluster keeps working, and the
    /// step can be repeated.
    pub async fn replace_authority(&self, finish: bool) -> Result<()> {
        self.parts.authority.replace(finish).await
    }

    /// The keys of this server; `None` if the cluster is not secured.
    pub fn keyring(&self) -> Option<&Keyring> {
        self.parts.keyring.as_ref()
    }

    /// The state, for queries and watches. Call [`Node::read_point`] before a query.
    pub fn state(&self) -> &State {
        &self.parts.state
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
    /// backup.
    pub async fn change_members(
        &self,
        request: MembersRequest,
        deadline: impl Into<Instant>,
    ) -> Result<MembersReply> {
        self.parts.membership.change(request, deadline.into()).await
    }

    /// Checks that this server serves clients. In passive mode it waits for an election, for at
    /// most `limit`.
    ///
    /// # Errors
    /// When clients must use another server. The error has the primary's URL if it is known.
    /// Nothing was applied.
    pub async fn check_serves(&self, limit: Duration) -> Result<()> {
        self.parts.mode.check_serves(limit).await
    }

    /// Like [`Self::check_serves`], without waiting.
    pub fn serves(&self) -> bool {
        self.parts.mode.serves()
    }

    /// Waits until there is a primary, for at most `limit`.
    ///
    /// # Errors
    /// When there is none by then. It fails immediately when this server has not caught up or is
    /// not a member, because another server may have a primary. Nothing was applied.
    pub async fn await_primary(&self, limit: Duration) -> Result<()> {
        self.parts.life.await_primary(limit).await
    }

    /// Returns whether this server is the primary and has a majority.
    pub fn is_primary(&self) -> bool {
        self.parts.core.working_leader() == Some(self.node_id())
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
        self.parts.fencing.marked()
    }

    /// Returns whether the cluster is in passive mode, in which only the primary serves clients.
    pub fn is_passive(&self) -> bool {
        self.parts.mode.is_passive()
    }

    /// Returns whether the node `id` is a member, as far as this server knows. Before it knows any
    /// members, this is true for all nodes.
    pub fn may_be_member(&self, id: NodeId) -> bool {
        self.parts.core.may_be_member(id)
    }

    /// Returns the names of all members.
    pub fn member_names(&self) -> Vec<String> {
        self.parts.core.members().into_values().map(|info| info.name).collect()
    }

    /// Returns the members that this server cannot find while it hears no primary. The list is
    /// empty while a primary is known.
    pub fn seeking(&self) -> Vec<Sought> {
        let core = &self.parts.core;
        match core.working_leader() {
            Some(_) => Vec::new(),
            None => core.seeking.round().missing.clone(),
        }
    }
}
