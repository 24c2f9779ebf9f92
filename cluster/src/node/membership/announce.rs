//! Keeps this server's addresses in the membership up to date. While this server hears no primary,
//! it also asks whether it is still a member, and whether another process is that member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_storage::state_machine::State;

use super::joins::Joins;
use crate::contacts::SHORT_PATIENCE;
use crate::error::{Code, NodeError};
use crate::message::{Found, Reply, Request};
use crate::node::consensus::fencing::Fencing;
use crate::node::directory::copy_mark::CopyMark;
use crate::node::directory::move_mark;
use crate::node::peers::member_search::MemberSearch;
use crate::node::peers::moves;
use crate::node::shared::core::Core;
use crate::node::shared::lanes::Lanes;
use crate::node::shared::lifecycle::Lifecycle;
use crate::transport::lane::CallError;

/// Time limit for one request to one peer. Slow links add to it.
const ATTEMPT: Duration = Duration::from_secs(5);
/// Pause after each round.
const PAUSE: Duration = Duration::from_millis(300);

/// How this server appears in the latest membership that it has.
enum Listing {
    /// It has no membership yet, so it is a new server.
    New,
    /// It is a member, but with other addresses.
    Moved,
    /// It is a member with its current addresses. Or it is missing: the membership may come from a
    /// snapshot that is older than this server's membership.
    Settled,
}

/// The part that reports this server to the cluster.
pub(crate) struct Announcer {
    core: Arc<Core>,
    lifecycle: Arc<Lifecycle>,
    lanes: Arc<Lanes>,
    search: Arc<MemberSearch>,
    /// Handles the report if this server itself is the primary.
    joins: Arc<Joins>,
    fencing: Arc<Fencing>,
    state: State,
    /// The last error that was logged for each address.
    logged: BTreeMap<String, String>,
}

impl Announcer {
    pub(crate) fn new(
        core: Arc<Core>,
        lifecycle: Arc<Lifecycle>,
        lanes: Arc<Lanes>,
        search: Arc<MemberSearch>,
        joins: Arc<Joins>,
        fencing: Arc<Fencing>,
        state: State,
    ) -> Self {
        Self { core, lifecycle, lanes, search, joins, fencing, state, logged: BTreeMap::new() }
    }

    /// Runs until the node stops or the cluster refuses this server.
    pub(crate) async fn run(mut self) {
        // Without the mark, the cluster errs on the safe side: it refuses a return to the old address.
        let was_moving = move_mark::exists(&self.state, self.core.id).await.unwrap_or(false);
        self.core.is_moving.store(was_moving, Ordering::Relaxed);
        let mut is_first_round = true;
        loop {
            self.update_move_mark().await;
            // The copy of a single server is its own primary at once.
            let is_in_doubt = std::mem::take(&mut is_first_round) || self.core.working_leader().is_none();
            if is_in_doubt && let Some(original) = self.find_original().await {
                return self.stop_as_copy(original).await;
            }
            let listing = self.listing();
            let result = match listing {
                Listing::New => self.announce().await,
                Listing::Settled if self.core.working_leader().is_some() => {
                    self.core.note_removal(None);
                    // The previous primary may have failed right after it added a member.
                    self.joins.record_members().await
                }
                Listing::Moved | Listing::Settled => self.ask_listing().await,
            };
            if let Err(e) = result {
                // A refusal that may be retried is not final. Nor is any refusal while this server
                // appears as a settled member: then it waits for the other members.
                let is_final = e.code == Code::Refused && e.retry_after_ms.is_none();
                if is_final && !matches!(listing, Listing::Settled) {
                    let cause = format!("this server cannot take part in its cluster: {}", e.detail);
                    return self.lifecycle.fail(cause);
                }
                tracing::debug!(error = %e, "reporting this server to the cluster failed, retrying");
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn update_move_mark(&self) {
        let is_moving = match self.listing() {
            Listing::Moved => true,
            Listing::Settled if self.core.working_leader().is_some() => false,
            Listing::New | Listing::Settled => return,
        };
        if is_moving != self.core.is_moving.load(Ordering::Relaxed) {
            match move_mark::set(&self.state, self.core.id, is_moving).await {
                Ok(()) => self.core.is_moving.store(is_moving, Ordering::Relaxed),
                Err(error) => tracing::debug!(%error, "cannot update the mark of a move, retrying"),
            }
        }
    }

    /// Returns this member's address in the membership, if another process answers there as this member.
    async fn find_original(&self) -> Option<String> {
        let listed = self.core.member(self.core.id)?.peer;
        let lane = self.lanes.dial_anew(self.core.id, listed.clone());
        moves::has_other_process(&self.core, &lane, self.core.id, self.core.boot_id).await.then_some(listed)
    }

    async fn stop_as_copy(&self, original: String) {
        self.lifecycle.fail(CopyMark::set(&self.state, self.core.id, original).await);
    }

    fn listing(&self) -> Listing {
        let metrics = self.core.metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        match membership.get_node(&self.core.id) {
            Some(info) if *info != self.core.info => Listing::Moved,
            None if membership.nodes().next().is_none() => Listing::New,
            _ => Listing::Settled,
        }
    }

    async fn announce(&mut self) -> Result<(), NodeError> {
        if self.core.is_leader() {
            return self.joins.announced(self.core.id, self.core.info.clone()).await;
        }
        let request = Request::Announce { node_id: self.core.id, info: self.core.info.clone() };
        match self.ask_anybody(&request).await? {
            Reply::Announced => Ok(()),
            _ => Err(another_question()),
        }
    }

    /// Asks whether this server is still a member, and reports its addresses.
    async fn ask_listing(&mut self) -> Result<(), NodeError> {
        if self.core.working_leader() == Some(self.core.id) {
            return self.joins.announced(self.core.id, self.core.info.clone()).await;
        }
        let membership = *self.core.metrics.borrow_watched().membership_config.log_id();
        let Found { node_id, info, listed_in } = moves::here(&self.core);
        let request =
            Request::StillMember { node_id, info, membership, listed_in, boot_id: Some(self.core.boot_id) };
        match self.ask_anybody(&request).await? {
            Reply::StillMember(removal) => {
                let is_final = removal.as_ref().is_some_and(|removal| removal.is_final);
                self.core.note_removal(removal);
                if is_final {
                    self.fencing.removed_for_good().await;
                }
            }
            Reply::OriginalRuns(original) => self.stop_as_copy(original).await,
            _ => return Err(another_question()),
        }
        Ok(())
    }

    /// Sends the request to one address after the other until a server answers. A slow address delays the next
    /// one only briefly, and its answer still counts. A server of another cluster may have one of the addresses
    /// by now. That is an error only if it is true of all of them.
    async fn ask_anybody(&mut self, request: &Request) -> Result<Reply, NodeError> {
        let peers = self.search.candidates().await;
        let mut last = NodeError::not_applied(Code::NotFound, "no peer address is known");
        let mut ours = peers.len();
        let limit = ATTEMPT + 2 * self.core.contacts.time_to_connect();
        let lanes = Arc::clone(&self.lanes);
        let ask = async |peer: String| (peer.clone(), lanes.dial_anew(0, peer).call(request, limit).await);
        let mut untried = peers.clone().into_iter();
        let mut attempts = FuturesUnordered::new();
        let mut has_member_answered = false;
        loop {
            attempts.extend(untried.next().map(&ask));
            let (peer, answer) = match tokio::time::timeout(SHORT_PATIENCE, attempts.next()).await {
                Ok(Some(attempt)) => attempt,
                Ok(None) => break,
                // The silent ones are probably down, and that member may know a primary by now.
                Err(_) if has_member_answered && untried.len() == 0 => break,
                Err(_) => continue,
            };
            let is_answer = matches!(answer, Err(CallError::Peer(_)));
            let error = match answer {
                Ok(reply) => return Ok(reply),
                Err(CallError::Peer(e)) => e,
                Err(e) => NodeError::not_applied(Code::NoPrimary, e.to_string()),
            };
            match error.code {
                Code::Refused => return Err(error),
                // An empty server asks for a retry: it may become a member.
                Code::Misdirected if error.retry_after_ms.is_none() => ours -= 1,
                _ => {}
            }
            let foreign = matches!(error.code, Code::Misdirected | Code::BadRequest | Code::Failed);
            has_member_answered |= is_answer && !foreign;
            if foreign
                && self.logged.insert(peer.clone(), error.detail.clone()).as_ref() != Some(&error.detail)
            {
                tracing::warn!(%peer, %error, "peer address is not usable for this cluster");
            }
            last = error;
        }
        if ours == 0 && !peers.is_empty() {
            let text = format!(
                "none of the servers at {} belongs to this server's cluster: {}",
                peers.join(", "),
                last.detail
            );
            return Err(NodeError::not_applied(Code::Refused, text));
        }
        Err(last)
    }
}

fn another_question() -> NodeError {
    NodeError::not_applied(Code::Failed, "the peer sent a reply of the wrong type")
}
