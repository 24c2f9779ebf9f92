//! Takes a location from another cluster, when a person sends this cluster's backups there (design/identity.md).
//!
//! Invariant: a serving cluster challenges only during such a request, never in the background.

use quorate_backup::{Epochs, Location};
use quorate_cluster::node::ReadLevel;
use quorate_policy::epochs::{Action, Challenger, Epoch, Kind, Purpose, Trail};

use super::Backups;
use super::conflict::Occasion;
use super::error::{Error, Result};
use crate::pipeline::deadline;

impl Backups {
    /// Fails unless this cluster may write to the location. Returns whether it has replaced the owner for that.
    pub(super) async fn take_location(&self, location: &Location, occasion: Occasion) -> Result<bool> {
        let id = self.node.cluster_id();
        let provenance = self.provenance()?;
        let ancestors = provenance.ancestors();
        let epochs = Epochs::new(location, provenance.root(id));
        if occasion == Occasion::Request && ancestors.is_empty() {
            return Ok(false);
        }
        let last = match epochs.observe(id, &ancestors, &Epoch::assumed(id)).await {
            // A single backup must also work in a new directory, and beside a damaged epoch.
            Err(_) if occasion == Occasion::Request => return Ok(false),
            seen => seen?.epoch_for(id),
        };
        let owner = &last.owner;
        let refusal = |cause: &str| {
            Error::Conflict(format!(
                "{location} belongs to cluster {owner}, {cause}. Choose another location"
            ))
        };
        // A single backup makes nobody the owner, so it needs a challenge only where an original may answer.
        if occasion == Occasion::Request && last.kind == Kind::Assumed {
            return Ok(false);
        }
        let challenger = Challenger {
            cluster: id.to_owned(),
            // Each request of a person gets one challenge.
            names: vec![format!("{:016x}", rand::random::<u64>())],
            purpose: Purpose::BackUp { replaced: provenance.replaced.clusters.clone() },
            confirmation: None,
            asks: true,
            time_ms: self.node.wall(),
        };
        let decision = challenger.decide(&Trail::new(&epochs.name(&last, None), last.clone(), None), None);
        match decision.action {
            Action::Own | Action::Skip => return Ok(false),
            Action::Ask if last.has_replaced(id) => return Err(refusal("which has replaced this one there")),
            Action::Ask => {
                let other = decision.last.moved_to.as_deref().unwrap_or("another location");
                return Err(refusal(&format!("which uses {other}, and would not answer a challenge there")));
            }
            Action::Challenge(_) | Action::Wait | Action::Replace(_) => {}
        }
        let line = location.objects_of(owner).await?;
        line.check_end_known().map_err(|cause| location.explain(cause))?;
        let end = line.end();
        let is_older = provenance.manual_fork.as_ref().is_some_and(|fork| end.time_ms <= fork.time);
        if line.has_data() && !is_older && !provenance.continues(owner, end.revision) {
            return Err(refusal("which has writes there that this cluster lacks, and may still run"));
        }

        self.node.read_point(ReadLevel::Linearizable, deadline()).await?;
        let (decision, _) = epochs.challenge(&challenger, id, &ancestors, &self.credentials).await?;
        match decision.action {
            Action::Replace(next) if epochs.create(&next).await?.owner == id => {
                tracing::warn!(%location, epoch = next.number, cluster = owner, "cluster replaced");
                Ok(true)
            }
            Action::Own => Ok(true),
            _ => Err(refusal("which answers there, so it still runs")),
        }
    }
}
