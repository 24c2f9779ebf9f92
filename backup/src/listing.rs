//! Reads the listing of a location, and the records of takeovers.

use std::collections::BTreeMap;
use std::io;

use futures_util::{StreamExt as _, stream};
use quorate_policy::epochs::{Contents, Epoch, Kind};

use crate::archive::{self, Archive};
use crate::catalog::{Entry, Stored};
use crate::epochs::{self, Epochs};
use crate::error::{BackupError, LineageError};
use crate::format::{self, Takeover, is_short_id, short_id};
use crate::line::Line;
use crate::lineage::Listing;
use crate::location::Location;

/// The beginning of the name of the folder with a successor's record.
const PREFIX: &str = "lineage-";
const TAKEOVER: &str = "takeover.json";
const MAX_TAKEOVER_BYTES: u64 = 64 << 10;
/// How many manifests are read at once.
const READS: usize = 32;

/// How much of each archive a listing has. Four weeks can take 500 requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// All parts.
    All,
    /// The last days, back to the cluster's newest backup.
    Recent,
}

/// Manifests that an earlier listing has read, by their location. A manifest never changes, unless it is damaged.
#[derive(Default)]
pub struct ManifestCache(BTreeMap<String, Stored>);

impl ManifestCache {
    /// Keeps all but the newest one of each line, on which a restore would rest.
    pub fn of(listing: &Listing) -> Self {
        let older = listing.lines().flat_map(|line| line.backups.iter().rev().skip(1));
        Self(older.map(|backup| (backup.location.to_string(), backup.clone())).collect())
    }

    async fn read(&self, entry: &Entry) -> Result<Option<Stored>, BackupError> {
        match self.0.get(&entry.location().to_string()) {
            Some(stored) => Ok(Some(stored.clone())),
            None => entry.read().await,
        }
    }
}

impl Location {
    /// Reads the manifests and the records here, and lists the archives.
    ///
    /// # Errors
    /// If the location does not exist or cannot be listed, or a record is damaged.
    pub async fn listing(&self, depth: Depth) -> Result<Listing, BackupError> {
        self.listing_with(depth, &ManifestCache::default()).await
    }

    /// Like [`Self::listing`], but reads only the manifests that the cache lacks.
    ///
    /// # Errors
    /// As [`Self::listing`].
    pub async fn listing_with(&self, depth: Depth, cache: &ManifestCache) -> Result<Listing, BackupError> {
        self.read_folders(self.folders().await?, depth, cache).await
    }

    /// Lists the backups and the recent archive of one cluster. No damaged object makes this fail.
    ///
    /// # Errors
    /// If the location exists, but cannot be listed.
    pub async fn objects_of(&self, cluster_id: &str) -> Result<Line, BackupError> {
        let is_object = |name: &str| !name.starts_with(PREFIX) && !name.starts_with(epochs::PREFIX);
        let folders =
            self.folders_with(|name| name.contains(short_id(cluster_id)) && is_object(name)).await?;
        let mut listing = self.read_folders(folders, Depth::Recent, &ManifestCache::default()).await?;
        Ok(listing.remove(cluster_id).unwrap_or_default())
    }

    /// Reads what the folders here say about a cluster. `ancestors` are those of its provenance.
    ///
    /// # Errors
    /// If the location exists, but cannot be listed, or a transient error may hide a record.
    pub(crate) async fn contents(
        &self,
        cluster_id: &str,
        ancestors: &[String],
    ) -> Result<Contents, BackupError> {
        let folders = self.folders_with(|name| !name.starts_with(epochs::PREFIX)).await?;
        let has_folders = |id: &str| folders.iter().any(|name| name.contains(short_id(id)));
        let has_own_folders = has_folders(cluster_id);
        Ok(Contents {
            has_own_folders,
            ancestor: ancestors.iter().find(|id| has_folders(id)).cloned(),
            recorded_successor: if has_own_folders {
                self.recorded_successor(cluster_id).await?
            } else {
                None
            },
        })
    }

    /// Returns the id of a cluster whose record replaces this one, unless this one has written since. That is
    /// the only trace of a restore if one of the two has created no epoch.
    ///
    /// # Errors
    /// If a transient error may hide such a record. A damaged or forbidden one does not count.
    pub(crate) async fn recorded_successor(&self, cluster_id: &str) -> Result<Option<String>, BackupError> {
        for folder in self.folders_with(|name| name.strip_prefix(PREFIX).is_some_and(is_short_id)).await? {
            let record = match self.takeover(folder.trim_start_matches(PREFIX)).await {
                Err(error) if error.is_transient() => return Err(error),
                read => read.ok().flatten(),
            };
            if let Some(Takeover { successor, replaces, .. }) = record
                && replaces.cluster_id == cluster_id
                && self.objects_of(cluster_id).await?.end().revision <= replaces.revision
            {
                return Ok(Some(successor.cluster_id));
            }
        }
        Ok(None)
    }

    async fn folders_with(&self, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<String>, BackupError> {
        match self.folders().await {
            Err(BackupError::Missing(_)) => Ok(Vec::new()),
            listed => Ok(listed?.into_iter().filter(|name| is_wanted(name)).collect()),
        }
    }

    async fn read_folders(
        &self,
        mut folders: Vec<String>,
        depth: Depth,
        cache: &ManifestCache,
    ) -> Result<Listing, BackupError> {
        folders.sort();
        let mut listing = Listing::default();
        let entries = Vec::from_iter(folders.iter().filter_map(|name| self.entry(name)));
        let mut reads = stream::iter(entries)
            .map(|entry| async move { (cache.read(&entry).await, entry) })
            .buffered(READS);
        while let Some((read, entry)) = reads.next().await {
            match read {
                Ok(Some(stored)) => listing.add(stored),
                Ok(None) => listing.line_mut(entry.cluster()).incomplete.push(entry),
                Err(error) => listing.line_mut(entry.cluster()).unreadable.push((entry, error)),
            }
        }
        for folder in &folders {
            let cluster_after = |prefix| folder.strip_prefix(prefix).filter(|id| is_short_id(id));
            if let Some(id) = cluster_after(PREFIX) {
                listing.line_mut(id).takeover = match self.takeover(id).await {
                    // The backups still name their parent.
                    Err(error) if error.is_in_cold_storage() => None,
                    read => read?,
                };
            } else if let Some(root) = cluster_after(epochs::PREFIX) {
                match Epochs::new(self, root).last(&Epoch::default()).await {
                    Err(error) if error.is_transient() => return Err(error),
                    // Without the epoch, the lines must form a chain.
                    Err(error) => listing.unread_epoch = Some(error),
                    Ok(last) if last.kind == Kind::Assumed => {}
                    Ok(last) => drop(listing.epochs.insert(root.to_owned(), last)),
                }
            } else if let Some(id) = cluster_after(archive::PREFIX) {
                let line = listing.line_mut(id);
                let archive = Archive::new(self, line.cluster_id());
                line.parts = match line.backups.last() {
                    Some(newest) if depth == Depth::Recent => {
                        archive.list_back_to(newest.manifest().revision).await?
                    }
                    _ => archive.list().await?,
                };
                line.conflict = archive.find_conflict(&line.parts).await?;
            }
        }
        Ok(listing)
    }

    /// Returns the backup at this location. In a destination, that is the newest one of the last successor.
    ///
    /// # Errors
    /// If there is none, or [`Listing::lineage`] cannot tell which.
    pub async fn newest(&self) -> Result<Stored, BackupError> {
        if let Some(stored) = self.read().await? {
            return Ok(stored);
        }
        let listing = self.listing(Depth::Recent).await?;
        let head = listing.lineage().map_err(|cause| self.explain(cause))?.head;
        match head.newest() {
            Ok(_) | Err(LineageError::Gap(_)) => {
                head.backups.last().cloned().ok_or_else(|| self.explain(LineageError::Empty))
            }
            Err(cause) => Err(self.explain(cause)),
        }
    }

    /// Adds this location to an error about its listing.
    pub fn explain(&self, cause: LineageError) -> BackupError {
        match cause {
            LineageError::Empty => BackupError::Missing(self.to_string()),
            cause => BackupError::Lineage { location: self.to_string(), cause },
        }
    }

    /// Reads the record with which this cluster has replaced another one.
    ///
    /// # Errors
    /// If it is damaged, or cannot be read.
    pub async fn takeover(&self, cluster_id: &str) -> Result<Option<Takeover>, BackupError> {
        let folder = self.takeover_folder(cluster_id);
        let Some(bytes) = folder.get(TAKEOVER, MAX_TAKEOVER_BYTES).await? else { return Ok(None) };
        let damaged = || folder.damaged("its record fails its checksum, so move the folder away");
        format::decode(&bytes).map(Some).ok_or_else(damaged)
    }

    /// Writes the record, unless its successor has one.
    ///
    /// # Errors
    /// If it cannot be written.
    pub async fn record(&self, takeover: &Takeover) -> Result<(), BackupError> {
        let cluster_id = &takeover.successor.cluster_id;
        let bytes = format::encode(takeover).map_err(io::Error::other)?;
        match self.takeover_folder(cluster_id).create(TAKEOVER, bytes.into()).await {
            Err(error) if self.takeover(cluster_id).await?.is_none() => Err(error),
            _ => Ok(()),
        }
    }

    fn takeover_folder(&self, cluster_id: &str) -> Self {
        self.child(&format!("{PREFIX}{}", short_id(cluster_id)))
    }
}
