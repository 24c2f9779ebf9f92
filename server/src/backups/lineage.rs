//! This cluster's place in the lineage of a location (design/identity.md).
//!
//! Invariants:
//! - A copy writes nothing to a location of its original.
//! - A successor records its takeover before its first scheduled backup, and before its archive.

use quorate_backup::{Ancestry, Depth, LineageError, Location, Position, Takeover};
use quorate_machine::GAP;
use quorate_machine::provenance::{Provenance, Role};

use super::conflict::Occasion;
use super::error::{Error, Result};
use super::{Backups, STEP_LIMIT, limited, list};

impl Backups {
    pub(crate) fn provenance(&self) -> Result<Provenance> {
        Ok(self.pipeline.read_state(|reader| reader.provenance())?)
    }

    /// The setting `replaces` can only repeat the consent that has created this cluster. A copy that release 0.6.0
    /// has restored under another CA never had one, so it must win a challenge first.
    pub(crate) async fn check_replaces(&self, cluster_id: &str) -> Result<()> {
        let provenance = self.provenance()?;
        if provenance.replaced.clusters.iter().any(|replaced| replaced == cluster_id) {
            return Ok(());
        }
        if provenance.unconfirmed() == Some(cluster_id)
            && let Some(location) = provenance.copy_of().and_then(|original| original.locations.last())
        {
            return self.take_location(&self.open(location).await?, Occasion::Schedule).await.map(drop);
        }
        Err(Error::Conflict(format!(
            "a setting cannot stop cluster {cluster_id}, which may be healthy. If it is lost, run `quorate backup \
             schedule` with its location: that challenges it, and takes its place"
        )))
    }

    /// Returns `None` if the cluster was restored from a snapshot file, which names no cluster.
    pub(super) fn ancestry(&self) -> Result<Option<Ancestry>> {
        let copy_of = self.provenance()?.copy_of().map(|original| original.cluster_id.clone());
        Ok(match self.pipeline.read_state(|reader| reader.predecessor())? {
            None => Some(Ancestry::default()),
            Some(parent) => parent.cluster_id.map(|cluster_id| Ancestry {
                parent: Some(Position { cluster_id, revision: parent.revision }),
                copy_of,
            }),
        })
    }

    /// Fails if this cluster is a copy, and the location is its original's.
    pub(super) async fn check_not_originals(&self, location: &Location) -> Result<()> {
        let provenance = self.provenance()?;
        let Some(original) = provenance.copy_of() else { return Ok(()) };
        let id = &original.cluster_id;
        // The location may have another name here, such as another mount point.
        if original.locations.iter().any(|text| location.is_named_by(text))
            || list(location, Depth::Recent).await?.line(id).is_some()
        {
            let way_out = if original.is_cloned {
                String::new()
            } else {
                format!(". If that cluster is lost: `quorate cluster set replaces {id} --timeout 30s`")
            };
            return Err(Error::Conflict(format!(
                "{location} belongs to cluster {id}, of which this cluster is a copy. Choose another location{way_out}"
            )));
        }
        Ok(())
    }

    /// Prepares the location of the schedule for writing.
    pub(super) async fn claim(&self, location: &Location) -> Result<()> {
        self.check_claim(location).await?;
        limited(STEP_LIMIT, location, self.own(location)).await?
    }

    /// The part of [`Self::claim`] that writes nothing, and so also works on a full disk.
    pub(super) async fn check_claim(&self, location: &Location) -> Result<()> {
        let checking = async {
            self.check_not_originals(location).await?;
            self.check_not_behind(location, Occasion::Schedule).await
        };
        limited(STEP_LIMIT, location, checking).await.flatten()
    }

    /// Like [`Self::claim`], for a requested backup. That may be a rehearsal's, so it replaces writes
    /// that the restore did not see only after a confirmation or a challenge.
    pub(super) async fn claim_for_request(&self, location: &Location) -> Result<()> {
        self.check_not_behind(location, Occasion::Request).await?;
        let has_won = self.take_location(location, Occasion::Request).await?;
        let provenance = self.provenance()?;
        // The backup itself names only the parent.
        let is_missing_link = |Takeover { ancestry, replaces, .. }: Takeover| {
            ancestry.parent.is_some_and(|parent| {
                parent.cluster_id != replaces.cluster_id || parent.revision < replaces.revision
            }) && provenance.continues(&replaces.cluster_id, replaces.revision)
        };
        if has_won
            || provenance.is_confirmed()
            || self.due_takeover(location).await.ok().flatten().is_some_and(is_missing_link)
        {
            self.record_takeover(location).await?;
        }
        Ok(())
    }

    pub(super) async fn record_takeover(&self, location: &Location) -> Result<()> {
        if let Some(takeover) = self.due_takeover(location).await? {
            location.record(&takeover).await?;
            tracing::info!(
                to = location.to_string(),
                replaces = takeover.replaces.cluster_id,
                "lineage recorded"
            );
        }
        Ok(())
    }

    /// Returns the record that this cluster has yet to write.
    async fn due_takeover(&self, location: &Location) -> Result<Option<Takeover>> {
        let cluster_id = self.node.cluster_id();
        let ancestry = self.ancestry()?.unwrap_or_default();
        let provenance = self.provenance()?;
        let fork = provenance.fork.as_ref();
        let is_successor = fork.is_none_or(|fork| fork.role == Role::Successor) || provenance.is_confirmed();
        if !is_successor {
            return Ok(None);
        }
        let Some(parent) = ancestry.parent.clone() else { return Ok(None) };
        match location.takeover(cluster_id).await {
            Ok(None) => {}
            Err(error) if !error.is_in_cold_storage() => return Err(Error::Location(error)),
            _ => return Ok(None),
        }
        let known = fork.map_or(parent.clone(), |fork| Position {
            cluster_id: fork.original.clone(),
            revision: fork.original_end,
        });
        let mut listing = list(location, Depth::Recent).await?;
        let has_rival = matches!(listing.lineage(), Err(LineageError::Rivals(_)));
        if listing
            .remove(cluster_id)
            .is_some_and(|own| has_rival && own.backups.iter().any(|it| it.manifest().run.is_some()))
        {
            // Under an older release, both have written here. A record would hide that.
            return Ok(None);
        }
        let original = provenance.replaceable().unwrap_or(&known.cluster_id);
        let replaces = match listing.lineage() {
            Ok(lineage) if lineage.includes(&known.cluster_id) || lineage.includes(original) => lineage.end(),
            // The clusters in between have written nothing here.
            Ok(lineage) if provenance.continues(lineage.head.cluster_id(), lineage.end().revision) => {
                lineage.end()
            }
            _ => Position {
                revision: listing.line(&known.cluster_id).map_or(known.revision, |line| line.end().revision),
                ..known.clone()
            },
        };
        if let Some(line) = listing.line(&replaces.cluster_id) {
            // With too early an end in the record, that line would pass for a rival for good.
            line.check_end_known().map_err(|cause| Error::Location(location.explain(cause)))?;
        }
        let revision = fork.map_or(parent.revision + GAP, |fork| fork.first_revision);
        Ok(Some(Takeover {
            successor: Position { cluster_id: cluster_id.to_owned(), revision },
            ancestry,
            replaces,
            at: fork.and_then(|fork| fork.at.clone()),
            keeps_tokens: provenance.keeps_tokens,
            time_ms: Some(self.node.wall()),
        }))
    }
}
