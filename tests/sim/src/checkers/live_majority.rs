//! The manager never removes a live majority. Each change that it asks for
//!
//! - leaves voters of whom a majority runs, and
//! - removes no server with which the primary is in contact.
//!
//! This checks the requests, not their effect, because the primary refuses some bad changes itself.
//! A manager cannot know what has happened since it last asked for the status, so that is not held
//! against it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_api::membership::{MemberOp, MembersChange};
use quorate_ports::client::Execute;
use quorate_storage::raft_types::{NodeId, StoredMembership, term_of};
use tokio::sync::watch;

use crate::cluster::Cluster;
use crate::world::{self, Broken, Process};

const RULE: &str = "the manager never removes a live majority";

thread_local! {
    /// By name: since when a server has had no process.
    static DOWN: RefCell<BTreeMap<&'static str, Duration>> = RefCell::default();
}

/// Records the process of a server.
pub(crate) fn launched(server: Process) {
    let name = server.host().name();
    DOWN.with_borrow_mut(|down| down.remove(name));
    server.on_exit(move || DOWN.with_borrow_mut(|down| down.extend([(name, world::now())])));
}

/// Wraps an HTTP client, and checks the changes of the membership that it sends.
pub(crate) fn checked(cluster: &'static Cluster, execute: Execute) -> Execute {
    // The truth when the client sent the last request for the status that was answered.
    let looked = watch::Sender::new(Truth::default());
    std::sync::Arc::new(move |request| {
        let (path, body) = (request.url().path(), request.body().and_then(reqwest::Body::as_bytes));
        if let ("/v1/cluster/members", Some(body)) = (path, body) {
            let change = serde_json::from_slice(body).expect("the manager sends a valid change");
            check(cluster, &looked.borrow(), &change).unwrap_or_else(world::fail);
        }
        let truth = (path == "/v1/cluster").then(|| Truth::now(cluster));
        let (answer, looked) = (execute(request), looked.clone());
        Box::pin(async move {
            let answer = answer.await?;
            if let Some(truth) = truth {
                looked.send_replace(truth);
            }
            Ok(answer)
        })
    })
}

#[derive(Default)]
struct Truth {
    at: Duration,
    /// For the term of each server that believes that it leads: the members that it has just heard.
    heard: BTreeMap<u64, BTreeSet<NodeId>>,
}

impl Truth {
    fn now(cluster: &Cluster) -> Self {
        let just = cluster.config.timing.recent().as_millis() as u64 / 2;
        let statuses =
            cluster.machines.iter().filter_map(|machine| machine.inspect(|node| node.status().ok())?);
        let heard = statuses.filter(|status| !status.heard.is_empty()).map(|mut status| {
            status.heard.retain(|id| status.silent_ms.get(id).copied().flatten().is_some_and(|ms| ms < just));
            (status.term, status.heard)
        });
        Self { at: world::now(), heard: heard.collect() }
    }

    /// Whether all primaries have certainly been in contact with `id` from then until now.
    fn has_stayed_in_contact(&self, cluster: &Cluster, id: NodeId) -> bool {
        let now = Self::now(cluster);
        now.at - self.at < cluster.config.timing.recent() / 4
            && !now.heard.is_empty()
            && now.heard.keys().eq(self.heard.keys())
            && now.heard.values().chain(self.heard.values()).all(|heard| heard.contains(&id))
    }
}

fn check(cluster: &Cluster, looked: &Truth, change: &MembersChange) -> Result<(), Broken> {
    // Other operations name no member. A change for an outdated membership is refused.
    let (Some(id), Some(stored)) = (change.node_id, condition(cluster, change)) else { return Ok(()) };
    let membership = stored.membership();
    let broken = |why: &str| {
        let name = change.name.as_deref().unwrap_or_default();
        Err(Broken::new(RULE, format!("it asks to {} {name} (node {id}), but {why}", change.op.as_str())))
    };
    // A witness that is replaced stays a learner.
    let is_witness = membership.get_node(&id).is_some_and(|info| info.witness);
    let removes = change.op == MemberOp::Remove || change.op == MemberOp::Replace && !is_witness;
    if removes && looked.has_stayed_in_contact(cluster, id) {
        return broken("the primary is in contact with it");
    }

    let before: BTreeSet<NodeId> = membership.voter_ids().collect();
    let added = if change.op == MemberOp::Promote { Some(id) } else { change.by };
    let voters: BTreeSet<NodeId> = before.iter().copied().filter(|voter| *voter != id).chain(added).collect();
    // The primary needs this time to notice a death, and its clock may be slow.
    let noticed = looked.at.saturating_sub(cluster.config.timing.recent() * 2);
    let names = voters.iter().filter_map(|voter| membership.get_node(voter)).map(|info| info.name.as_str());
    let is_dead =
        |name: &&str| DOWN.with_borrow(|down| down.get(*name).is_some_and(|since| *since < noticed));
    let dead: Vec<&str> = names.filter(is_dead).collect();
    if voters != before && dead.len() * 2 >= voters.len() {
        return broken(&format!("of the {} voters after that, {dead:?} are dead", voters.len()));
    }
    Ok(())
}

/// Returns the membership for which the change is meant, if a running server has it.
fn condition(cluster: &Cluster, change: &MembersChange) -> Option<StoredMembership> {
    let applied = cluster.machines.iter().filter_map(|machine| machine.node()?.state().applied_state().ok());
    applied.map(|(_, stored)| stored).find(|stored| {
        stored.log_id().map(|id| format!("{}-{}", term_of(&id), id.index)) == change.if_membership
    })
}
