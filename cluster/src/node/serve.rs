//! Answers the requests of peers. Each request goes to the part that handles it.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use quorate_machine::delta::Command;
use quorate_standby as standby;
use quorate_storage::raft_types::NodeId;
use tokio::time::Instant;

use super::Node;
use super::events::primary::Handover;
use super::membership::first_voters;
use super::peers::moves;
use crate::error::{Code, NodeError};
use crate::message::bootstrap::{PeerState, Standing};
use crate::message::raft::{Append, AppendReply};
use crate::message::{Found, Hello, Reply, Request};
use crate::transport::lane::CallError;
use crate::transport::server::Handler;

/// Time limit for a forwarded request, and for passing one on to the primary.
const LIMIT: Duration = Duration::from_secs(10);

type Result<T> = std::result::Result<T, NodeError>;

/// Answers the requests of peers with a node.
pub(super) struct PeerHandler {
    node: Node,
}

impl PeerHandler {
    pub(super) fn new(node: Node) -> Self {
        Self { node }
    }

    async fn answer(&self, from: NodeId, request: Request) -> Result<Reply> {
        let parts = &*self.node.parts;
        // The check of a sender that is no member reads the state.
        if !(is_urgent(&request) && (is_open_to_removed(&request) || parts.core.may_be_member(from))) {
            standby::leave().await;
        }
        if !is_open_to_removed(&request) {
            parts.members.joins.check_not_removed(from)?;
        }
        match request {
            Request::StreamAppend(_) => {
                Err(NodeError::not_applied(Code::BadRequest, "entries must be sent as ordered requests"))
            }
            Request::Heartbeat(request) => {
                parts.peers.senders.check(from, &request.vote)?;
                parts.consensus.follower.heartbeat(request).await.map(Reply::Heartbeat)
            }
            Request::Vote(request) => {
                parts.peers.senders.check(from, &request.vote)?;
                parts.consensus.follower.vote(request).await.map(|reply| Reply::Vote(reply.into()))
            }
            Request::PreVote(request) => {
                parts.peers.senders.check(from, &request.vote)?;
                parts.consensus.follower.pre_vote(request).await.map(|reply| Reply::Vote(reply.into()))
            }
            Request::TransferLeader(request) => {
                parts.peers.senders.check(from, &request.from)?;
                parts.events.elections.note_transfer(Handover::By(from), &request);
                parts
                    .consensus
                    .follower
                    .take_over(request.into())
                    .await
                    .map(|reply| Reply::TransferLeader(reply.into()))
            }
            Request::Candidacy => parts.consensus.succession.candidacy().await.map(Reply::Candidacy),
            Request::Offer(bytes) => parts.consensus.follower.check_offer(bytes).map(|()| Reply::Offer),
            Request::Snapshot(chunk) => {
                parts.peers.senders.check_snapshot(from, &chunk.vote)?;
                parts.consensus.follower.take_snapshot(chunk).await.map(Reply::Snapshot)
            }

            Request::Propose(commands) => self.propose(from, commands).await,
            Request::ProposeFor(commands) => {
                let commands = commands.into_iter().map(|(author, command)| Command { author, ..command });
                self.propose(from, commands.collect()).await
            }
            Request::ProposeFenced(commands) => {
                let commands =
                    commands.into_iter().map(|(author, fence, command)| Command { author, fence, ..command });
                self.propose(from, commands.collect()).await
            }
            Request::Script { stamp, body, .. } => {
                self.check_serves(from)?;
                parts
                    .requests
                    .scripts
                    .run_here(stamp, body)
                    .await
                    .map(|outcome| Reply::Propose(vec![outcome]))
            }
            Request::ReadIndex { lease } => {
                self.check_serves(from)?;
                parts.requests.reader.read_index(lease, Instant::now() + LIMIT).await.map(Reply::from)
            }
            Request::Synced => {
                self.check_serves(from)?;
                parts.requests.copies.synced_here().map(Reply::Synced).ok_or_else(|| parts.core.not_primary())
            }
            Request::Members(request) => {
                self.check_serves(from)?;
                parts.members.membership.change_here(&request).await.map(Reply::Members)
            }

            Request::Join(request) => {
                if parts.core.is_leader() {
                    parts.members.joins.admit(request).await.map(Reply::Join)
                } else {
                    self.pass_on(Request::Join(request)).await
                }
            }
            Request::JoinWithToken(request) => {
                if parts.core.is_leader() {
                    let (reply, issued) = parts.members.joins.admit_with_token(request).await?;
                    Ok(Reply::JoinedWithToken(reply, issued))
                } else {
                    self.pass_on(Request::JoinWithToken(request)).await
                }
            }
            Request::Standing(nonce) => {
                let offered = first_voters::offer(&parts.core, &parts.state, nonce).await;
                Ok(Reply::Standing(Standing::Member(offered)))
            }
            Request::PeerState => Ok(Reply::PeerState(PeerState::Replica {
                node_id: parts.core.id,
                voters: parts.core.voters(),
            })),
            Request::Vacancy(nonce) => {
                if parts.core.is_leader() {
                    first_voters::prove_vacancy(&parts.core, &parts.state, &parts.requests.proposer, nonce)
                        .await
                        .map(Reply::Vacancy)
                } else {
                    self.pass_on(Request::Vacancy(nonce)).await
                }
            }
            Request::ClusterId => Ok(Reply::ClusterId(parts.lanes.cluster())),
            Request::UseKeys(keys) => parts.ca_rotation.take(from, keys).await.map(|()| Reply::KeysUsed),
            Request::Announce { node_id, info } => {
                if parts.core.is_leader() {
                    parts.members.joins.announced(node_id, info).await.map(|()| Reply::Announced)
                } else {
                    self.pass_on(Request::Announce { node_id, info }).await
                }
            }
            Request::StillMember { node_id, ref info, membership, listed_in, boot_id } => {
                if let Some(boot_id) = boot_id
                    && let Some(original) =
                        moves::find_original(&parts.core, &parts.lanes, node_id, info, boot_id).await
                {
                    tracing::warn!(member = %info, original, "refused a copy of a member");
                    return Ok(Reply::OriginalRuns(original));
                }
                if !parts.core.is_leader() {
                    return self.pass_on(request).await;
                }
                let sender = Found { node_id, info: info.clone(), listed_in };
                parts.members.joins.still_member(sender, membership).await.map(Reply::StillMember)
            }
            Request::Removed => {
                // This message proves nothing. It only makes this server ask whether it is still a
                // member, as it does when it hears no primary.
                parts.core.hear(false);
                Ok(Reply::Removed)
            }
            Request::Meet(search) => parts.peers.search.met(from, &search).await,

            Request::State(chunk) => {
                parts.peers.senders.check_snapshot(from, &chunk.vote)?;
                parts.maintenance.checkpoints.take_state(chunk).await.map(Reply::Snapshot)
            }
            Request::SendState { above } => {
                parts.maintenance.checkpoints.send_state(from, above).await.map(|()| Reply::StateSent)
            }
            Request::Fence(evidence) => {
                parts.consensus.fencing.fence_on_report(from, evidence).await.map(|()| Reply::Fenced)
            }
            Request::LostEntries(evidence) => {
                parts.consensus.fencing.lost_entries(from, evidence).await.map(|()| Reply::Fenced)
            }
            Request::Reversions => {
                self.check_leads()?;
                Ok(Reply::Reversions(parts.consensus.fencing.own_reversions()))
            }

            Request::Status => self.node.status().map(|status| Reply::Status(Box::new(status))),
            Request::WhyNotReady => Ok(Reply::WhyNotReady(self.node.check_ready().err().map(|e| e.detail))),
            Request::Health => Ok(Reply::Health(Box::new(parts.peers.reports.own()))),
            Request::Flushes => Ok(Reply::Flushes(parts.maintenance.flush_turns.is_busy())),
            Request::DataHash => {
                Ok(Reply::DataHash(super::maintenance::refusal_texts::own_hash(&parts.state)))
            }
            Request::Events(cursor) => Ok(Reply::Events(parts.events.journal.page_for_peer(cursor).await)),
            Request::Cursor(cursor) => {
                Ok(Reply::Cursor(parts.server.cursors.get().and_then(|table| table.key(cursor))))
            }
            Request::ReadProbe(location, id) => {
                Ok(Reply::ReadProbe(self.node.read_probe(&location, id).await))
            }
            Request::Room => Ok(Reply::Room(self.node.room())),
            Request::Build => Ok(Reply::Build(self.node.build())),
            Request::Superseded { by } => parts.consensus.fencing.superseded(from, by).await,
            Request::Clock => Ok(Reply::Clock(parts.requests.clock.wall())),
            Request::Retired1
            | Request::Retired2
            | Request::Retired3
            | Request::Retired4
            | Request::Retired5
            | Request::Retired6 => Err(NodeError::not_applied(Code::BadRequest, "this request is retired")),
            Request::Hello(hello) => {
                tracing::debug!(from, build = hello.build, newest = hello.newest, "peer connected");
                Ok(Reply::Hello(Hello::of(parts.lanes.cluster())))
            }
        }
    }

    async fn propose(&self, from: NodeId, commands: Vec<Command>) -> Result<Reply> {
        self.check_serves(from)?;
        let deadline = Instant::now() + LIMIT;
        self.node.parts.requests.proposer.propose_forwarded(commands, deadline).await.map(Reply::Propose)
    }

    /// Fails if this server is not the primary, or if `from` is not a member. A primary knows all
    /// members.
    fn check_serves(&self, from: NodeId) -> Result<()> {
        self.check_leads()?;
        if self.node.parts.core.may_be_member(from) {
            return Ok(());
        }
        let text = format!("node {from} is not a member of the cluster, so the primary refuses its requests");
        Err(NodeError::not_applied(Code::NoPrimary, text).retry_after(100))
    }

    /// Fails if this server is not the primary.
    fn check_leads(&self) -> Result<()> {
        let core = &self.node.parts.core;
        if core.is_leader() { Ok(()) } else { Err(core.not_primary()) }
    }

    /// Passes a request on to the primary, so that it may be sent to any server.
    async fn pass_on(&self, request: Request) -> Result<Reply> {
        let core = &self.node.parts.core;
        let leader = core.leader().filter(|id| *id != core.id);
        let Some((id, info)) = leader.and_then(|id| Some((id, core.member(id)?))) else {
            return Err(core.no_primary());
        };
        let lanes = &self.node.parts.lanes;
        // This server may not know of its removal yet. The caller would take the refusal for its own, and stop.
        if self.node.keyring().is_some()
            && let Err(error) = lanes.ask(id, &info, &Request::Clock).await
        {
            let text = format!("{} cannot pass the request on to the primary: {error}", core.info.name);
            return Err(NodeError::not_applied(Code::NoPrimary, text));
        }
        let answer = tokio::select! {
            biased;
            answer = async { lanes.to(id, &info).call(&request, LIMIT).await } => answer,
            () = core.succeeded(id) => {
                return Err(NodeError::unknown(Code::NoPrimary, "the primary was replaced before it answered"));
            }
        };
        match answer {
            Ok(reply) => Ok(reply),
            // Another server has the primary's address. Do not return its answer, because the
            // caller would think that it concerns this server.
            Err(CallError::Peer(e)) if e.code != Code::Misdirected => Err(e),
            Err(e) => Err(NodeError::unknown(Code::NoPrimary, e.to_string())),
        }
    }
}

/// Whether `request` is answered even while the main thread is blocked. Its handler must keep the rules
/// of [`standby`].
fn is_urgent(request: &Request) -> bool {
    matches!(
        request,
        Request::Heartbeat(_)
            | Request::Vote(_)
            | Request::PreVote(_)
            | Request::TransferLeader(_)
            | Request::Candidacy
            | Request::Health
            | Request::Hello(_)
            | Request::Clock
    )
}

/// Whether `request` reaches its handler although the sender was removed from a secured cluster.
fn is_open_to_removed(request: &Request) -> bool {
    match request {
        // A server needs these to ask whether it is a member.
        Request::Hello(_) | Request::Meet(_) | Request::StillMember { .. } => true,
        // The sender may have been added again while this server was down. `Senders` asks the others.
        Request::Heartbeat(_)
        | Request::Vote(_)
        | Request::PreVote(_)
        | Request::Offer(_)
        | Request::Snapshot(_) => true,
        // The primary refuses these with an error that lets the client try another server.
        Request::Propose(_)
        | Request::ProposeFor(_)
        | Request::ProposeFenced(_)
        | Request::Script { .. }
        | Request::ReadIndex { .. }
        | Request::Members(_) => true,
        _ => false,
    }
}

impl Handler for PeerHandler {
    fn knows(&self, from: NodeId) -> bool {
        self.node.parts.core.may_be_member(from)
    }

    fn handle(&self, from: NodeId, request: Request) -> BoxFuture<'_, Result<Reply>> {
        Box::pin(self.answer(from, request))
    }

    fn check_append(&self, from: NodeId, append: &Append) -> Result<()> {
        self.node.parts.peers.senders.check(from, &append.vote)?;
        self.node.parts.consensus.follower.check_entries(append)
    }

    fn append(&self, appends: BoxStream<'static, Append>) -> BoxStream<'_, Result<AppendReply>> {
        self.node.parts.consensus.follower.append(appends)
    }
}
