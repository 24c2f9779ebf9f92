//! openraft's network, implemented with [`Lane`]s.

use std::collections::HashMap;
use std::fs::File;
use std::future::Future;
use std::io::{self, Read as _};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, Stream, StreamExt as _};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendError, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, type_config::alias::SnapshotOf};
use quorate_storage::raft_types::{NodeId, NodeInfo, TypeConfig, Vote};
use quorate_storage::state_machine::{SnapshotHandle, State};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::acknowledged::Acknowledged;
use crate::error::Code;
use crate::message::{Reply, Request, SnapshotChunk};
use crate::terms;
use crate::transport::frame::{ClusterId, Kind, Route};
use crate::transport::lane::{CallError, Lane, PendingReply};
use crate::transport::{self, Dial};

type Rpc = RPCError<TypeConfig>;

/// Maximum number of append requests in flight to one peer.
const PIPELINE: usize = 64;
/// A peer that answers no append for this long is presumed unreachable. The limit is longer than a
/// slow disk's sync.
const APPEND_TIMEOUT: Duration = Duration::from_secs(2);
/// A new commit index waits this long for entries that can carry it. Under load, that saves two
/// messages for each entry and peer. It delays backups, which apply entries and answer reads, by at
/// most this time.
const COMMIT_PAUSE: Duration = Duration::from_millis(1);
const SNAPSHOT_CHUNK: usize = 1 << 20;
/// Time limit for one piece of a snapshot.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for the last piece, which is answered when the snapshot is installed.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(300);
/// Pause before the next attempt when this server or the receiver has no room for a snapshot. It is
/// long because each attempt reads all rows.
const NO_ROOM_PAUSE: Duration = Duration::from_secs(5);

/// The current addresses of the members.
///
/// A member that has moved is reached at the address where it was found, until the membership lists
/// a new address for it. openraft keeps a link, with the address from its creation, for as long as
/// this server leads, so links look the address up here each time they connect.
#[derive(Clone, Default)]
pub(crate) struct Addresses(Arc<Mutex<HashMap<NodeId, Place>>>);

/// The address where a member was found.
struct Place {
    /// The address that the membership listed at that time.
    listed: String,
    found: String,
}

impl Addresses {
    /// Records that a member was found at `peer`, while the membership lists it at `listed`.
    /// Returns true if the address is new.
    pub(crate) fn found(&self, id: NodeId, listed: &str, peer: &str) -> bool {
        let is_new = self.of(id, listed) != peer;
        if is_new {
            self.known().insert(id, Place { listed: listed.to_owned(), found: peer.to_owned() });
        }
        is_new
    }

    /// Returns the address to use for a member that the membership lists at `listed`.
    pub(crate) fn of(&self, id: NodeId, listed: &str) -> String {
        let known = self.known();
        known.get(&id).filter(|place| place.listed == listed).map_or(listed, |place| &place.found).to_owned()
    }

    fn known(&self) -> MutexGuard<'_, HashMap<NodeId, Place>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Connects to one member at its current address.
struct DialMember {
    dial: Arc<dyn Dial>,
    addresses: Addresses,
    id: NodeId,
}

impl Dial for DialMember {
    fn dial<'a>(&'a self, peer: &'a str) -> BoxFuture<'a, io::Result<Box<dyn transport::Stream>>> {
        self.dial_node(peer, self.id)
    }

    fn dial_node<'a>(
        &'a self,
        peer: &'a str,
        id: NodeId,
    ) -> BoxFuture<'a, io::Result<Box<dyn transport::Stream>>> {
        let now = self.addresses.of(self.id, peer);
        Box::pin(async move { self.dial.dial_node(&now, id).await })
    }
}

/// Creates the links that openraft uses.
#[derive(Clone)]
pub(crate) struct PeerNetwork {
    pub(crate) dial: Arc<dyn Dial>,
    pub(crate) addresses: Addresses,
    pub(crate) acknowledged: Acknowledged,
    /// Whether this server leads but gets no answer from a majority. Its heartbeats then say so.
    pub(crate) quorum_lost: Arc<AtomicBool>,
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
}

impl RaftNetworkFactory<TypeConfig> for PeerNetwork {
    type Network = Link;

    /// openraft creates one link each for replication, snapshots and votes.
    async fn new_client(&mut self, target: NodeId, info: &NodeInfo) -> Link {
        self.link(target, info, false)
    }

    /// Heartbeats have a link of their own, so that bulk data never delays them.
    async fn new_heartbeat_client(&mut self, target: NodeId, info: &NodeInfo) -> Link {
        self.link(target, info, true)
    }
}

impl PeerNetwork {
    pub(crate) fn new(dial: Arc<dyn Dial>, cluster: ClusterId, node: NodeId) -> Self {
        let (addresses, acknowledged, quorum_lost) = Default::default();
        Self { dial, addresses, acknowledged, quorum_lost, cluster, node }
    }

    /// Creates a link to one member. With `heartbeats`, it carries nothing else.
    pub(crate) fn link(&self, target: NodeId, info: &NodeInfo, heartbeats: bool) -> Link {
        let route = Route { cluster: self.cluster, from: self.node, to: target };
        let (dial, addresses) = (Arc::clone(&self.dial), self.addresses.clone());
        let lane = Lane::new(Arc::new(DialMember { dial, addresses, id: target }), info.peer.clone(), route);
        let (acknowledged, quorum_lost) = (self.acknowledged.clone(), Arc::clone(&self.quorum_lost));
        Link { lane: Arc::new(lane), acknowledged, quorum_lost, node: self.node, target, heartbeats }
    }
}

/// A connection to one peer, as openraft sees it.
pub(crate) struct Link {
    lane: Arc<Lane>,
    acknowledged: Acknowledged,
    quorum_lost: Arc<AtomicBool>,
    node: NodeId,
    target: NodeId,
    /// Whether the link carries only heartbeats.
    heartbeats: bool,
}

impl Link {
    async fn call(&self, request: Request, action: RPCTypes, limit: Duration) -> Result<Reply, Rpc> {
        self.check_target()?;
        self.lane.call(&request, limit).await.map_err(|e| self.error(action, e))
    }

    fn error(&self, action: RPCTypes, error: CallError) -> Rpc {
        match error {
            CallError::TimedOut { after, .. } => {
                Timeout { action, id: self.node, target: self.target, timeout: after }.into()
            }
            // With `Unreachable`, openraft pauses before it retries. With a `NetworkError` it would
            // retry at once.
            CallError::Unreachable { .. } | CallError::Peer(_) => Unreachable::from_string(error).into(),
            CallError::Lost { .. } => NetworkError::from_string(error).into(),
        }
    }

    /// Reports a member that lost acknowledged entries as unreachable to openraft.
    fn check_target(&self) -> Result<(), Rpc> {
        match self.acknowledged.is_reverted(self.target) {
            true => Err(self.reverted()),
            false => Ok(()),
        }
    }

    fn reverted(&self) -> Rpc {
        let text = format!("node {} is fenced: it lost log entries that it had acknowledged", self.target);
        Unreachable::from_string(text).into()
    }

    /// Checks the vote in a reply to a request with the vote `sent`. openraft adopts higher votes.
    fn check_vote(&self, sent: &Vote, got: &Vote) -> Result<(), Rpc> {
        let checked = terms::check(sent.leader_id.term, got.leader_id.term, self.target);
        checked.map_err(|cause| Unreachable::from_string(cause).into())
    }

    /// Checks the answer to an append before openraft gets it.
    fn examine(&self, vote: Vote, answer: StreamAppendResult<TypeConfig>) -> Appended {
        match answer {
            Err(StreamAppendError::HigherVote(higher)) => self.check_vote(&vote, &higher)?,
            Ok(Some(upto)) => self.acknowledged.note(self.target, vote, upto),
            Err(StreamAppendError::Conflict(lacks))
                if self.acknowledged.conflicts(self.target, vote, lacks) =>
            {
                return Err(self.reverted());
            }
            _ => {}
        }
        Ok(answer)
    }

    fn unexpected(&self) -> Rpc {
        NetworkError::from_string(format!("{} sent a reply of the wrong type", self.lane.peer())).into()
    }
}

type Appended = Result<StreamAppendResult<TypeConfig>, Rpc>;

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = SnapshotHandle;

    /// Sends a heartbeat. Entries go through [`Self::stream_append`].
    async fn append_entries(
        &mut self,
        mut request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, Rpc> {
        if self.quorum_lost.load(Ordering::Relaxed) {
            // A heartbeat without a commit index means that there is no working primary. The member
            // misses nothing, because nothing new is committed.
            request.leader_commit = None;
        }
        let limit = option.hard_ttl();
        // In a heartbeat, openraft sets `prev_log_id` to the last entry that the member
        // acknowledged.
        let (vote, acknowledged) = (request.vote, request.prev_log_id);
        match self.call(Request::Heartbeat(request.into()), RPCTypes::AppendEntries, limit).await? {
            Reply::Heartbeat(reply) => match (reply.into(), acknowledged) {
                (AppendEntriesResponse::Conflict, Some(lacks)) => {
                    self.acknowledged.note(self.target, vote, lacks);
                    self.acknowledged.conflicts(self.target, vote, lacks);
                    Err(self.reverted())
                }
                (AppendEntriesResponse::HigherVote(higher), _) => {
                    self.check_vote(&vote, &higher)?;
                    Ok(AppendEntriesResponse::HigherVote(higher))
                }
                (reply, _) => Ok(reply),
            },
            _ => Err(self.unexpected()),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Appended>, Rpc>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.heartbeats {
            return stream_append_sequential(self, input, option);
        }
        Box::pin(async move {
            self.check_target()?;
            let (sent, waiting) = mpsc::channel::<Sent>(PIPELINE);
            // This task sends the requests as openraft produces them, while the loop below waits
            // for the replies.
            let sender = tokio::spawn(send_all(input, Arc::clone(&self.lane), sent));
            let pipeline = Pipeline { waiting, _sender: AbortOnDrop(sender) };
            let link = &*self;
            let replies = futures_util::stream::unfold(Some(pipeline), move |pipeline| async move {
                let mut pipeline = pipeline?;
                let Sent { vote, pending } = pipeline.waiting.recv().await?;
                let reply = match pending {
                    Ok(pending) => pending.within(APPEND_TIMEOUT).await,
                    Err(e) => Err(e),
                };
                match reply {
                    Ok(Reply::StreamAppend(result)) => match link.examine(vote, result.into()) {
                        Ok(result) => Some((Ok(result), Some(pipeline))),
                        Err(e) => Some((Err(e), None)),
                    },
                    Ok(_) => Some((Err(link.unexpected()), None)),
                    Err(e) => Some((Err(link.error(RPCTypes::AppendEntries, e)), None)),
                }
            });
            Ok(replies.boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Rpc> {
        let vote = request.vote;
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
            self.acknowledged.note(self.target, vote, upto);
        }
        Ok(answer)
    }
}

/// A request whose reply is awaited.
struct Sent {
    vote: Vote,
    pending: Result<PendingReply, CallError>,
}

struct Pipeline {
    waiting: mpsc::Receiver<Sent>,
    _sender: AbortOnDrop,
}

struct AbortOnDrop(tokio::task::JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn send_all<S>(input: S, lane: Arc<Lane>, sent: mpsc::Sender<Sent>)
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    // The loop polls the stream again after its end.
    let mut input = input.fuse();
    let mut next = input.next().await;
    while let Some(request) = next.take() {
        let request = match request.entries.is_empty() {
            false => request,
            // A later request has at least this commit index, and its reply also answers this
            // request.
            true => match timeout(COMMIT_PAUSE, input.next()).await {
                Ok(Some(superseding)) => superseding,
                Ok(None) | Err(_) => request,
            },
        };
        let vote = request.vote;
        let pending = lane.send(Kind::Ordered, &Request::StreamAppend(request.into()));
        let failed = pending.is_err();
        if sent.send(Sent { vote, pending }).await.is_err() || failed {
            return;
        }
        next = input.next().await;
    }
}

impl Link {
    /// Asks whether the peer has room for a snapshot of `bytes` bytes before the first piece is
    /// sent.
    async fn offer(&self, bytes: u64) -> Result<(), StreamingError<TypeConfig>> {
        let reply = self.lane.call(&Request::Offer(bytes), CHUNK_TIMEOUT).await;
        if let Err(CallError::Peer(e)) = &reply
            && e.code == Code::DiskFull
        {
            tracing::warn!(to = self.target, error = %e, "snapshot rejected");
            tokio::time::sleep(NO_ROOM_PAUSE).await;
        }
        match reply.map_err(|e| streaming(self.error(RPCTypes::InstallSnapshot, e)))? {
            Reply::Offer => Ok(()),
            _ => Err(streaming(self.unexpected())),
        }
    }

    /// Sends the snapshot file of the last flush. It may be newer than the snapshot that openraft
    /// asked for: the receiver reads its log id from the file.
    pub(crate) async fn send_snapshot(
        &self,
        vote: Vote,
        state: &State,
        piece: fn(SnapshotChunk) -> Request,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        static TRANSFERS: AtomicU64 = AtomicU64::new(1);
        let unreadable =
            |e: std::io::Error| Unreachable::from_string(format!("cannot provide a snapshot: {e}"));
        let written = state.snapshot_file().await;
        if let Err(e) = &written
            && e.kind() == io::ErrorKind::StorageFull
        {
            tracing::warn!(to = self.target, error = %e, "no room to write a snapshot, retrying");
            tokio::time::sleep(NO_ROOM_PAUSE).await;
        }
        let (path, meta) = written.map_err(unreadable)?;
        let blocking = state.blocking();
        let opened = path.clone();
        let opening =
            blocking.run(move || File::open(opened).and_then(|file| Ok((file.metadata()?.len(), file))));
        let (size, file) = opening.await.flatten().map_err(unreadable)?;
        let file = Arc::new(file);
        self.offer(size).await?;
        tracing::info!(to = self.target, revision = meta.revision, bytes = size, "sending snapshot");
        // The node id keeps transfers from different primaries apart.
        let transfer = self.node << 32 | TRANSFERS.fetch_add(1, Ordering::Relaxed) & u64::from(u32::MAX);
        let mut offset = 0;
        loop {
            let piece_of = Arc::clone(&file);
            let reading = blocking.run(move || {
                let mut bytes = Vec::with_capacity(SNAPSHOT_CHUNK);
                (&*piece_of).take(SNAPSHOT_CHUNK as u64).read_to_end(&mut bytes).map(|_| bytes)
            });
            let bytes = reading.await.flatten().map_err(unreadable)?;
            let next = offset + bytes.len() as u64;
            let last = next >= size;
            let chunk = SnapshotChunk { transfer, vote, offset, bytes: Bytes::from(bytes), last };
            let limit = if last { INSTALL_TIMEOUT } else { CHUNK_TIMEOUT };
            let reply = self.lane.call(&piece(chunk), limit).await;
            if let Err(CallError::Peer(e)) = &reply
                && e.code == Code::Failed
            {
                // The receiver may be out of file descriptors, for example. Pause, because each
                // attempt reads all rows, and log it, because openraft does not.
                tracing::warn!(to = self.target, error = %e, "snapshot rejected");
                tokio::time::sleep(NO_ROOM_PAUSE).await;
            }
            if last && matches!(&reply, Err(CallError::Peer(e)) if e.code != Code::DiskFull) {
                // The receiver has checked the file. In case it is damaged here, remove it, so that
                // the next attempt writes a new one.
                let removed = path.clone();
                let _ = blocking.run(move || std::fs::remove_file(removed)).await;
            }
            match reply.map_err(|e| streaming(self.error(RPCTypes::InstallSnapshot, e)))? {
                Reply::Snapshot(Some(vote)) => return Ok(SnapshotResponse::new(vote)),
                Reply::Snapshot(None) if !last => offset = next,
                _ => return Err(streaming(self.unexpected())),
            }
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_found_address_is_used_until_the_membership_lists_a_new_one() {
        let addresses = Addresses::default();
        assert_eq!(addresses.of(2, "old"), "old");
        assert!(!addresses.found(2, "old", "old") && addresses.found(2, "old", "new"));
        assert!(!addresses.found(2, "old", "new"), "the address is already known");
        assert_eq!([addresses.of(2, "old"), addresses.of(3, "old")], ["new", "old"]);
        assert_eq!(addresses.of(2, "newer"), "newer");
        assert!(addresses.found(2, "newer", "newest") && addresses.of(2, "newer") == "newest");
    }
}
