//! Finds the clusters that have taken the place of a given one, with few requests.

use crate::error::BackupError;
use crate::format::{is_short_id, parse_name, short_id};
use crate::lineage::Successor;
use crate::listing::{Depth, ManifestCache, PREFIX};
use crate::location::Location;

/// The folders in a location, as one cluster sees them.
pub struct Folders {
    cluster_id: String,
    /// Its backups and its archive.
    pub own: Vec<String>,
    /// The backups and the records of other clusters, by name.
    pub foreign: Vec<String>,
}

impl Location {
    /// Lists the folders here, but reads none.
    ///
    /// # Errors
    /// If the location exists, but cannot be listed.
    pub async fn folders_for(&self, cluster_id: &str) -> Result<Folders, BackupError> {
        let names = match self.folders().await {
            Err(BackupError::Missing(_)) => Vec::new(),
            listed => listed?,
        };
        let (mut own, mut foreign): (Vec<String>, Vec<String>) =
            names.into_iter().partition(|name| name.contains(short_id(cluster_id)));
        own.retain(|name| !name.starts_with(PREFIX));
        foreign
            .retain(|name| parse_name(name).is_some() || name.strip_prefix(PREFIX).is_some_and(is_short_id));
        foreign.sort();
        Ok(Folders { cluster_id: cluster_id.to_owned(), own, foreign })
    }

    /// Returns the successors of the cluster for which the folders were listed.
    ///
    /// # Errors
    /// If that cluster's archive cannot be listed. No object of another cluster makes this fail.
    pub async fn successors(&self, folders: &Folders) -> Result<Vec<Successor>, BackupError> {
        if folders.foreign.is_empty() {
            return Ok(Vec::new());
        }
        let (records, mut others): (Vec<String>, Vec<String>) =
            folders.foreign.iter().cloned().partition(|name| name.starts_with(PREFIX));
        others.extend_from_slice(&folders.own);
        let mut listing = self.read_folders(others, Depth::Recent, &ManifestCache::default()).await?;
        for record in records {
            let id = record.trim_start_matches(PREFIX);
            // Without the record, the backups still name their parent.
            listing.line_mut(id).takeover = self.takeover(id).await.unwrap_or_default();
        }
        // A successor still names a cluster whose objects were deleted.
        listing.line_mut(&folders.cluster_id);
        Ok(listing.successors_of(&folders.cluster_id))
    }
}
