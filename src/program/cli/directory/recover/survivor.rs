//! What a remaining server holds, and which of them is the best one to recover.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_api::cluster::DetailedStatus;
use quorate_api::status::{Checkpoint, OwnStatus, Role, ServerState};
use quorate_machine::Settings;
use quorate_policy::epochs::{Epoch, Locations};
use quorate_policy::quorum::Quorum;
use quorate_server::restore::stored_locations;
use quorate_storage::fs::Os;
use quorate_storage::node_disk::LogRepair;
use quorate_storage::offline::{Inspection, Tail};
use quorate_storage::raft_types::{NodeId, term_of};
use serde::Serialize;

use crate::cli::text::output::CliError;
use crate::cli::text::status::utc;

/// A server whose data still exists.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Survivor {
    pub(crate) name: String,
    pub(crate) node_id: NodeId,
    pub(crate) cluster_id: String,
    /// The settings of its cluster.
    #[serde(skip)]
    pub(crate) settings: Settings,
    /// The id that names the epochs of its cluster.
    #[serde(skip)]
    pub(super) root: String,
    /// The backup location that it has polled last, and the epoch that it has read there.
    #[serde(skip)]
    pub(super) polled: Option<(String, Epoch)>,
    /// What it has read of its successor, if its cluster was replaced.
    #[serde(skip)]
    pub(crate) replaced_by: Option<Locations>,
    /// Its data directory; `None` if the server is running and was asked.
    pub(super) dir: Option<String>,
    pub(super) witness: bool,
    /// Why the server cannot simply continue as a member.
    pub(crate) defect: Option<String>,
    /// Whether it needs `quorate recover mend`. The other fields describe the result.
    pub(super) needs_mending: bool,
    /// Whether entries of its log are lost. The other fields describe the intact beginning.
    #[serde(skip)]
    pub(super) is_cut: bool,
    /// The entries of another server's log that a recovery of this one loses, in words.
    #[serde(skip)]
    pub(super) out_of_reach: Option<String>,
    /// Whether its state is known to differ from the majority's.
    pub(super) differs: bool,
    pub(super) term: u64,
    /// The term and the index of its last entry.
    pub(super) last_log: (u64, u64),
    pub(super) applied: u64,
    /// The revision that a recovery keeps, with its hash and time. A running server may hold more.
    pub(crate) revision: u64,
    pub(super) state_hash: String,
    pub(super) time_ms: u64,
    /// The entries up to `revision` that it does not know to be committed.
    #[serde(skip)]
    pub(super) tail: Tail,
    pub(super) checkpoint: Option<Checkpoint>,
    /// The term and the index of the entry that set `members` and `voters`.
    #[serde(skip)]
    pub(super) membership: Option<(u64, u64)>,
    /// The members that it knows, by node id and name.
    #[serde(skip)]
    pub(super) members: Vec<(NodeId, String)>,
    /// The voters: two sets during a membership change.
    #[serde(skip)]
    pub(super) voters: Vec<BTreeSet<NodeId>>,
}

/// The term and the index of the entry that set the membership in `status`.
pub(super) fn membership_id(status: &DetailedStatus) -> Option<(u64, u64)> {
    let (term, index) = status.membership.log_id.as_ref()?.split_once('-')?;
    term.parse().ok().zip(index.parse().ok())
}

/// Elections never reach such a term. Near the highest possible one, they become impossible.
const ABSURD_TERM: u64 = 1 << 48;

fn absurd(term: u64) -> Option<String> {
    (term >= ABSURD_TERM).then(|| format!("its term {term} is implausible; a recovery resets it"))
}

impl Survivor {
    /// Fails if the server's cluster was recovered already. There must not be two successors.
    pub(crate) fn stopped(dir: &Path, found: &Inspection) -> Result<Self, CliError> {
        if let Some(fence) = found.fence.as_ref().filter(|fence| fence.superseded) {
            return Err(CliError::failed(format!(
                "{dir} is out of date: {}. Only if all servers of the new cluster are lost, delete \
                 {dir}/fenced.json and try again",
                fence.cause,
                dir = dir.display()
            )));
        }
        let (identity, membership) = (found.identity.clone(), found.membership.membership());
        let locations = stored_locations(&Os, dir, &identity.cluster_id);
        let loss = match &found.repair {
            Some(LogRepair::Cut { lost }) => {
                Some(format!("its log is damaged; a recovery of it loses {lost}"))
            }
            _ => None,
        };
        Ok(Self {
            needs_mending: found.repair == Some(LogRepair::FromCopies) && found.fence.is_none(),
            is_cut: loss.is_some(),
            out_of_reach: match &found.repair {
                Some(LogRepair::Extended { lost }) => lost.clone(),
                _ => None,
            },
            root: found.provenance.root(&identity.cluster_id).to_owned(),
            polled: locations.as_ref().map(|it| (it.current.clone(), it.epoch.clone())),
            replaced_by: locations.filter(Locations::is_replaced),
            name: identity.name,
            node_id: identity.node_id,
            cluster_id: identity.cluster_id,
            settings: found.settings.clone(),
            dir: Some(dir.display().to_string()),
            witness: membership.get_node(&identity.node_id).is_some_and(|info| info.witness),
            defect: found
                .fence
                .as_ref()
                .map(|fence| format!("it is fenced: {}", fence.cause))
                .or(loss)
                .or(absurd(found.term)),
            differs: false,
            term: found.term,
            last_log: found.last.applied.map_or((0, 0), |id| (term_of(&id), id.index)),
            applied: found.committed.applied.map_or(0, |id| id.index),
            revision: found.last.revision,
            state_hash: format!("{:032x}", found.last.hash),
            time_ms: found.last.time,
            tail: found.tail.clone(),
            checkpoint: found.checkpoints.last().map(|last| Checkpoint {
                number: last.number,
                revision: last.revision,
                state_hash: format!("{:032x}", last.hash),
            }),
            membership: found.membership.log_id().map(|id| (term_of(&id), id.index)),
            members: membership.nodes().map(|(id, info)| (*id, info.name.clone())).collect(),
            voters: membership.get_joint_config().clone(),
        })
    }

    pub(crate) fn scheduled_to(&self) -> Option<String> {
        self.settings.backup_schedule().map(|schedule| schedule.to)
    }

    /// The location in which its cluster, or the successor of that, would answer a challenge.
    pub(super) fn backup_location(&self) -> Option<String> {
        let of_successor = self.replaced_by.as_ref().map(|locations| locations.current.clone());
        of_successor.or_else(|| self.scheduled_to()).or_else(|| Some(self.polled.clone()?.0))
    }

    /// Whether it has read an epoch in this location.
    pub(super) fn knows_epoch_in(&self, location: &str) -> bool {
        self.polled.as_ref().is_some_and(|(polled, epoch)| polled == location && epoch.can_answer)
    }

    pub(super) fn running(own: OwnStatus, cluster: &DetailedStatus) -> Self {
        let (server, members) = (own.server, cluster.servers.iter());
        let voters = members.clone().filter(|member| member.voter == Some(true));
        Self {
            name: server.name,
            node_id: server.node_id.unwrap_or_default(),
            cluster_id: own.cluster_id,
            settings: Settings { revision: 0, values: cluster.settings.clone() },
            root: String::new(),
            polled: None,
            replaced_by: None,
            dir: None,
            witness: server.role == Some(Role::Witness),
            defect: server.term.and_then(absurd),
            needs_mending: false,
            is_cut: false,
            out_of_reach: None,
            differs: server.state == Some(ServerState::Differs),
            term: server.term.unwrap_or_default(),
            last_log: own.last_log_term.zip(server.last_log).unwrap_or_default(),
            applied: server.applied.unwrap_or_default(),
            revision: server.revision.unwrap_or_default(),
            state_hash: server.state_hash.unwrap_or_default(),
            time_ms: own.time_ms,
            tail: Tail::after(server.revision.unwrap_or_default()),
            checkpoint: server.checkpoint,
            membership: membership_id(cluster),
            members: members
                .filter_map(|member| Some((member.server.node_id?, member.server.name.clone())))
                .collect(),
            voters: match &cluster.joint_voters[..] {
                [] => vec![voters.filter_map(|member| member.server.node_id).collect()],
                sets => sets.iter().cloned().map(BTreeSet::from_iter).collect(),
            },
        }
    }

    /// Selects the server with the most recent log, as an election would (Ongaro 2014, §3.6.1).
    pub(super) fn best(all: &[Self]) -> Option<&Self> {
        all.iter().rev().max_by_key(|survivor| {
            (!survivor.differs, survivor.last_log, !survivor.witness, !survivor.is_cut)
        })
    }

    /// Whether the nodes for which `remains` is true can elect a primary.
    pub(crate) fn has_quorum(&self, remains: impl Fn(NodeId) -> bool) -> bool {
        Quorum::joint(self.voters.clone()).is_met(|id| remains(*id))
    }

    /// Whether both servers had different data at the same checkpoint.
    pub(super) fn contradicts(&self, other: &Self) -> bool {
        self.checkpoint
            .iter()
            .zip(&other.checkpoint)
            .any(|(own, other)| own.revision == other.revision && own != other)
    }

    /// Says what is wrong with this server, and which entries a recovery of it is known to lose.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        let gap = self.out_of_reach.iter().map(|lost| {
            format!("another log is more recent, but has a gap after this one; a recovery of it loses {lost}")
        });
        self.defect.clone().into_iter().chain(gap).map(|warning| format!("{}: {warning}.", self.name))
    }

    /// Says what a recovery of this server keeps and what it may lose.
    pub(super) fn promise(&self) -> String {
        let cluster =
            self.settings.cluster_name().map(|name| format!(" of the cluster {name}")).unwrap_or_default();
        format!(
            "A recovery{cluster} keeps everything up to revision {}, which was written at {} UTC.\n\
             Later writes may be lost, even if they were acknowledged.\n\
             If `quorate backup list DEST` shows a later revision, a restore loses less.",
            self.revision,
            utc(self.time_ms)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_term_beats_a_longer_log_and_a_data_server_beats_an_equal_witness() {
        let with =
            |node_id, last_log, witness| Survivor { node_id, last_log, witness, ..Survivor::default() };
        let all = [with(1, (2, 90), false), with(2, (3, 50), true), with(3, (3, 50), false)];
        assert_eq!(Survivor::best(&all[..2]).unwrap().node_id, 2);
        assert_eq!(Survivor::best(&all).unwrap().node_id, 3);
    }

    #[test]
    fn a_membership_change_needs_both_majorities() {
        let joint = Survivor { voters: vec![[1, 2, 3].into(), [1, 2, 4].into()], ..Survivor::default() };
        assert!(joint.has_quorum(|id| id <= 2) && !joint.has_quorum(|id| id % 2 == 1));
    }
}
