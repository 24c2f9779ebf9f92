//! Compares a survivor with the backups of its cluster.

use std::time::Duration;

use quorate_backup::{BackupError, Depth};
use tokio::time::timeout;

use super::survivor::Survivor;
use crate::cli::output::CliError;
use crate::cli::source;

/// Time limit for the listing of the backups.
const LIST_LIMIT: Duration = Duration::from_secs(10);

/// How far a backup location reaches, compared with a survivor.
pub(in crate::cli) enum Comparison {
    NoBackup,
    NotNewer { revision: u64 },
    Further { revision: u64 },
    Replaced { by: String },
}

impl Comparison {
    pub(in crate::cli) async fn of(survivor: &Survivor, location: &str) -> Result<Self, CliError> {
        let location = source::location(location)?;
        let listed = timeout(LIST_LIMIT, location.listing(Depth::Recent)).await;
        let listing = match listed.map_err(|_| location.timed_out(LIST_LIMIT))? {
            // In S3, an empty path does not exist. A missing directory may not be mounted.
            Err(BackupError::Missing(_)) if location.dir().is_none() => return Ok(Self::NoBackup),
            listing => listing?,
        };
        if listing.lines().next().is_none() {
            return Ok(Self::NoBackup);
        }
        let lineage = listing.lineage().map_err(|cause| location.explain(cause))?;
        let newest = lineage.newest().map_err(|cause| location.explain(cause))?;
        // A later primary may have given the revisions of the survivor's uncommitted entries to other writes.
        let has_other_writes =
            newest.revision > survivor.committed && lineage.head.end().time_ms > survivor.time_ms;
        Ok(if !lineage.includes(&survivor.cluster_id) {
            Self::NoBackup
        } else if newest.cluster_id != survivor.cluster_id {
            Self::Replaced { by: newest.cluster_id }
        } else if newest.revision > survivor.revision || has_other_writes {
            Self::Further { revision: newest.revision }
        } else {
            Self::NotNewer { revision: newest.revision }
        })
    }

    pub(in crate::cli) fn describe(&self, location: &str) -> String {
        match self {
            Self::NoBackup => format!("{location} has no backup of this cluster."),
            Self::NotNewer { revision } => {
                format!("The backups in {location} are not newer: they reach revision {revision}.")
            }
            Self::Further { revision } => {
                format!(
                    "Warning: {location} has later writes, up to revision {revision}, so a restore loses less than a recovery."
                )
            }
            Self::Replaced { by } => {
                format!(
                    "Warning: in {location}, cluster {by} has replaced this one. A recovery would create a rival."
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_api::backup::Manifest;
    use quorate_backup::Upload;
    use quorate_server::restore::scratch;

    use super::*;

    #[tokio::test]
    async fn uncommitted_entries_do_not_outweigh_the_writes_of_a_later_primary() {
        let dir = scratch().unwrap();
        let to = dir.path().to_str().unwrap();
        let cluster_id = "0f".repeat(16);
        let manifest =
            Manifest { cluster_id: cluster_id.clone(), revision: 24, time_ms: 5_000, ..Manifest::default() };
        Upload::new(&source::location(to).unwrap(), manifest).finish().await.unwrap();
        for (committed, time_ms, is_further) in [(21, 4_000, true), (21, 6_000, false), (24, 4_000, false)] {
            let survivor = Survivor {
                cluster_id: cluster_id.clone(),
                revision: 85,
                committed,
                time_ms,
                ..Survivor::default()
            };
            let comparison = Comparison::of(&survivor, to).await.unwrap();
            assert_eq!(
                matches!(comparison, Comparison::Further { .. }),
                is_further,
                "{committed}, {time_ms}"
            );
        }
    }
}
