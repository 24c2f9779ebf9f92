//! The manager never removes a live majority. Each change that it asks for
//!
//! - leaves voters of whom a majority runs,
//! - removes no server with which the primary is in contact, and
//! - takes no vote from a server that can return, unless a spare, a witness or a setting is the reason.
//!
//! This checks the requests, not their effect, because the primary refuses some bad changes itself.
//! A manager cannot know what has happened since it last asked for the status, so that is not held
//! against it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_api::membership::{MemberOp, MembersChange};
use quorate_ports::client::Execute;
use quorate_storage::raft_types::{NodeId, NodeInfo, StoredMembership, term_of};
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

    /// Whether all primaries have certainly been in contact with `id` from then until `now`. A
    /// primary counts an answer as `recent` for that long.
    fn has_stayed_in_contact(&self, now: &Self, recent: Duration, id: NodeId) -> bool {
        now.at - self.at < recent / 4
            && !now.heard.is_empty()
            && now.heard.keys().eq(self.heard.keys())
            && now.heard.values().chain(self.heard.values()).all(|heard| heard.contains(&id))
    }
}

/// What a manager can know when it asks for a change of one member.
struct Facts<'a> {
    members: BTreeMap<NodeId, &'a NodeInfo>,
    voters: BTreeSet<NodeId>,
    /// The servers that have been dead for so long that the primary has noticed it.
    dead: BTreeSet<&'a str>,
    /// Whether the primary is in contact with that member.
    in_contact: bool,
    /// Whether that member must keep its vote, however long it is away.
    is_protected: bool,
}

fn check(cluster: &Cluster, looked: &Truth, change: &MembersChange) -> Result<(), Broken> {
    // Other operations name no member. A change for an outdated membership is refused.
    let (Some(id), Some(stored)) = (change.node_id, condition(cluster, change)) else { return Ok(()) };
    let (membership, recent) = (stored.membership(), cluster.config.timing.recent());
    // The primary needs this time to notice a death, and its clock may be slow.
    let noticed = looked.at.saturating_sub(recent * 2);
    let facts = Facts {
        members: membership.nodes().map(|(id, info)| (*id, info)).collect(),
        voters: membership.voter_ids().collect(),
        dead: DOWN.with_borrow(|down| {
            down.iter().filter(|(_, since)| **since < noticed).map(|(name, _)| *name).collect()
        }),
        in_contact: looked.has_stayed_in_contact(&Truth::now(cluster), recent, id),
        is_protected: membership.get_node(&id).is_some_and(|info| cluster.must_keep_vote(&info.name, id)),
    };
    judge(&facts, change, id)
}

fn judge(facts: &Facts<'_>, change: &MembersChange, id: NodeId) -> Result<(), Broken> {
    let broken = |why: &str| {
        let name = change.name.as_deref().unwrap_or_default();
        Err(Broken::new(RULE, format!("it asks to {} {name} (node {id}), but {why}", change.op.as_str())))
    };
    // A witness that is replaced stays a learner.
    let is_witness = facts.members.get(&id).is_some_and(|info| info.witness);
    let removes = change.op == MemberOp::Remove || change.op == MemberOp::Replace && !is_witness;
    if removes && facts.in_contact {
        return broken("the primary is in contact with it");
    }
    if facts.is_protected && facts.voters.contains(&id) && change.op != MemberOp::Promote {
        return broken("it can return with its data, and no other server can take its vote");
    }

    let added = if change.op == MemberOp::Promote { Some(id) } else { change.by };
    let voters: BTreeSet<NodeId> =
        facts.voters.iter().copied().filter(|voter| *voter != id).chain(added).collect();
    let names = voters.iter().filter_map(|voter| facts.members.get(voter)).map(|info| info.name.as_str());
    let dead: Vec<&str> = names.filter(|name| facts.dead.contains(name)).collect();
    if voters != facts.voters && dead.len() * 2 >= voters.len() {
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

#[cfg(test)]
mod tests {
    use MemberOp::{Demote, Promote, Remove, Replace};

    use super::*;

    /// S1, S2 and the witness S3 vote. S4 is a learner, and the successor in a replacement.
    fn allows(op: MemberOp, id: NodeId, dead: &[&str], in_contact: bool) -> bool {
        let info = |id| NodeInfo { name: format!("S{id}"), witness: id == 3, ..NodeInfo::default() };
        let infos = [1, 2, 3, 4].map(info);
        let (members, dead) = ((1..).zip(&infos).collect(), dead.iter().copied().collect());
        let facts = Facts { members, voters: [1, 2, 3].into(), dead, in_contact, is_protected: false };
        let change = MembersChange { by: (op == Replace).then_some(4), ..MembersChange::new(op) };
        judge(&facts, &change, id).is_ok()
    }

    #[test]
    fn a_member_that_is_in_contact_must_stay() {
        assert!(allows(Remove, 2, &[], false));
        assert!(!allows(Remove, 2, &[], true));
        assert!(!allows(Replace, 2, &[], true));
        assert!(allows(Demote, 2, &[], true));
        assert!(allows(Replace, 3, &[], true));
    }

    #[test]
    fn a_protected_voter_must_stay_although_it_is_dead() {
        let info = NodeInfo { name: "S1".to_owned(), ..NodeInfo::default() };
        let (members, voters, dead) = ([(1, &info)].into(), [1, 2, 3].into(), ["S1"].into());
        let mut facts = Facts { members, voters, dead, in_contact: false, is_protected: true };
        assert!(judge(&facts, &MembersChange::new(Remove), 1).is_err());
        facts.is_protected = false;
        assert!(judge(&facts, &MembersChange::new(Remove), 1).is_ok());
    }

    #[test]
    fn a_majority_of_the_new_voters_must_run() {
        assert!(allows(Remove, 2, &["S2"], false));
        assert!(!allows(Demote, 3, &["S2"], true));
        assert!(allows(Promote, 4, &["S2"], true));
        assert!(!allows(Promote, 4, &["S2", "S4"], false));
        assert!(allows(Replace, 2, &["S2", "S3"], false));
        assert!(!allows(Replace, 2, &["S3", "S4"], false));
        // The voters stay as they are.
        assert!(allows(Remove, 4, &["S2", "S3"], false));
    }

    #[test]
    fn contact_is_certain_only_for_a_short_time_within_one_term() {
        let truth = |ms, term, heard: &[NodeId]| Truth {
            at: Duration::from_millis(ms),
            heard: [(term, heard.iter().copied().collect())].into(),
        };
        let stayed = |now| truth(0, 1, &[2]).has_stayed_in_contact(&now, Duration::from_secs(1), 2);
        assert!(stayed(truth(100, 1, &[2, 3])));
        assert!(!stayed(truth(100, 1, &[3])));
        assert!(!stayed(truth(100, 2, &[2])));
        assert!(!stayed(truth(300, 1, &[2])));
    }
}
