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
        Ok(if !lineage.includes(&survivor.cluster_id) {
            Self::NoBackup
        } else if newest.cluster_id != survivor.cluster_id {
            Self::Replaced { by: newest.cluster_id }
        } else if newest.revision > survivor.revision {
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
                    "Warning: {location} reaches revision {revision}, so a restore loses less than a recovery."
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
