//! Handles the Raft requests of peers: votes, heartbeats, entries and snapshots.
//!
//! Each request is checked before openraft gets it, because openraft assumes that no server has
//! lost data.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::stream::{BoxStream, StreamExt as _};
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::{
    AppendEntriesRequest, AppendError, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use quorate_standby as standby;
use quorate_storage::raft_types::{LogId, Payload, SnapshotMeta, TypeConfig, Vote, term_of};
use quorate_storage::state_machine::{INCOMING, SnapshotHandle, State};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::campaign::Campaign;
use super::fencing::Fencing;
use super::snapshot_receiver;
use crate::error::{Code, NodeError};
use crate::message::SnapshotChunk;
use crate::message::raft::{Append, AppendReply, HeartbeatReply, VoteRequest};
use crate::node::events::journal::Journal;
use crate::node::requests::admission::Admission;
use crate::node::shared::core::Core;
use crate::node::shared::lifecycle::Lifecycle;
use crate::sometimes;

type Result<T> = std::result::Result<T, NodeError>;

/// The part that checks Raft requests and passes them to openraft.
pub(crate) struct Follower {
    core: Arc<Core>,
    lifecycle: Arc<Lifecycle>,
    state: State,
    admission: Arc<Admission>,
    fencing: Arc<Fencing>,
    campaign: Arc<Campaign>,
    journal: Arc<Journal>,
    /// The number of transfers of leadership that a primary has announced to this server.
    transfers: AtomicU64,
    /// Held from the last piece of a snapshot until its install has ended. A primary that loses its connection
    /// meanwhile sends another one, and the memory has no room for a third copy of the tables.
    installing: Mutex<()>,
}

impl Follower {
    pub(crate) fn new(
        core: Arc<Core>,
        lifecycle: Arc<Lifecycle>,
        state: State,
        admission: Arc<Admission>,
        fencing: Arc<Fencing>,
        campaign: Arc<Campaign>,
        journal: Arc<Journal>,
    ) -> Self {
        Self {
            core,
            lifecycle,
            state,
            admission,
            fencing,
            campaign,
            journal,
            transfers: AtomicU64::new(0),
            installing: Mutex::default(),
        }
    }

    pub(crate) async fn vote(&self, request: VoteRequest) -> Result<VoteResponse<TypeConfig>> {
        self.lifecycle.check_fence()?;
        let term = request.vote.leader_id.term;
        let candidate = request.vote.leader_id.voted_for;
        let own = self.core.raft.with_raft_state(|state| *state.vote_ref()).await;
        let request = request.at_voter(own.map_err(|e| self.lifecycle.fatal(e))?);
        // Before its restart, this server may have made a promise of which its disk knows nothing.
        let may_have_promised = self.core.started.elapsed() < self.core.timing.promise();
        if may_have_promised && request.leadership_transfer_from.is_none() {
            return self.refuse_vote().await;
        }
        let reply = self.core.raft.vote(request).await.map_err(|e| self.lifecycle.fatal(e))?;
        if reply.vote_granted {
            let synced = self.state.log().synced().vote.map_or(0, |vote| vote.leader_id.term);
            assert!(synced >= term, "a vote of term {term} is granted before it is synced");
            self.campaign.note_vote(candidate, term);
            sometimes::VOTE.reach();
        }
        Ok(reply)
    }

    pub(crate) async fn pre_vote(&self, request: VoteRequest) -> Result<VoteResponse<TypeConfig>> {
        self.lifecycle.check_fence()?;
        let candidate = request.vote.leader_id.voted_for;
        let mut reply = self.judge_pre_vote(request).await?;
        // On slow links or busy machines, two servers ask before either gets the other's request, and they would
        // split the vote. So the better one answers only when its own pre-vote is over.
        let is_better =
            (reply.last_log_id, Reverse(self.core.id)) > (request.last_log_id, Reverse(candidate));
        let own_time_left = self.campaign.pre_vote_time_left();
        if reply.vote_granted && is_better && !own_time_left.is_zero() {
            standby::sleep(own_time_left).await;
            reply = self.judge_pre_vote(request).await?;
        }
        if reply.vote_granted {
            self.campaign.note_pre_vote(candidate);
        }
        Ok(reply)
    }

    async fn judge_pre_vote(&self, request: VoteRequest) -> Result<VoteResponse<TypeConfig>> {
        if !self.campaign.has_timed_out() {
            return self.refuse_vote().await;
        }
        let request = openraft::raft::VoteRequest::new(request.vote, request.last_log_id);
        self.core.raft.pre_vote(request).await.map_err(|e| self.lifecycle.fatal(e))
    }

    async fn refuse_vote(&self) -> Result<VoteResponse<TypeConfig>> {
        let refusal = self.core.raft.with_raft_state(|state| {
            VoteResponse::new(*state.vote_ref(), state.log_ids.last().copied(), false)
        });
        refusal.await.map_err(|e| self.lifecycle.fatal(e))
    }

    /// Takes over leadership at the request of the primary.
    pub(crate) async fn take_over(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> Result<TransferLeaderResponse<TypeConfig>> {
        self.lifecycle.check_fence()?;
        self.transfers.fetch_add(1, Ordering::Relaxed);
        self.campaign.note_transfer();
        // openraft waits only briefly for the sync of the primary's last entry.
        let deadline = Instant::now() + self.campaign.election_time();
        loop {
            let reply = self.core.raft.handle_transfer_leader(request.clone()).await;
            let reply = reply.map_err(|e| self.lifecycle.fatal(e))?;
            if !matches!(reply, Err(TransferLeaderError::LogNotFlushed { .. })) || Instant::now() >= deadline
            {
                return Ok(reply);
            }
        }
    }

    pub(crate) async fn heartbeat(&self, request: Append) -> Result<HeartbeatReply> {
        if !request.entries.is_empty() {
            return Err(NodeError::not_applied(Code::BadRequest, "a heartbeat must not have entries"));
        }
        let vote = request.vote;
        let acknowledged = request.prev_log_id;
        // A primary without a majority sends heartbeats without a commit index, and no longer
        // counts as a primary. A new primary also sends none before its first commit. The term of
        // the last commit on this server, and the time since the election, distinguish the two.
        let has_committed = self.core.metrics.borrow_watched().local_committed.as_ref().map(term_of);
        let before_first = has_committed != Some(vote.leader_id.term);
        let commits = request.leader_commit.is_some();
        self.check_primary(&vote, acknowledged.into_iter())?;
        let reply = self.core.raft.append_entries(request.into()).await;
        let reply = HeartbeatReply::from(reply.map_err(|e| self.lifecycle.fatal(e))?);
        if let (HeartbeatReply::Conflict, Some(lacks)) = (&reply, acknowledged) {
            self.fencing.fence_on_heartbeat(vote, lacks).await;
        }
        if !matches!(reply, HeartbeatReply::HigherVote(_)) {
            let is_new = self.core.led_for(vote.leader_id.term) < self.admission.stall_limit();
            self.core.hear(commits || (before_first && is_new));
        }
        Ok(reply)
    }

    /// Checks that openraft may get a request of a primary. `theirs` are the log ids that the
    /// request names, in order. openraft itself does not compare them with the entries that are
    /// committed here: see [`DeltaLog::check_agrees`].
    ///
    /// # Errors
    /// When this server is fenced, when an entry is from a later term than the primary, or when the
    /// primary lacks an entry that is committed here. In the last case, this server stops serving.
    ///
    /// [`DeltaLog::check_agrees`]: quorate_storage::log::DeltaLog::check_agrees
    fn check_primary(&self, vote: &Vote, theirs: impl Iterator<Item = LogId> + Clone) -> Result<()> {
        self.lifecycle.check_fence()?;
        // The log's last term decides elections, so a term that does not exist would end them.
        if theirs.clone().any(|entry| term_of(&entry) > vote.leader_id.term) {
            let text = "an entry is from a later term than the primary that sends it";
            return Err(NodeError::not_applied(Code::BadRequest, text));
        }
        self.state.log().check_agrees(vote, theirs).map_err(|evidence| self.lifecycle.fatal(evidence))?;
        // The request counts now, because its answer may have to wait for this server's disk.
        self.campaign.note_primary(vote.leader_id.term);
        Ok(())
    }

    /// Checks that these entries may be passed to openraft.
    ///
    /// A follower with little disk space rejects most commands before it has to stop. It still
    /// accepts heartbeats and the few bytes that an election writes, because reads need a primary.
    /// It also accepts entries that it already has, because a new primary sends them again.
    pub(crate) fn check_entries(&self, request: &Append) -> Result<()> {
        let theirs = request.prev_log_id.into_iter().chain(request.entries.iter().map(|entry| entry.log_id));
        self.check_primary(&request.vote, theirs)?;
        if !self.admission.disk.is_nearly_full() {
            return Ok(());
        }
        let last = self.core.metrics.borrow_watched().last_log_index;
        let new = Vec::from_iter(request.entries.iter().filter_map(|entry| match &entry.payload {
            Payload::Normal(deltas) if Some(entry.log_id.index) > last => Some(&deltas.0[..]),
            _ => None,
        }));
        if !new.is_empty() && !self.admission.disk.takes_entries(&new) {
            sometimes::NO_ROOM_FOR_ENTRIES.reach();
            return Err(self.admission.disk.error());
        }
        Ok(())
    }

    /// Passes checked entries to openraft in order, and returns its replies.
    pub(crate) fn append(&self, appends: BoxStream<'static, Append>) -> BoxStream<'_, Result<AppendReply>> {
        let results = self.core.raft.stream_append(appends.map(Into::into));
        let replies = results.map(|result| {
            let result = result.map_err(|e| self.lifecycle.fatal(e))?;
            if !matches!(result, Err(AppendError::HigherVote(_))) {
                self.core.hear(true);
            }
            if let Ok(Some(last)) = result {
                debug_assert!(
                    !self.state.log().awaits_sync(last),
                    "entry {last} is acknowledged before it is synced"
                );
                sometimes::ACKNOWLEDGEMENT.reach();
            }
            Ok(result.into())
        });
        replies.boxed()
    }

    /// Checks that there is room for a snapshot of `bytes` bytes.
    pub(crate) fn check_offer(&self, bytes: u64) -> Result<()> {
        snapshot_receiver::check_offer(&self.state, bytes)
    }

    /// Receives a piece of a snapshot. After the last piece, it passes the snapshot to openraft.
    pub(crate) async fn take_snapshot(&self, chunk: SnapshotChunk) -> Result<Option<Vote>> {
        let vote = chunk.vote;
        let transfers = self.transfers.load(Ordering::Relaxed);
        let _alone = if chunk.last { Some(self.installing.lock().await) } else { None };
        let Some(built) = snapshot_receiver::take_piece(&self.state, INCOMING, chunk).await? else {
            return Ok(None);
        };
        let meta = built.meta();
        let revision = meta.revision;
        tracing::info!(revision, "installing snapshot");
        self.check_primary(&vote, meta.applied.into_iter())?;
        self.finish_writes(vote).await?;
        let meta = SnapshotMeta { last_log_id: meta.applied, last_membership: meta.membership.clone() };
        let snapshot: SnapshotOf<TypeConfig, SnapshotHandle> =
            openraft::storage::Snapshot { meta, snapshot: SnapshotHandle::Received(built) };
        let before = self.state.applied().borrow().revision;
        let installed = self.core.raft.install_full_snapshot(vote, snapshot).await;
        let SnapshotResponse { vote } = installed.map_err(|e| self.lifecycle.fatal(e))?;
        sometimes::INSTALL_DURING_TRANSFER.reach_if(self.transfers.load(Ordering::Relaxed) > transfers);
        // openraft ignores a snapshot that is outdated, or that comes from a former primary.
        if before < revision && revision <= self.state.last_flush().revision {
            self.journal.record_install(revision, &self.state.checkpoints().borrow());
        }
        Ok(Some(vote))
    }

    /// Waits until all earlier entries are synced. While a snapshot waits behind a sync, openraft can
    /// apply the uncommitted entries that the snapshot replaces.
    async fn finish_writes(&self, vote: Vote) -> Result<()> {
        // After this append, the log has every entry that openraft has accepted from earlier primaries.
        let request =
            AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        self.core.raft.append_entries(request).await.map(drop).map_err(|e| self.lifecycle.fatal(e))?;
        self.state.log().sync().await.map(drop).map_err(|e| self.lifecycle.fatal(e))
    }
}
