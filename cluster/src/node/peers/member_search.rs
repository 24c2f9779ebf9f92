//! How members find each other while there is no primary, even if all of them have new addresses.
//!
//! While a server hears no primary, it looks for the other members at their addresses in the
//! membership, at the addresses that it got when it joined, at those of `--join`, and at those that
//! other members report. It asks each server that answers for its identity and for the addresses of
//! the others. Only servers of this cluster answer, because each frame names the cluster. A found
//! member must have the node id and the name that the membership lists. Raft then uses the new
//! address ([`Addresses`]) until a primary records it in the membership.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quorate_storage::raft_types::{NodeId, NodeInfo};

use super::moves;
use super::not_found::NotFound;
use crate::error::{Code, NodeError};
use crate::message::{Found, Reply, Request};
use crate::node::shared::core::Core;
use crate::node::shared::lanes::Lanes;
use crate::node::shared::missing_members::MissingMember;
use crate::repeated::Repeated;
use crate::transport::lane::CallError;

/// Interval between two rounds of the search.
const PAUSE: Duration = Duration::from_millis(500);
/// Time limit for one answer, with the opening of its connection.
const ATTEMPT: Duration = Duration::from_secs(5);
/// Interval at which the missing members are logged.
const REPORT: Duration = Duration::from_secs(10);
/// Maximum number of addresses from other members that a server tries.
const MAX_NAMED: usize = 64;

/// The part that looks for members that have moved.
pub(crate) struct MemberSearch {
    core: Arc<Core>,
    lanes: Arc<Lanes>,
    /// The addresses of `--join`.
    join: Vec<String>,
    warnings: Repeated,
}

/// The last result at each address: the member there and the addresses that it knows, or why there is none.
type Results = BTreeMap<String, Result<(NodeId, Vec<Found>), NotFound>>;

/// Looks for the other members whenever this server hears no primary.
pub(crate) async fn run(search: Arc<MemberSearch>) {
    loop {
        search.core.pace(PAUSE).await;
        if search.is_needed() {
            search.search().await;
        }
        search.core.last_search.end();
    }
}

impl MemberSearch {
    pub(crate) fn new(core: Arc<Core>, lanes: Arc<Lanes>, join: Vec<String>) -> Self {
        Self { core, lanes, join, warnings: Repeated::every(REPORT) }
    }

    /// Returns the addresses, other than its own, where this server looks for others: the members'
    /// addresses first.
    pub(crate) async fn candidates(&self) -> Vec<String> {
        let hints = self.core.identity.seeds.iter().chain(&self.join);
        let hints = join_all(hints.map(|peer| self.lanes.resolve(peer))).await;
        let others = self.core.members().into_iter().filter(|(id, _)| *id != self.core.id);
        let mut peers = Vec::new();
        for (id, info) in others {
            peers.push(self.lanes.address_of(id, &info));
            peers.push(info.peer);
        }
        peers.extend(hints.into_iter().flatten());
        peers.extend(self.core.last_search.round().named.iter().cloned());
        let mut seen = BTreeSet::from([self.core.info.peer.clone()]);
        peers.retain(|peer| seen.insert(peer.clone()));
        peers
    }

    fn is_needed(&self) -> bool {
        let core = &self.core;
        let alone = core.voters().iter().all(|id| *id == core.id);
        core.working_leader().is_none() && !core.is_removed() && !alone
    }

    /// Asks at all addresses again and again. Each is asked on its own, so that a slow answer counts, and a silent
    /// address delays no other.
    async fn search(&self) {
        let mut attempts = FuturesUnordered::new();
        let mut asked = BTreeSet::new();
        let mut results = Results::new();
        while self.is_needed() {
            let candidates = self.candidates().await;
            results.retain(|peer, _| candidates.contains(peer));
            attempts.extend(
                candidates.into_iter().filter(|peer| asked.insert(peer.clone())).map(|it| self.ask(it)),
            );
            let mut pause = pin!(self.core.pace(PAUSE));
            loop {
                tokio::select! {
                    biased;
                    Some((peer, result)) = attempts.next() => {
                        asked.remove(&peer);
                        results.insert(peer, result);
                        self.record(&results);
                    }
                    () = &mut pause => break,
                }
            }
            if self.is_needed() {
                self.report();
            }
        }
    }

    async fn ask(&self, peer: String) -> (String, Result<(NodeId, Vec<Found>), NotFound>) {
        let result = match self.meet(&peer).await {
            Ok((here, known)) => self.recognize(&here).await.map(|()| (here.node_id, known)),
            Err(cause) => Err(cause),
        };
        (peer, result)
    }

    /// Records which members are missing, and which further addresses the others know.
    fn record(&self, results: &Results) {
        let found = || results.values().flatten();
        let mut missing = Vec::new();
        for (node_id, info) in self.core.members() {
            if node_id == self.core.id || found().any(|(id, _)| *id == node_id) {
                continue;
            }
            let peer = self.lanes.address_of(node_id, &info);
            let cause = match results.get(&peer) {
                _ if peer == self.core.info.peer => NotFound::OwnAddress.to_string(),
                Some(Ok(_)) => NotFound::OtherMember.to_string(),
                // A new connection takes longer than an open one, and that result may be from before its start.
                Some(Err(NotFound::Unreachable { .. } | NotFound::TimedOut { .. }))
                    if self.core.contacts.answers(node_id) =>
                {
                    continue;
                }
                Some(Err(cause)) => cause.to_string(),
                // The first answer may still arrive.
                None => continue,
            };
            missing.push(MissingMember { name: info.name, node_id, peer, cause });
        }
        let failures = results.iter().filter_map(|(peer, result)| Some((peer, result.as_ref().err()?)));
        let elsewhere = failures.filter(|(peer, _)| missing.iter().all(|member| member.peer != **peer));
        let mut round = self.core.last_search.round();
        round.others = elsewhere.map(|(peer, cause)| (peer.clone(), cause.to_string())).collect();
        round.missing = missing;
        for known in found().flat_map(|(_, known)| known) {
            if round.named.len() < MAX_NAMED {
                round.named.insert(known.info.peer.clone());
            }
        }
    }

    /// Asks the server at an address for its identity and for the addresses of the other members.
    async fn meet(&self, peer: &str) -> Result<(Found, Vec<Found>), NotFound> {
        let here = moves::here(&self.core);
        match self.lanes.dial_anew(0, peer.to_owned()).call(&Request::Meet(here), ATTEMPT).await {
            Ok(Reply::Met { here, known }) => Ok((here, known)),
            Ok(_) => Err(NotFound::WrongReply),
            Err(CallError::Unreachable { cause, .. } | CallError::Lost { cause, .. }) => {
                Err(NotFound::Unreachable { cause })
            }
            Err(CallError::TimedOut { after, .. }) => Err(NotFound::TimedOut { after }),
            Err(CallError::Peer(error)) => Err(NotFound::Refused(error)),
        }
    }

    /// Answers a member that looks for the others, and records its address.
    pub(crate) async fn met(&self, from: NodeId, sender: &Found) -> Result<Reply, NodeError> {
        if from != sender.node_id {
            return Err(NodeError::not_applied(Code::BadRequest, "a server may report only its own address"));
        }
        moves::check_not_left_behind(&self.core, sender)?;
        // An unknown server may have a newer membership than this one, so it gets an answer as
        // well.
        if let Err(cause) = self.recognize(sender).await {
            tracing::debug!(
                node_id = from, peer = %sender.info.peer, %cause,
                "an unrecognized server is looking for members"
            );
        }
        let known = self.core.members().into_iter().map(|(node_id, mut info)| {
            info.peer = self.lanes.address_of(node_id, &info);
            Found { node_id, info, listed_in: None }
        });
        let known = known.filter(|found| found.node_id != self.core.id).collect();
        Ok(Reply::Met { here: moves::here(&self.core), known })
    }

    /// Records the address of a member. Its node id and name must be those of the membership, and
    /// it must no longer answer at its old address. Otherwise its directory was copied, and the
    /// copy must not get its messages.
    async fn recognize(&self, found: &Found) -> Result<(), NotFound> {
        let Found { node_id, info: NodeInfo { name, peer, .. }, .. } = found;
        moves::check_not_left_behind(&self.core, found).map_err(NotFound::Refused)?;
        if *node_id == self.core.id {
            if *peer == self.core.info.peer {
                return Err(NotFound::Itself);
            }
            return Err(NotFound::OwnCopy { node_id: *node_id, name: name.clone() });
        }
        match self.core.member(*node_id) {
            None => Err(NotFound::Unlisted { node_id: *node_id, name: name.clone() }),
            Some(known) if known.name != *name => {
                Err(NotFound::Renamed { node_id: *node_id, name: name.clone(), listed: known.name })
            }
            // The primary commits the move first.
            Some(_) if self.core.working_leader().is_some() => Ok(()),
            Some(known) => {
                let before = self.lanes.address_of(*node_id, &known);
                if before != *peer && self.lanes.answers_at(*node_id, &before).await {
                    return Err(NotFound::Copied { node_id: *node_id, name: name.clone(), before });
                }
                if self.lanes.found(*node_id, &known, peer) {
                    tracing::info!(%name, node_id, %peer, was = %known.peer, "peer address changed");
                }
                Ok(())
            }
        }
    }

    /// Logs which members this server cannot find, at most once in [`REPORT`].
    fn report(&self) {
        let Some(text) = self.core.describe_missing() else { return };
        // When all servers start together, the first rounds find nobody.
        if self.core.started.elapsed() >= self.core.recent() && self.warnings.note().is_some() {
            tracing::warn!(cause = text, "no leader: members not found, searching");
        }
    }
}
