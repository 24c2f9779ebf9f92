//! Finds backups that a listing does not show, because they were renamed or are in a subfolder.

use std::collections::VecDeque;

use futures_util::future::join_all;

use crate::archive;
use crate::format::{is_short_id, parse_name};
use crate::location::Location;

/// How many folders are searched at once.
const BATCH: usize = 32;
/// Maximum number of batches. The location may be a large, shared bucket, or have a cycle of links.
const MAX_BATCHES: usize = 32;

impl Location {
    /// Returns a backup or an archive below this location, the nearest first. Skips what cannot be read, such
    /// as `lost+found`, and hidden folders, where file systems keep their snapshots.
    pub async fn find_misplaced(&self) -> Option<Self> {
        let mut queue = VecDeque::from([self.clone()]);
        for _ in 0..MAX_BATCHES {
            let count = queue.len().min(BATCH);
            let searches = Vec::from_iter(queue.drain(..count).map(Self::search));
            for (folder, is_backup, names) in join_all(searches).await {
                if is_backup {
                    return Some(folder);
                }
                for name in names.iter().filter(|name| !name.starts_with('.')) {
                    if parse_name(name).is_some()
                        || name.strip_prefix(archive::PREFIX).is_some_and(is_short_id)
                    {
                        return Some(folder.child(name));
                    }
                    queue.push_back(folder.child(name));
                }
            }
        }
        None
    }

    /// Adds whether this folder is a backup, and the names of its subfolders.
    async fn search(self) -> (Self, bool, Vec<String>) {
        let is_backup = matches!(self.read().await, Ok(Some(_)));
        let names = self.folders().await.unwrap_or_default();
        (self, is_backup, names)
    }
}
