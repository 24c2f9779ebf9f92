//! openraft's network, implemented with the peer transport.

mod addresses;
mod replication;
mod snapshots;

use std::collections::{BTreeSet, HashMap};
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, Stream, StreamExt as _};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, type_config::alias::SnapshotOf};
use parking_lot::Mutex;
use quorate_standby::{self as standby, Standby};
use quorate_storage::raft_types::{NodeId, NodeInfo, TypeConfig, Vote};
use quorate_storage::state_machine::SnapshotHandle;
use tokio::sync::watch;
use tokio::time::Instant;

use self::addresses::{Addresses, DialMember};
use self::replication::Replication;
pub(crate) use self::snapshots::snapshot_limit;
use crate::acknowledged::Acknowledged;
use crate::clock::Clock;
use crate::confirmations::{Confirmations, SendStamp};
use crate::message::raft::HeartbeatReply;
use crate::message::{Reply, Request};
use crate::terms;
use crate::transport::Dial;
use crate::transport::connection::Endpoint;
use crate::transport::frame::{ClusterId, Route};
use crate::transport::lane::{CallError, Lane};
use crate::transport::pipeline::Pipeline;

type Rpc = RPCError<TypeConfig>;

/// Creates the links that openraft uses.
#[derive(Clone)]
pub(crate) struct PeerNetwork {
    pub(crate) dial: Arc<dyn Dial>,
    pub(crate) addresses: Addresses,
    pub(crate) acknowledged: Acknowledged,
    pub(crate) confirmations: Confirmations,
    /// The connections for heartbeats, votes and transfers. They outlive terms and links.
    control: Arc<Mutex<HashMap<NodeId, Arc<Lane>>>>,
    /// Whether this server leads but gets no answer from a majority. Its heartbeats then say so.
    pub(crate) quorum_lost: Arc<AtomicBool>,
    /// Whether it pauses its heartbeats for that reason.
    pub(crate) silent: Arc<AtomicBool>,
    /// Until when the replies to this server's last request for votes may arrive.
    votes_due: Arc<Mutex<Option<Instant>>>,
    /// Each new value ends the current replication streams to these members.
    pub(crate) laggards: watch::Sender<BTreeSet<NodeId>>,
    /// Has a receiver for each snapshot that is being sent.
    pub(crate) snapshots: watch::Sender<()>,
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    /// Covers the tasks of lanes.
    pub(crate) standby: Standby,
}

impl RaftNetworkFactory<TypeConfig> for PeerNetwork {
    type Network = Link;

    /// openraft creates one link each for replication, snapshots and votes.
    async fn new_client(&mut self, target: NodeId, info: &NodeInfo) -> Link {
        self.link(target, info, false)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, info: &NodeInfo) -> Link {
        self.link(target, info, true)
    }
}

impl PeerNetwork {
    pub(crate) fn new(
        dial: Arc<dyn Dial>,
        cluster: ClusterId,
        node: NodeId,
        standby: Standby,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let (addresses, acknowledged, control, quorum_lost, silent, votes_due) = Default::default();
        Self {
            dial,
            addresses,
            acknowledged,
            confirmations: Confirmations::new(clock),
            control,
            quorum_lost,
            silent,
            votes_due,
            laggards: watch::Sender::default(),
            snapshots: watch::Sender::default(),
            cluster,
            node,
            standby,
        }
    }

    /// Creates a link to one member. With `heartbeats`, it carries nothing else.
    pub(crate) fn link(&self, target: NodeId, info: &NodeInfo, heartbeats: bool) -> Link {
        let endpoint = self.endpoint(target, info);
        Link {
            pipeline: Mutex::new(Pipeline::new(endpoint.clone())),
            endpoint,
            control: self.control(target, info),
            network: self.clone(),
            target,
            heartbeats,
        }
    }

    /// Returns the lane to a member for heartbeats, votes and transfers. Bulk data never delays
    /// them, and an election does not wait for a new connection.
    pub(crate) fn control(&self, target: NodeId, info: &NodeInfo) -> Arc<Lane> {
        let mut control = self.control.lock();
        if let Some(lane) = control.get(&target).filter(|lane| lane.peer() == info.peer) {
            return Arc::clone(lane);
        }
        let lane = Arc::new(self.standby.enter(|| Lane::to(self.endpoint(target, info))));
        control.insert(target, Arc::clone(&lane));
        lane
    }

    /// Drops the control lanes to nodes that are no longer members.
    pub(crate) fn retain(&self, members: impl Fn(&NodeId) -> bool) {
        self.control.lock().retain(|id, _| members(id));
    }

    fn endpoint(&self, target: NodeId, info: &NodeInfo) -> Endpoint {
        let route = Route { cluster: self.cluster, from: self.node, to: target };
        let dial = Arc::clone(&self.dial);
        let addresses = self.addresses.clone();
        Endpoint {
            dial: Arc::new(DialMember { dial, addresses, id: target }),
            peer: info.peer.clone(),
            route,
        }
    }
}

/// A connection to one peer, as openraft sees it.
pub(crate) struct Link {
    endpoint: Endpoint,
    /// For entries, each request with its vote and stamp. The mutex only makes the link `Sync`.
    pipeline: Mutex<Pipeline<(Vote, SendStamp)>>,
    control: Arc<Lane>,
    network: PeerNetwork,
    target: NodeId,
    /// Whether the link carries only heartbeats.
    heartbeats: bool,
}

impl Link {
    async fn call(&self, request: Request, action: RPCTypes, limit: Duration) -> Result<Reply, Rpc> {
        self.check_target()?;
        self.control.call(&request, limit).await.map_err(|e| self.error(action, e))
    }

    fn pipeline(&mut self) -> &mut Pipeline<(Vote, SendStamp)> {
        self.pipeline.get_mut()
    }

    fn error(&self, action: RPCTypes, error: CallError) -> Rpc {
        match error {
            CallError::TimedOut { after, .. } => {
                Timeout { action, id: self.network.node, target: self.target, timeout: after }.into()
            }
            // With `Unreachable`, openraft pauses before it retries. With a `NetworkError` it would
            // retry at once.
            CallError::Unreachable { .. } | CallError::Peer(_) => Unreachable::from_string(error).into(),
            CallError::Lost { .. } => NetworkError::from_string(error).into(),
        }
    }

    /// Reports a member that lost acknowledged entries as unreachable to openraft.
    fn check_target(&self) -> Result<(), Rpc> {
        if self.network.acknowledged.is_reverted(self.target) { Err(self.reverted()) } else { Ok(()) }
    }

    fn reverted(&self) -> Rpc {
        let text = format!("node {} is fenced: it lost log entries that it had acknowledged", self.target);
        Unreachable::from_string(text).into()
    }

    /// Checks the vote in a reply to a request with the vote `sent`. openraft adopts higher votes.
    fn check_vote(&self, sent: &Vote, got: &Vote) -> Result<(), Rpc> {
        let checked = terms::check(sent.leader_id.term, got.leader_id.term, self.target);
        checked.map_err(|cause| Unreachable::from_string(cause.to_string()).into())
    }

    /// Checks the answer to an append before openraft gets it.
    fn examine(&self, vote: Vote, sent: SendStamp, answer: AppendResult<TypeConfig>) -> Appended {
        match answer {
            Err(AppendError::HigherVote(higher)) => self.check_vote(&vote, &higher)?,
            Ok(Some(upto)) => self.network.acknowledged.note(self.target, vote, upto),
            Err(AppendError::Conflict { log_id: lacks, .. })
                if self.network.acknowledged.conflicts(self.target, vote, lacks) =>
            {
                return Err(self.reverted());
            }
            _ => {}
        }
        if !matches!(answer, Err(AppendError::HigherVote(_))) {
            self.network.confirmations.note(self.target, vote.leader_id.term, sent);
        }
        Ok(answer)
    }

    fn unexpected(&self) -> Rpc {
        NetworkError::from_string(format!("{} sent a reply of the wrong type", self.endpoint.peer)).into()
    }
}

type Appended = Result<AppendResult<TypeConfig>, Rpc>;

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = SnapshotHandle;

    /// Sends a heartbeat. Entries go through [`Self::stream_append`].
    async fn append_entries(
        &mut self,
        mut request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Appended {
        if self.network.silent.load(Ordering::Relaxed) {
            return Err(Unreachable::from_string("heartbeats pause, so that the others can elect").into());
        }
        if self.network.quorum_lost.load(Ordering::Relaxed) {
            // A heartbeat without a commit index means that there is no working primary. The member
            // misses nothing, because nothing new is committed.
            request.leader_commit = None;
        }
        let limit = option.hard_ttl();
        // In a heartbeat, openraft sets `prev_log_id` to the last entry that the member
        // acknowledged.
        let vote = request.vote;
        let acknowledged = request.prev_log_id;
        let sent = self.network.confirmations.stamp();
        match self.call(Request::Heartbeat(request.into()), RPCTypes::AppendEntries, limit).await? {
            Reply::Heartbeat(HeartbeatReply::Conflict) => {
                if let Some(lacks) = acknowledged {
                    self.network.acknowledged.note(self.target, vote, lacks);
                    self.network.acknowledged.conflicts(self.target, vote, lacks);
                }
                Err(self.reverted())
            }
            Reply::Heartbeat(HeartbeatReply::HigherVote(higher)) => {
                self.check_vote(&vote, &higher)?;
                Ok(Err(AppendError::HigherVote(higher)))
            }
            Reply::Heartbeat(HeartbeatReply::Success | HeartbeatReply::PartialSuccess(_)) => {
                self.network.confirmations.note(self.target, vote.leader_id.term, sent);
                Ok(Ok(acknowledged))
            }
            _ => Err(self.unexpected()),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Appended>, Rpc>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.heartbeats {
            return stream_append_sequential(self, input, option);
        }
        Box::pin(async move {
            if let Err(error) = self.check_target() {
                // openraft pauses after an error only while it produces a request. Without this, it
                // would retry in a busy loop until the member is removed.
                input.next().await;
                return Err(error);
            }
            Ok(Replication::new(self, input).into_replies())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Rpc> {
        let vote = request.vote;
        *self.network.votes_due.lock() = Some(Instant::now() + option.hard_ttl());
        match self.call(Request::Vote(request.into()), RPCTypes::Vote, option.hard_ttl()).await? {
            Reply::Vote(reply) => self.check_vote(&vote, &reply.vote).map(|()| reply.into()),
            _ => Err(self.unexpected()),
        }
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Rpc> {
        // openraft's election timeout includes the sync of the candidate's own vote. After a slow sync,
        // it would give up each election at the moment that it asks for the votes.
        if self.network.votes_due.lock().is_some_and(|due| Instant::now() < due) {
            return Err(Unreachable::from_string("this server still waits for votes").into());
        }
        let vote = request.vote;
        match self.call(Request::PreVote(request.into()), RPCTypes::Vote, option.hard_ttl()).await? {
            Reply::Vote(reply) => self.check_vote(&vote, &reply.vote).map(|()| reply.into()),
            _ => Err(self.unexpected()),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Rpc> {
        let limit = option.hard_ttl();
        match self.call(Request::TransferLeader(request.into()), RPCTypes::TransferLeader, limit).await? {
            Reply::TransferLeader(reply) => Ok(reply.into()),
            _ => Err(self.unexpected()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, SnapshotHandle>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        standby::leave().await;
        self.check_target().map_err(streaming)?;
        let mut cancel = pin!(cancel);
        let answer = tokio::select! {
            biased;
            closed = &mut cancel => return Err(closed.into()),
            sent = async {
                match &snapshot.snapshot {
                    SnapshotHandle::Flush(state) => self.send_snapshot(vote, state, Request::Snapshot).await,
                    SnapshotHandle::Received(_) => {
                        Err(Unreachable::from_string("a snapshot that was received cannot be sent on").into())
                    }
                }
            } => sent?,
        };
        self.check_vote(&vote, &answer.vote).map_err(streaming)?;
        if let Some(upto) = snapshot.meta.last_log_id
            && answer.vote == vote
        {
            self.network.acknowledged.note(self.target, vote, upto);
        }
        Ok(answer)
    }
}

fn streaming(error: Rpc) -> StreamingError<TypeConfig> {
    match error {
        RPCError::Timeout(e) => e.into(),
        RPCError::Unreachable(e) => e.into(),
        RPCError::Network(e) => e.into(),
        RPCError::RemoteError(e) => Unreachable::from_string(e).into(),
    }
}
