//! How the primary handles servers that report to it: new servers, members that have moved, and
//! removed servers that are still running.
//!
//! If two servers have the same name, address or node id, the second one is refused, and the
//! primary logs it. The cause is usually a configuration or a data directory that was copied to a
//! second host.
//!
//! A removed server gets no more entries, so it may never see the entry that removed it. The
//! primary notifies it once. In addition, the server asks as soon as it no longer hears a primary.
//! When it knows that it was removed, it stops serving. If a person has removed it for good, it exits.
//! Otherwise it keeps running, because it may be added again with its data.

mod conflicts;
mod removed_servers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_machine::Reader;
use quorate_machine::access::{AccessCommand, AccessReply};
use quorate_machine::delta::{ACCESS_SERVICE, Command, DeltaResult, SYSTEM_SERVICE};
use quorate_machine::secrets;
use quorate_machine::versions::VERSION_7;
use quorate_machine::{SystemCommand, SystemReply};
use quorate_service::codec;
use quorate_service::tables::Damage;
use quorate_storage::raft_types::{LogId, NodeId, NodeInfo};
use quorate_storage::state_machine::State;
use quorate_tls::{Issued, Keyring};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::Instant;

use self::conflicts::Conflicts;
use self::removed_servers::RemovedServers;
use super::changes::{CHANGE_TIMEOUT, Change, Changes};
use crate::error::{Code, NAME_TAKEN, NodeError};
use crate::message::{Found, JoinReply, JoinRequest, JoinWithToken, Removal, Request};
use crate::node::directory::join::check_name;
use crate::node::maintenance::checkpoints::Checkpoints;
use crate::node::peers::moves;
use crate::node::peers::reports::Reports;
use crate::node::requests::proposer::Proposer;
use crate::node::shared::core::{Core, RETRY_PAUSE};
use crate::node::shared::lanes::Lanes;
use crate::node::shared::log_ids::show_log_id;
use crate::sometimes;
use crate::subject::subject_of;
use crate::transport::server::note_refused;

/// A server that was just removed asks about its membership within this time.
const REPORT_WAIT: Duration = Duration::from_secs(2);
/// Time limit for the first answer from a new address.
const REACH: Duration = Duration::from_secs(3);

type Result<T> = std::result::Result<T, NodeError>;

/// The part that adds servers to the membership. Only the primary adds them.
pub(crate) struct Joins {
    core: Arc<Core>,
    lanes: Arc<Lanes>,
    state: State,
    proposer: Arc<Proposer>,
    changes: Arc<Changes>,
    reports: Arc<Reports>,
    checkpoints: Arc<Checkpoints>,
    removed: RemovedServers,
    conflicts: Conflicts,
    /// Held while a server is added, and from a final removal to its record. Otherwise the server could
    /// return between the two.
    additions: Mutex<()>,
    /// `None` if the cluster is not secured.
    keyring: Option<Keyring>,
}

impl Joins {
    #[expect(clippy::too_many_arguments, reason = "each is another part of the node")]
    pub(crate) fn new(
        core: Arc<Core>,
        lanes: Arc<Lanes>,
        state: State,
        proposer: Arc<Proposer>,
        changes: Arc<Changes>,
        reports: Arc<Reports>,
        checkpoints: Arc<Checkpoints>,
        keyring: Option<Keyring>,
    ) -> Self {
        let removed = RemovedServers::default();
        let conflicts = Conflicts::default();
        Self {
            core,
            lanes,
            state,
            proposer,
            changes,
            reports,
            checkpoints,
            removed,
            conflicts,
            additions: Mutex::default(),
            keyring,
        }
    }

    /// Returns the names of removed servers that are still running.
    pub(crate) fn removed_names(&self) -> Vec<String> {
        self.removed.names()
    }

    /// Keeps all servers from being added until the guard is dropped.
    pub(crate) async fn pause_additions(&self) -> MutexGuard<'_, ()> {
        self.additions.lock().await
    }

    /// Records that the replicas called `name` never return: those up to the node id `up_to`, or all. Before
    /// cluster version 7, nothing is recorded.
    pub(crate) async fn remove_for_good(&self, name: &str, up_to: Option<NodeId>) -> Result<()> {
        self.proposer.caught_up_with(self.core.term()).await?;
        if self.read(|reader| Ok(reader.versions().cluster))? < VERSION_7 {
            return Ok(());
        }
        let command = SystemCommand::RemoveForGood { name: name.to_owned(), up_to };
        self.run_system(&command).await?;
        while let Some((id, _)) = self.removed.named(name) {
            self.removed.forget(id);
        }
        Ok(())
    }

    /// Fails if a person has removed the replica `id` of the server `name` for good.
    async fn check_may_return(&self, name: &str, id: NodeId) -> Result<()> {
        // A new primary may not have applied the record yet.
        self.proposer.caught_up_with(self.core.term()).await?;
        if !self.read(|reader| reader.is_removed_for_good(name, id))? {
            return Ok(());
        }
        let text = format!(
            "{name} (node {id}) was removed from the cluster for good. To add the server again, start it with \
             an empty data directory"
        );
        Err(NodeError::not_applied(Code::Refused, text))
    }

    /// Adds a learner. With `seen`, only if the membership still has that log id.
    async fn add(&self, id: NodeId, info: &NodeInfo, seen: Option<LogId>) -> Result<LogId> {
        let _adding = self.additions.lock().await;
        self.check_may_return(&info.name, id).await?;
        self.checkpoints.prevent_replay(Instant::now() + CHANGE_TIMEOUT).await?;
        let added =
            self.changes.submit(Change::AddNodes(BTreeMap::from([(id, info.clone())])), true, seen).await?;
        tracing::info!(node_id = id, name = %info.name, peer = %info.peer, "learner added");
        Ok(added)
    }

    /// Assigns a node id to a joining server.
    pub(crate) async fn admit(&self, request: JoinRequest) -> Result<JoinReply> {
        self.check_newcomer(&request).await?;
        Ok(self.join_reply(self.allocate_node_id(&request.info.name).await?))
    }

    async fn check_newcomer(&self, request: &JoinRequest) -> Result<()> {
        // A token is a valid name, and the name goes into the log.
        secrets::refuse("the server's name", &request.info.name)
            .map_err(|text| NodeError::not_applied(Code::BadRequest, text))?;
        check_name(&request.info.name)?;
        self.check_services(&request.services)?;
        if let Some(former) = request.former {
            self.check_may_return(&request.info.name, former).await?;
        }
        self.check_name_free(&request.info, 0)
    }

    fn join_reply(&self, node_id: NodeId) -> JoinReply {
        let peers = self.core.members().into_values().map(|info| info.peer).collect();
        JoinReply { cluster: self.lanes.cluster(), node_id, peers }
    }

    /// Assigns a node id to a server that joins with a token, and signs its certificate.
    pub(crate) async fn admit_with_token(&self, request: JoinWithToken) -> Result<(JoinReply, Issued)> {
        let Some(keyring) = &self.keyring else {
            let text = "this cluster is not secured: start the server without --token-file";
            return Err(NodeError::not_applied(Code::Refused, text));
        };
        let JoinWithToken { join, secret, public_key } = &request;
        let hash = secret.hash();
        let request = secret.hash_with(&codec::encode(&(join, public_key)));
        // A new primary may not have applied the token yet, and its refusal would be final.
        let term = self.core.metrics.borrow_watched().current_term;
        self.proposer.caught_up_with(term).await?;
        let earlier = self.read(|reader| reader.admitted(&request))?;
        // The state records a new member a moment later than the membership does.
        if earlier.is_none_or(|id| self.core.member(id).is_some()) {
            // An unknown peer must neither write to the log, nor learn anything from an error.
            self.check_token(&hash)?;
        }
        // A wrong configuration must not use up the token.
        self.check_newcomer(join).await?;
        let node_id = match earlier {
            Some(id) => id,
            None => self.allocate_node_id(&join.info.name).await?,
        };
        // A repeated request goes through the log, too: only a new entry shows whether it has expired.
        let node_id = self.use_token(hash, request, node_id).await?;
        let subject = subject_of(self.core.identity.cluster_id.clone(), node_id, &join.info);
        let issued = keyring.admit(&subject, public_key);
        let issued = issued.map_err(|error| NodeError::not_applied(Code::Refused, error.to_string()))?;
        tracing::info!(name = subject.name, node_id = subject.node_id, "certificate signed for a new server");
        Ok((self.join_reply(node_id), issued))
    }

    /// Returns `node_id`, or the node id that an earlier attempt of the same request got.
    async fn use_token(&self, hash: [u8; 32], request: [u8; 32], node_id: NodeId) -> Result<NodeId> {
        Ok(match self.run(&AccessCommand::AdmitServer { hash, request, node_id }).await? {
            AccessReply::Admitted(first) => first,
            AccessReply::Done => node_id,
        })
    }

    fn check_token(&self, hash: &[u8; 32]) -> Result<()> {
        if let Some(expires) = self.read(|reader| reader.server_token_expiry(hash))? {
            return self.reports.check_token_expiry(expires);
        }
        let text = "the token is unknown, was used up or has expired: create one with `quorate token create \
                    --server`";
        Err(NodeError::not_applied(Code::Refused, text)).inspect_err(note_refused)
    }

    /// Fails if the cluster is secured, and the node `id` was removed from it.
    pub(crate) fn check_not_removed(&self, id: NodeId) -> Result<()> {
        let is_outside = self.keyring.is_some() && !self.core.may_be_member(id);
        if !is_outside || !self.read(|reader| reader.has_joined(id))? {
            return Ok(());
        }
        let text = format!(
            "node {id} was removed from the cluster. To join as a new replica, run `quorate token create \
             --server`, and pass the token with --token-file"
        );
        Err(NodeError::not_applied(Code::Refused, text)).inspect_err(note_refused)
    }

    /// Records the new members of a secured cluster. Without the record, a removed server would look
    /// like one that has just got its certificate.
    pub(crate) async fn record_members(&self) -> Result<()> {
        if self.keyring.is_none() || !self.core.is_leader() {
            return Ok(());
        }
        for (node_id, info) in self.core.members() {
            if !self.read(|reader| reader.has_joined(node_id))? {
                self.run(&AccessCommand::Joined { node_id, name: info.name }).await?;
            }
        }
        Ok(())
    }

    fn read<R>(&self, read: impl FnOnce(&Reader<'_>) -> std::result::Result<R, Damage>) -> Result<R> {
        let found = self.state.read(read).and_then(|found| found.map_err(std::io::Error::other));
        found.map_err(|error| NodeError::not_applied(Code::Failed, error.to_string()))
    }

    async fn run(&self, command: &AccessCommand) -> Result<AccessReply> {
        let command = Command::sessionless(ACCESS_SERVICE, codec::encode(command));
        let outcome = self.proposer.propose_here(command, Instant::now() + CHANGE_TIMEOUT).await?;
        match outcome.result {
            DeltaResult::Reply(reply) => codec::decode(&reply).map_err(unexpected),
            DeltaResult::Refused(refusal) => Err(NodeError::not_applied(Code::Refused, refusal.detail)),
            other => Err(unexpected(other)),
        }
    }

    /// Refuses a server whose program lacks a service. Its state would silently differ from the
    /// others.
    fn check_services(&self, has: &[String]) -> Result<()> {
        let mut lacks = self.state.registry().names();
        let versions = self.read(|reader| Ok(reader.versions().clone()))?;
        lacks.retain(|name| !has.contains(name) && versions.of(name).is_some());
        if lacks.is_empty() {
            return Ok(());
        }
        let text = format!(
            "its program lacks services that this cluster runs: {}. Start it with the same program as the \
             other servers",
            lacks.join(", ")
        );
        Err(NodeError::not_applied(Code::Refused, text))
    }

    async fn allocate_node_id(&self, name: &str) -> Result<NodeId> {
        match self.run_system(&SystemCommand::AllocateNodeId { name: name.to_owned() }).await? {
            SystemReply::NodeId(id) => Ok(id),
            other => Err(unexpected(other)),
        }
    }

    async fn run_system(&self, command: &SystemCommand) -> Result<SystemReply> {
        let command = Command::sessionless(SYSTEM_SERVICE, codec::encode(command));
        let outcome = self.proposer.propose_here(command, Instant::now() + CHANGE_TIMEOUT).await?;
        match outcome.result {
            DeltaResult::Reply(reply) => codec::decode(&reply).map_err(unexpected),
            other => Err(unexpected(other)),
        }
    }

    /// Adds the server to the membership, or updates its addresses there.
    pub(crate) async fn announced(&self, id: NodeId, info: NodeInfo) -> Result<()> {
        match self.core.member(id) {
            Some(known) if known == info => {
                // The move may have committed after its request had failed.
                if self.is_membership_committed() {
                    self.lanes.found(id, &known, &info.peer);
                }
                Ok(())
            }
            Some(known) => self.record_move(id, &known, info).await,
            None => {
                self.check_not_removed(id)?;
                self.check_may_enter(&info, id).await?;
                self.add(id, &info, None).await?;
                self.record_members().await
            }
        }
    }

    fn is_membership_committed(&self) -> bool {
        let metrics = self.core.metrics.borrow_watched();
        metrics.membership_config.log_id() == metrics.committed_membership_config.log_id()
    }

    /// Changes the addresses of a member. If the other voters can commit that alone, the new address gets
    /// entries only afterwards. A replica that was left at the old one can then win no election.
    async fn record_move(&self, id: NodeId, known: &NodeInfo, info: NodeInfo) -> Result<()> {
        self.check_has_left(id, known, &info).await?;
        let is_needed = !self.core.quorum().is_met(|voter| *voter != id && self.core.alive(*voter));
        if !is_needed && id != self.core.id && known.peer != info.peer {
            // Otherwise the member would never learn of its move, and could not return to the old address.
            let patience = REACH + self.core.contacts.time_to_connect();
            let answer = self.lanes.dial_anew(id, info.peer.clone()).call(&Request::Clock, patience).await;
            if let Err(error) = answer {
                let text = format!("the primary cannot reach the new address of {}: {error}", info.name);
                return Err(NodeError::not_applied(Code::Failed, text).retry_after(500));
            }
        }
        // Recording an unchanged address lets the existing link follow a later one.
        let meanwhile = if is_needed { info.peer.clone() } else { self.lanes.address_of(id, known) };
        self.lanes.found(id, known, &meanwhile);
        self.changes.submit(Change::SetNodes(BTreeMap::from([(id, info.clone())])), true, None).await?;
        self.lanes.found(id, known, &info.peer);
        tracing::info!(node_id = id, name = %info.name, peer = %info.peer, url = %info.url, "peer address changed");
        Ok(())
    }

    /// Like [`Self::check_name_free`], for a server that stops at a final refusal. Heartbeats only
    /// show the past, so the refusal is final only if the other member answers now.
    async fn check_may_enter(&self, info: &NodeInfo, id: NodeId) -> Result<()> {
        let Err(refusal) = self.check_name_free(info, id) else { return Ok(()) };
        for (other, known) in self.core.members() {
            if clashes(&known, info)
                && (other == self.core.id || self.lanes.status(other, &known).await.is_ok())
            {
                return Err(refusal);
            }
        }
        Err(refusal.retry_after(500))
    }

    /// Checks that no other live member has the name or the address.
    fn check_name_free(&self, info: &NodeInfo, id: NodeId) -> Result<()> {
        for (other, known) in self.core.members() {
            if other != id && clashes(&known, info) && self.core.alive(other) {
                let text = format!(
                    "{} at {} (node {other}) {NAME_TAKEN}. Give the new server another name and \
                     address, or stop the other one first",
                    known.name, known.peer
                );
                // A joining server may be that member itself, wiped and restarted. Its old replica
                // counts as alive for a while.
                let patience = if id == 0 { self.core.recent() } else { Duration::ZERO };
                return Err(self.refuse_conflict(info, text, patience));
            }
        }
        Ok(())
    }

    /// Checks that a member that reports a new address no longer answers at the old one. Otherwise
    /// its directory was copied, and both copies would vote.
    async fn check_has_left(&self, id: NodeId, known: &NodeInfo, info: &NodeInfo) -> Result<()> {
        let has_left = if id == self.core.id {
            info.peer == self.core.info.peer
        } else {
            known.peer == info.peer || !self.lanes.answers_at(id, &known.peer).await
        };
        if has_left {
            return Ok(());
        }
        let text = format!(
            "{} (node {id}) still answers at {}, so the server at {} has a copy of its data directory. Two \
             servers must not have the same node id: stop one of them, and delete the directory of the copy",
            known.name, known.peer, info.peer
        );
        Err(self.refuse_conflict(info, text, Duration::ZERO))
    }

    /// Creates the error, and logs the refusal if it has lasted for `patience`.
    fn refuse_conflict(&self, info: &NodeInfo, text: String, patience: Duration) -> NodeError {
        if self.conflicts.should_log(info, patience, Instant::now()) {
            let name = &info.name;
            let peer = &info.peer;
            let url = &info.url;
            tracing::warn!(
                %name, %peer, %url, why = %text,
                "refused a second server with the same name or address"
            );
        }
        NodeError::not_applied(Code::Refused, text)
    }

    /// Answers a server that asks whether it is still a member, and records its new address if it
    /// is.
    ///
    /// The proof of a removal is a committed membership without the server. It is valid if this
    /// primary has committed at least as much as the server knows, because then no later membership
    /// that the server knows can be committed any more (Ongaro 2014, §3.6.3). The answer does no
    /// harm if this primary has been deposed in the meantime: if the server is added again, it
    /// hears that from the new primary.
    pub(crate) async fn still_member(&self, sender: Found, known: Option<LogId>) -> Result<Option<Removal>> {
        moves::check_not_left_behind(&self.core, &sender)
            .map_err(|refusal| self.refuse_conflict(&sender.info, refusal.detail, Duration::ZERO))?;
        let Found { node_id: id, info, .. } = sender;
        if self.core.member(id).is_some() {
            self.announced(id, info).await?;
            return Ok(None);
        }
        let is_final = self.read(|reader| reader.is_removed_for_good(&info.name, id))?;
        let removal = {
            let metrics = self.core.metrics.borrow_watched();
            let committed = &metrics.committed_membership_config;
            if metrics.local_committed < known || committed.membership().get_node(&id).is_some() {
                let text = "the primary does not know yet which membership is committed; ask again";
                return Err(NodeError::not_applied(Code::NoPrimary, text).retry_after(100));
            }
            let others = committed.membership().nodes().filter(|(other, _)| **other != self.core.id);
            let mut urls = vec![self.core.info.url.clone()];
            urls.extend(others.map(|(_, info)| info.url.clone()));
            Removal { membership: show_log_id(committed.log_id().as_ref()), urls, is_final }
        };
        if is_final {
            self.removed.forget(id);
        } else {
            self.removed.note(id, info);
        }
        Ok(Some(removal))
    }

    /// Adds a removed server that is still running as a learner again, with its data, if the
    /// membership's log id is still `seen`. Returns the new log id of the membership.
    pub(crate) async fn take_back(&self, name: &str, seen: LogId) -> Result<LogId> {
        let patience = Instant::now() + REPORT_WAIT + self.core.contacts.time_to_connect();
        let (id, info) = loop {
            match self.removed.named(name) {
                Some(server) => break server,
                None if Instant::now() >= patience => return Err(self.core.not_found(name)),
                None => tokio::time::sleep(RETRY_PAUSE).await,
            }
        };
        if self.core.member(id).is_some() {
            // The server is a member again already.
            self.removed.forget(id);
            return Ok(seen);
        }
        self.check_name_free(&info, id)?;
        let taken = self.add(id, &info, Some(seen)).await?;
        sometimes::TAKEN_BACK.reach();
        self.removed.forget(id);
        Ok(taken)
    }
}

fn clashes(one: &NodeInfo, other: &NodeInfo) -> bool {
    one.name == other.name || one.peer == other.peer
}

fn unexpected(reply: impl std::fmt::Debug) -> NodeError {
    NodeError::unknown(Code::Failed, format!("unexpected reply: {reply:?}"))
}
