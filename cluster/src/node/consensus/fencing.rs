//! Fencing: stops servers that lost log entries which they had acknowledged. The cause is an older
//! copy of a directory, a log whose end was cut off, or a device that dropped synced data.
//!
//! Such a server may have voted, and counted towards majorities, with the lost entries. So it is
//! fenced: it stops voting and serving, writes a fence file (`fenced.json`) into its directory, and
//! exits. It comes back as a new replica with a new node id.
//!
//! The proof always comes from a single term, within which a log only grows. Either the primary
//! gets an answer that contradicts an earlier one ([`crate::acknowledged`]), or the server gets a
//! heartbeat that names an entry which it acknowledged and no longer has. A primary that was
//! elected later does not know what was acknowledged before, so it fences nobody for that. In
//! addition, a server checks at start that its log does not end before its mark. If it does, the
//! server has to rejoin in the same way.
//!
//! In the opposite case, the other servers lost entries that are committed here. This server then
//! also writes a fence file and stops, but its directory is never moved aside.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_storage::fence::{self, Fence};
use quorate_storage::raft_types::{LogId, NodeId, Vote};
use quorate_storage::state_machine::State;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::error::{Code, NodeError};
use crate::failure::{Failure, FailureKind};
use crate::message::{Evidence, Reply, Request, Reversion};
use crate::node::shared::core::{Core, POLL};
use crate::node::shared::lanes::Lanes;
use crate::node::shared::lifecycle::Lifecycle;
use crate::node::shared::log_ids::show_log_id;
use crate::sometimes;
use crate::transport::frame::ClusterId;
use crate::transport::server::hex;

/// Time limit for a fenced member to write its fence file.
const FENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a fenced member is asked again. It may have come back without its fence file.
const FENCE_AGAIN: Duration = Duration::from_secs(2);
/// Time that a fenced server then leaves for sending its last replies.
const REPLY_GRACE: Duration = Duration::from_millis(200);

type Result<T> = std::result::Result<T, NodeError>;

/// The part that fences this server and, on the primary, other servers.
pub(crate) struct Fencing {
    core: Arc<Core>,
    lifecycle: Arc<Lifecycle>,
    state: State,
    lanes: Arc<Lanes>,
    dir: PathBuf,
    /// Set when the fence file has been written, or could not be written.
    marked: OnceCell<Fence>,
}

impl Fencing {
    pub(crate) fn new(
        core: Arc<Core>,
        lifecycle: Arc<Lifecycle>,
        state: State,
        lanes: Arc<Lanes>,
        dir: PathBuf,
    ) -> Self {
        Self { core, lifecycle, state, lanes, dir, marked: OnceCell::new() }
    }

    /// Returns why this server has fenced itself; `None` if it has not.
    pub(crate) fn marked(&self) -> Option<Fence> {
        self.marked.get().cloned()
    }

    /// Handles a report from the primary that this server lost entries. The server fences itself
    /// only if it follows that primary and indeed lacks the entry. Returns when the fence file has
    /// been written.
    pub(crate) async fn fence_on_report(&self, from: NodeId, evidence: Evidence) -> Result<()> {
        let vote = self.vote().await?;
        if evidence.vote != vote || leader_of(&vote) != from {
            let text = "this server does not follow the sender as its primary, so it ignores the report";
            return Err(NodeError::not_applied(Code::NotPrimary, text));
        }
        if evidence.lacks.index > evidence.acknowledged.index || self.holds(evidence.lacks) {
            let text = format!("this server has entry {}", show_log_id(Some(&evidence.lacks)));
            return Err(NodeError::not_applied(Code::Refused, text));
        }
        self.fence(evidence).await;
        Ok(())
    }

    /// Fences this server because a heartbeat named the last entry that it acknowledged, and its
    /// log does not have that entry.
    pub(crate) async fn fence_on_heartbeat(&self, vote: Vote, lacks: LogId) {
        self.fence(Evidence { vote, acknowledged: lacks, lacks }).await;
    }

    /// Handles a report from a member that it has fenced itself. On the primary.
    pub(crate) async fn lost_entries(&self, from: NodeId, evidence: Evidence) -> Result<()> {
        let vote = self.vote().await?;
        if evidence.vote != vote || leader_of(&vote) != self.core.id || self.core.member(from).is_none() {
            return Err(self.core.not_primary());
        }
        self.core.acknowledged.fenced_itself(from, evidence);
        Ok(())
    }

    async fn vote(&self) -> Result<Vote> {
        let vote = self.core.raft.with_raft_state(|state| *state.vote_ref()).await;
        vote.map_err(|e| self.lifecycle.fatal(e))
    }

    /// Returns whether the log has this entry or has already purged it.
    fn holds(&self, id: LogId) -> bool {
        let log = self.state.log();
        // A read error does not prove that the entry is lost.
        log.purged().is_some_and(|purged| purged.index >= id.index)
            || log
                .read(id.index, id.index + 1)
                .map_or(true, |read| read.first().is_some_and(|e| e.log_id == id))
    }

    /// Stops voting and serving, writes the fence file, and ends the node a moment later.
    async fn fence(&self, evidence: Evidence) {
        self.lifecycle.fence();
        self.marked.get_or_init(|| self.mark_fenced(evidence)).await;
    }

    async fn mark_fenced(&self, evidence: Evidence) -> Fence {
        assert!(self.lifecycle.check_fence().is_err(), "a server reports that it is fenced, but still votes");
        assert!(
            evidence.lacks.index <= evidence.acknowledged.index,
            "a server is fenced for an entry that it never acknowledged"
        );
        sometimes::FENCED.reach();
        let core = &self.core;
        let id = leader_of(&evidence.vote);
        let cause = describe(&evidence, &format!("{} (node {})", core.info.name, core.id), &core.name_of(id));
        let fence = self.mark(cause.clone(), false).await;
        let lifecycle = Arc::clone(&self.lifecycle);
        let lane = core.member(id).map(|info| self.lanes.to(id, &info));
        let patience = core.contacts.patience_for(id);
        tokio::spawn(async move {
            if let Some(lane) = lane
                && let Err(error) = lane.call(&Request::LostEntries(evidence), patience).await
            {
                tracing::debug!(%error, "could not inform the primary that this server is fenced");
            }
            tokio::time::sleep(REPLY_GRACE).await;
            lifecycle.fail_as(Failure::new(FailureKind::MustRejoin, cause));
        });
        fence
    }

    /// Returns why this server must stop if the other servers lost entries that are committed here.
    /// It writes the fence file, so that the server does not start again before a person has
    /// decided.
    pub(crate) async fn only_copy(&self) -> Option<Failure> {
        let evidence = self.state.log().overwritten()?;
        // People see revisions, not log entries: `quorate cluster log` shows those of the others.
        let revision = self.state.applied().borrow().revision;
        let cause = format!("{evidence}. It has applied all revisions up to {revision}");
        // The time limit ensures that the server exits even if its disk hangs.
        let _ = tokio::time::timeout(FENCE_TIMEOUT, self.mark(cause.clone(), true)).await;
        Some(Failure::new(FailureKind::OnlyCopy, cause))
    }

    /// Stops this server for good, because the member `from` was recovered as the cluster `by`. Otherwise,
    /// servers that were believed destroyed could form a majority and serve clients beside it.
    pub(crate) async fn superseded(&self, from: NodeId, by: ClusterId) -> Result<Reply> {
        let Some(survivor) = self.core.member(from) else {
            return Err(NodeError::not_applied(Code::Refused, format!("node {from} is not a member")));
        };
        // A recovery replaces the survivor's directory. So if that member still runs, a copy was recovered.
        if self.lanes.status(from, &survivor).await.is_ok() {
            tracing::warn!(member = %survivor, "request to stop ignored: it comes from a recovered copy");
            return Ok(Reply::OriginalRuns(survivor.peer));
        }
        self.lifecycle.fence();
        let cause = format!(
            "`quorate recover` has replaced its cluster with cluster {}, which continues from the data of {survivor}",
            hex(&by)
        );
        // This directory may have acknowledged entries that the survivor lacked.
        let fence = Fence {
            node_id: self.core.id,
            cause: cause.clone(),
            only_copy: true,
            superseded: true,
            ..Fence::default()
        };
        self.write(fence).await;
        self.lifecycle.fail_as(Failure::new(FailureKind::OnlyCopy, cause));
        Ok(Reply::Fenced)
    }

    /// Stops this server for good, because a person has removed it from its cluster.
    pub(crate) async fn removed_for_good(&self) {
        let node_id = self.core.id;
        let cause = format!("{} (node {node_id}) was removed from the cluster for good", self.core.info.name);
        let fence =
            Fence { node_id, cause: cause.clone(), only_copy: true, removed: true, ..Fence::default() };
        // The time limit ensures that the server exits even if its disk hangs.
        let _ = tokio::time::timeout(FENCE_TIMEOUT, self.write(fence)).await;
        // The request to remove this server may have come through it.
        tokio::time::sleep(REPLY_GRACE).await;
        self.lifecycle.fail_as(Failure::new(FailureKind::OnlyCopy, cause));
    }

    /// Writes the fence file and syncs it. Returns its content even if it cannot be written.
    async fn mark(&self, cause: String, only_copy: bool) -> Fence {
        // Both kinds of loss may have happened. The directory must then stay where it is.
        let only_copy = only_copy || self.state.log().overwritten().is_some();
        let mut peers: Vec<String> = self.core.members().into_values().map(|info| info.peer).collect();
        peers.extend(self.core.identity.seeds.iter().cloned());
        peers.retain(|peer| *peer != self.core.info.peer);
        peers.sort();
        peers.dedup();
        self.write(Fence { node_id: self.core.id, cause, peers, only_copy, ..Fence::default() }).await
    }

    async fn write(&self, fence: Fence) -> Fence {
        let mark = fence.clone();
        let fs = Arc::clone(self.state.fs());
        let dir = self.dir.clone();
        let written = self.state.blocking().run(move || mark.write_on(&*fs, &dir)).await;
        if let Err(error) = written.flatten() {
            tracing::error!(
                %error, file = fence::FILE,
                "cannot write the fence file, do not start this server with this directory again"
            );
        }
        fence
    }

    /// Returns the members that lost acknowledged entries, according to the primary.
    pub(crate) async fn reversions(&self) -> Vec<Reversion> {
        let asked = match self.core.leader() {
            Some(id) if id == self.core.id => return self.own_reversions(),
            Some(id) => self.core.member(id).map(|info| (id, info)),
            None => None,
        };
        let Some((id, info)) = asked else { return Vec::new() };
        match self.lanes.ask(id, &info, &Request::Reversions).await {
            Ok(Reply::Reversions(reversions)) => reversions,
            _ => Vec::new(),
        }
    }

    /// Returns the same list from this server's own records. On the primary.
    pub(crate) fn own_reversions(&self) -> Vec<Reversion> {
        self.core.acknowledged.reversions().borrow().clone()
    }

    /// Returns the reason why a member is not reliable, if it lost entries that it had
    /// acknowledged.
    pub(crate) fn reverted(&self, id: NodeId) -> Option<String> {
        let reversion = self.own_reversions().into_iter().find(|reversion| reversion.node_id == id)?;
        Some(self.describe_reversion(&reversion))
    }

    /// Describes for the operator what a member lost, and what to do.
    pub(crate) fn describe_reversion(&self, reversion: &Reversion) -> String {
        let id = reversion.node_id;
        let primary = self.core.name_of(leader_of(&reversion.evidence.vote));
        let who = format!("{} (node {id})", self.core.name_of(id));
        let what = describe(&reversion.evidence, &who, &primary);
        let next = if reversion.fenced {
            "It is fenced and has stopped"
        } else {
            "The primary sends it no more entries and asks it to stop"
        };
        format!(
            "{what}. {next}. Start it with --rejoin, so that it joins as a new replica; a local fault \
             detector does this by itself"
        )
    }
}

/// On the primary: logs which members lost entries, and asks them to fence themselves.
pub(crate) async fn watch(fencing: Arc<Fencing>) {
    let core = &fencing.core;
    let mut reversions = core.acknowledged.reversions();
    let mut logged = BTreeSet::new();
    let mut repeated = Instant::now();
    loop {
        core.acknowledged.forget_before(core.term());
        let repeats = repeated.elapsed() >= FENCE_AGAIN;
        let seen = reversions.borrow_and_update().clone();
        logged.retain(|id| seen.iter().any(|reversion| reversion.node_id == *id));
        let members = core.members();
        for reversion in seen {
            let id = reversion.node_id;
            let Some(info) = members.get(&id) else { continue };
            if logged.insert(id) {
                let Evidence { acknowledged, lacks, .. } = reversion.evidence;
                tracing::error!(
                    name = %info.name, node_id = id, acknowledged = show_log_id(Some(&acknowledged)),
                    lacks = show_log_id(Some(&lacks)),
                    "acknowledged log entries lost, fencing the server"
                );
            }
            if (reversion.fenced && !repeats) || !core.is_leader() {
                continue;
            }
            let lane = fencing.lanes.to(id, info);
            match lane.call(&Request::Fence(reversion.evidence), FENCE_TIMEOUT).await {
                Ok(Reply::Fenced) => {
                    tracing::info!(name = %info.name, node_id = id, "server fenced");
                    core.acknowledged.fenced(id);
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(name = %info.name, %error, "server not fenced yet, retrying"),
            }
        }
        if repeats {
            repeated = Instant::now();
        }
        core.acknowledged.retain(|id| members.contains_key(id));
        tokio::select! {
            biased;
            _ = reversions.changed() => {}
            () = core.pace(POLL) => {}
        }
    }
}

/// Describes the evidence in a sentence. `who` is the server that lost the entries.
fn describe(evidence: &Evidence, who: &str, primary: &str) -> String {
    format!(
        "{who} lost log entries that it had acknowledged: it acknowledged all entries up to {} to the \
         primary {primary}, but no longer has entry {}. Its disk lost them, or its directory was replaced by \
         an older copy",
        show_log_id(Some(&evidence.acknowledged)),
        show_log_id(Some(&evidence.lacks)),
    )
}

/// Returns the node id of the leader or candidate that a vote is for.
fn leader_of(vote: &Vote) -> NodeId {
    vote.leader_id.voted_for
}
