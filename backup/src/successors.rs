//! Finds the clusters that have taken the place of a given one, with few requests.

use crate::error::{BackupError, LineageError};
use crate::format::{is_short_id, parse_name, short_id};
use crate::line::Line;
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
    /// If that cluster's archive cannot be listed, or a transient error may hide the only successor. No
    /// damaged or forbidden object of another cluster makes this fail.
    pub async fn successors(&self, folders: &Folders) -> Result<Vec<Successor>, BackupError> {
        if folders.foreign.is_empty() {
            return Ok(Vec::new());
        }
        let (records, mut others): (Vec<String>, Vec<String>) =
            folders.foreign.iter().cloned().partition(|name| name.starts_with(PREFIX));
        others.extend_from_slice(&folders.own);
        let mut listing = self.read_folders(others, Depth::Recent, &ManifestCache::default()).await?;
        let own = (!records.is_empty()).then(|| short_id(&folders.cluster_id));
        let mut ids = Vec::from_iter(records.iter().map(|record| record.trim_start_matches(PREFIX)));
        ids.extend(own);
        let mut unread = None;
        for id in ids {
            match self.takeover(id).await {
                Ok(takeover) => listing.line_mut(id).takeover = takeover,
                Err(error) if error.is_transient() => unread = Some(error.to_string()),
                // The backups still name their parent.
                Err(_) => {}
            }
        }
        // A successor still names a cluster whose objects were deleted.
        let begun_ms = listing.line_mut(&folders.cluster_id).start().time_ms;
        let mut successors = listing.successors_of(&folders.cluster_id);
        let mut others = listing.lines().filter(|line| line.id != short_id(&folders.cluster_id));
        if let Some(error) = unread.or_else(|| others.find_map(|line| unread_claim(line, begun_ms))) {
            // Only a complete reading can clear this cluster.
            successors.retain(|successor| !successor.is_contested);
            if successors.is_empty() {
                let cause = format!("{error}. If it stays unreadable, move it away");
                return Err(self.explain(LineageError::Unreadable(cause)));
            }
        }
        Ok(successors)
    }
}

/// The error that hides which cluster this line replaces. Backups from before `since_ms` are no successor's.
fn unread_claim(line: &Line, since_ms: u64) -> Option<String> {
    if line.takeover.is_some() || !line.backups.is_empty() {
        return None;
    }
    let (_, error) = line
        .unreadable
        .iter()
        .find(|(entry, error)| entry.name.time_ms >= since_ms && error.is_transient())?;
    Some(error.to_string())
}
