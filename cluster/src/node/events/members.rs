//! Records a membership change, on the primary that makes it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft::Membership;
use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_storage::raft_types::{NodeId, NodeInfo};

use super::journal::Journal;
use crate::message::events::{EventId, Phase};
use crate::node::shared::core::Core;

/// The members before a change.
pub(crate) struct Before {
    journal: Arc<Journal>,
    /// The old voters, if an earlier change is half done.
    voters: BTreeSet<NodeId>,
    /// The name of each member, and what is wrong with it.
    members: BTreeMap<NodeId, (String, Option<String>)>,
}

impl Before {
    pub(crate) fn new(journal: Arc<Journal>) -> Self {
        let core = &journal.core;
        let stored = core.metrics.borrow_watched().membership_config.clone();
        let voters = stored.membership().get_joint_config().first().cloned().unwrap_or_default();
        let members =
            stored.membership().nodes().map(|(id, info)| (*id, (info.name.clone(), fault(core, *id))));
        let members = members.collect();
        Self { journal, voters, members }
    }

    /// Records an event for each member that the committed entry at `index` concerns.
    pub(crate) fn record(&self, index: u64, after: &Membership<NodeId, NodeInfo>) {
        let record = |id: NodeId, kind, name: &str, cause: &str| {
            self.journal.record(EventId::new(format!("member{id}"), index, Phase::Begin), kind, name, cause);
        };
        let voters: BTreeSet<NodeId> = after.voter_ids().collect();
        let names = |ids: BTreeSet<NodeId>| {
            let names: Vec<&str> = ids.iter().filter_map(|id| Some(&*self.members.get(id)?.0)).collect();
            (!names.is_empty()).then(|| names.join(", "))
        };
        let gain = names(&voters - &self.voters);
        let lose = names(&self.voters - &voters);
        for (id, info) in after.nodes() {
            if !self.members.contains_key(id) {
                let role = if info.witness { "witness" } else { "learner" };
                record(
                    *id,
                    "joined",
                    &info.name,
                    &format!("the primary has added it as a {role}, node {id}"),
                );
            } else if voters.contains(id) && !self.voters.contains(id) {
                let cause = match &lose {
                    Some(old) if *old == info.name => {
                        "it has caught up, and takes the vote of its old replica".to_owned()
                    }
                    Some(old) => format!("it has caught up, and takes the vote of {old}"),
                    None => format!("it has caught up, and is one of {} voters now", voters.len()),
                };
                record(*id, "promoted", &info.name, &cause);
            }
        }
        for (id, (name, fault)) in &self.members {
            let why = fault.as_deref().unwrap_or("an operator or the manager asked for it");
            let loses_vote = self.voters.contains(id) && !voters.contains(id);
            let replacement = if loses_vote { gain.as_ref() } else { None };
            match replacement {
                Some(new) if new == name => {
                    record(*id, "replaced", name, "it has joined again as a new replica")
                }
                Some(new) => record(*id, "replaced", name, &format!("{why}; {new} votes in its place")),
                None if after.get_node(id).is_none() => record(*id, "removed", name, why),
                None if loses_vote => record(*id, "demoted", name, why),
                None => {}
            }
        }
    }
}

/// Says why the primary does not count on a member; `None` if it does.
fn fault(core: &Core, id: NodeId) -> Option<String> {
    if core.alive(id) {
        return None;
    }
    Some(match core.silence_of(id) {
        _ if core.acknowledged.is_reverted(id) => "it had lost log entries".to_owned(),
        Some(silence) => format!("it had not answered the primary for {:.1} s", silence.as_secs_f64()),
        None => "it had not answered the primary since the election".to_owned(),
    })
}
