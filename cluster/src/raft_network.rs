//! openraft's network, implemented with the peer transport.

mod addresses;
mod heartbeats;
mod replication;
mod snapshots;
mod spares;

use std::collections::{BTreeSet, HashMap};
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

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

use self::addresses::{Addresses, DialMember};
use self::heartbeats::Heartbeats;
use self::replication::Replication;
pub(crate) use self::snapshots::snapshot_limit;
pub(crate) use self::spares::FAR;
use self::spares::Spares;
use crate::acknowledged::Acknowledged;
use crate::clock::Clock;
use crate::confirmations::{Confirmations, SendStamp};
use crate::contacts::Contacts;
use crate::message::{Reply, Request};
use crate::terms;
use crate::timing::Timing;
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
    pub(crate) contacts: Contacts,
    spares: Spares,
    timing: Timing,
    /// The connections for heartbeats, votes and transfers. They outlive terms and links.
    control: Arc<Mutex<HashMap<NodeId, Arc<Lane>>>>,
    /// Whether this server leads but gets no answer from a majority. Its heartbeats then say so.
    pub(crate) quorum_lost: Arc<AtomicBool>,
    /// Whether it sends nothing for that reason, so that the others can elect.
    pub(crate) silent: Arc<AtomicBool>,
    /// The term for which this server wants to stand. Pre-votes for any other are dropped: it has let another
    /// candidate go first, or its request for them has waited while it became a candidate.
    pub(crate) wanted_term: Arc<Mutex<Option<u64>>>,
    /// The members that still owe the answer to a request for their vote, with its term.
    awaited_votes: Arc<Mutex<HashMap<NodeId, u64>>>,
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
        timing: Timing,
    ) -> Self {
        Self {
            dial,
            addresses: Addresses::default(),
            acknowledged: Acknowledged::default(),
            confirmations: Confirmations::new(clock),
            contacts: Contacts::default(),
            spares: Spares::default(),
            timing,
            control: Arc::default(),
            quorum_lost: Arc::default(),
            silent: Arc::default(),
            wanted_term: Arc::default(),
            awaited_votes: Arc::default(),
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
            member: Member {
                id: target,
                endpoint,
                control: self.control(target, info),
                network: self.clone(),
            },
            heartbeats: heartbeats.then(Heartbeats::default),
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

    /// Drops the connections to nodes that are no longer members, and the records of them.
    pub(crate) fn retain(&self, members: impl Fn(&NodeId) -> bool) {
        self.control.lock().retain(|id, _| members(id));
        self.spares.close_unused();
        self.contacts.retain(members);
    }

    fn endpoint(&self, target: NodeId, info: &NodeInfo) -> Endpoint {
        let route = Route { cluster: self.cluster, from: self.node, to: target };
        let dial = Arc::clone(&self.dial);
        let addresses = self.addresses.clone();
        Endpoint {
            dial: Arc::new(DialMember { dial, addresses, spares: self.spares.clone(), id: target }),
            peer: info.peer.clone(),
            route,
        }
    }
}

/// A connection to one peer, as openraft sees it.
pub(crate) struct Link {
    pub(crate) member: Member,
    /// For entries, each request with its vote and stamp. The mutex only makes the link `Sync`.
    pipeline: Mutex<Pipeline<(Vote, SendStamp)>>,
    /// Set if the link carries only heartbeats.
    heartbeats: Option<Heartbeats>,
}

impl Link {
    fn pipeline(&mut self) -> &mut Pipeline<(Vote, SendStamp)> {
        self.pipeline.get_mut()
    }
}

/// The member to which a link leads. It checks each answer before openraft gets it.
#[derive(Clone)]
pub(crate) struct Member {
    id: NodeId,
    endpoint: Endpoint,
    control: Arc<Lane>,
    network: PeerNetwork,
}

impl Member {
    /// openraft's own time limits are only the times after which it logs a request as late. It still takes the
    /// answer, so this waits longer.
    async fn call(&self, request: Request, action: RPCTypes) -> Result<Reply, Rpc> {
        self.check_not_reverted()?;
        self.control
            .call(&request, self.network.timing.answer_limit())
            .await
            .map_err(|e| self.error(action, e))
    }

    /// Sends `message`, a request for a vote or a pre-vote with the vote `vote`.
    async fn ask_for_vote(&self, message: Request, vote: Vote) -> Result<VoteResponse<TypeConfig>, Rpc> {
        // The winner's first entry needs a connection of its own, which takes longer than the election.
        if self.network.contacts.round_trip(self.id).is_some_and(|round_trip| round_trip >= FAR) {
            let address = self.network.addresses.of(self.id, &self.endpoint.peer);
            self.network.spares.open(Arc::clone(&self.network.dial), self.id, address);
        }
        match self.call(message, RPCTypes::Vote).await? {
            Reply::Vote(reply) => self.check_vote(&vote, &reply.vote).map(|()| reply.into()),
            _ => Err(self.unexpected()),
        }
    }

    fn error(&self, action: RPCTypes, error: CallError) -> Rpc {
        match error {
            CallError::TimedOut { after, .. } => {
                Timeout { action, id: self.network.node, target: self.id, timeout: after }.into()
            }
            // With `Unreachable`, openraft pauses before it retries. With a `NetworkError` it would
            // retry at once.
            CallError::Unreachable { .. } | CallError::Peer(_) => Unreachable::from_string(error).into(),
            CallError::Lost { .. } => NetworkError::from_string(error).into(),
        }
    }

    /// Reports a member that lost acknowledged entries as unreachable to openraft.
    fn check_not_reverted(&self) -> Result<(), Rpc> {
        if self.network.acknowledged.is_reverted(self.id) { Err(self.reverted()) } else { Ok(()) }
    }

    fn reverted(&self) -> Rpc {
        let text = format!("node {} is fenced: it lost log entries that it had acknowledged", self.id);
        Unreachable::from_string(text).into()
    }

    /// Fails while this primary is silent. Entries and snapshots would renew the member's promise as heartbeats do.
    fn check_not_silent(&self) -> Result<(), Rpc> {
        if self.network.silent.load(Ordering::Relaxed) {
            return Err(
                Unreachable::from_string("the primary is silent, so that the others can elect").into()
            );
        }
        Ok(())
    }

    /// Checks that this server may send the member a request as its primary.
    fn check_may_lead(&self) -> Result<(), Rpc> {
        self.check_not_reverted()?;
        self.check_not_silent()
    }

    /// Checks the vote in a reply to a request with the vote `sent`. openraft adopts higher votes.
    fn check_vote(&self, sent: &Vote, got: &Vote) -> Result<(), Rpc> {
        let checked = terms::check(sent.leader_id.term, got.leader_id.term, self.id);
        checked.map_err(|cause| Unreachable::from_string(cause.to_string()).into())
    }

    /// Checks the answer to an append before openraft gets it.
    fn examine(&self, vote: Vote, sent: SendStamp, answer: AppendResult<TypeConfig>) -> Appended {
        match answer {
            Err(AppendError::HigherVote(higher)) => self.check_vote(&vote, &higher)?,
            Ok(Some(upto)) => self.network.acknowledged.note(self.id, vote, upto),
            Err(AppendError::Conflict { log_id: lacks, .. })
                if self.network.acknowledged.conflicts(self.id, vote, lacks) =>
            {
                return Err(self.reverted());
            }
            _ => {}
        }
        if !matches!(answer, Err(AppendError::HigherVote(_))) {
            self.note_accepted(vote, sent);
        }
        Ok(answer)
    }

    /// Records that the member has accepted `vote`, in its answer to the request with the stamp `sent`.
    fn note_accepted(&self, vote: Vote, sent: SendStamp) {
        self.network.contacts.note_accepted(self.id, vote.leader_id.term, sent.at.at);
        self.network.confirmations.note(self.id, vote.leader_id.term, sent);
    }

    fn unexpected(&self) -> Rpc {
        NetworkError::from_string(format!("{} sent a reply of the wrong type", self.endpoint.peer)).into()
    }
}

type Appended = Result<AppendResult<TypeConfig>, Rpc>;

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = SnapshotHandle;

    /// Sends a heartbeat. Entries go through [`Self::stream_append`].
    async fn append_entries(&mut self, request: AppendEntriesRequest<TypeConfig>, _: RPCOption) -> Appended {
        self.heartbeats.get_or_insert_default().send(&self.member, request).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Appended>, Rpc>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.heartbeats.is_some() {
            return stream_append_sequential(self, input, option);
        }
        Box::pin(async move {
            if let Err(error) = self.member.check_may_lead() {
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
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Rpc> {
        let Member { id, network, .. } = &self.member;
        let vote = request.vote;
        network.awaited_votes.lock().insert(*id, vote.leader_id.term);
        let response = self.member.ask_for_vote(Request::Vote(request.into()), vote).await;
        network.awaited_votes.lock().retain(|voter, term| (voter, *term) != (id, vote.leader_id.term));
        response
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Rpc> {
        // The member may be syncing its vote. Its pre-vote would overtake that, and end an election that is won.
        if self.member.network.awaited_votes.lock().contains_key(&self.member.id) {
            return Err(Unreachable::from_string("this server still waits for the member's vote").into());
        }
        let vote = request.vote;
        let response = self.member.ask_for_vote(Request::PreVote(request.into()), vote).await?;
        if response.vote_granted && *self.member.network.wanted_term.lock() != Some(vote.leader_id.term) {
            return Err(Unreachable::from_string("this server no longer wants to stand in that term").into());
        }
        Ok(response)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Rpc> {
        match self.member.call(Request::TransferLeader(request.into()), RPCTypes::TransferLeader).await? {
            Reply::TransferLeader(reply) => Ok(reply.into()),
            _ => Err(self.member.unexpected()),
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
        let member = &self.member;
        member.check_may_lead().map_err(streaming)?;
        let mut cancel = pin!(cancel);
        let answer = tokio::select! {
            biased;
            closed = &mut cancel => return Err(closed.into()),
            sent = async {
                match &snapshot.snapshot {
                    SnapshotHandle::Flush(state) => member.send_snapshot(vote, state, Request::Snapshot).await,
                    SnapshotHandle::Received(_) => {
                        Err(Unreachable::from_string("a snapshot that was received cannot be sent on").into())
                    }
                }
            } => sent?,
        };
        member.check_vote(&vote, &answer.vote).map_err(streaming)?;
        if let Some(upto) = snapshot.meta.last_log_id
            && answer.vote == vote
        {
            member.network.acknowledged.note(member.id, vote, upto);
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
