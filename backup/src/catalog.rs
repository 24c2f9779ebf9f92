//! Finds, reads and deletes backups.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};
use quorate_api::backup::{Backup, Manifest};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};

use crate::archive;
use crate::error::BackupError;
use crate::format::{
    BLOCK_BYTES, Block, Contents, FORMAT, MANIFEST, MAX_MANIFEST_BYTES, MAX_STORED_BLOCK_BYTES, parse_name,
};
use crate::location::Location;

/// How many manifests are read at once.
const READS: usize = 8;

/// A backup whose manifest is intact.
#[derive(Clone)]
pub struct Stored {
    pub(crate) location: Location,
    pub(crate) contents: Contents,
}

/// A backup in a destination. It may be incomplete or damaged.
pub struct Entry {
    location: Location,
    name: String,
}

/// All backups in a destination.
pub struct Survey {
    destination: String,
    /// The backups with an intact manifest, the newest last. Within a cluster, the revision decides,
    /// because clocks can be wrong. Clusters are in the order of their last backups.
    pub complete: Vec<(Entry, Stored)>,
    /// The backups without a manifest.
    pub incomplete: Vec<Entry>,
    /// The backups whose manifest is damaged or cannot be read.
    pub unreadable: Vec<(Entry, BackupError)>,
}

impl Location {
    /// Lists the backups in this destination, by name.
    ///
    /// # Errors
    /// If the destination does not exist, or cannot be listed.
    pub async fn list(&self) -> Result<Vec<Entry>, BackupError> {
        let mut names = self.folders().await?;
        names.retain(|name| parse_name(name).is_some());
        names.sort();
        Ok(names.into_iter().map(|name| Entry { location: self.child(&name), name }).collect())
    }

    /// Whether this destination has the archive of any cluster.
    ///
    /// # Errors
    /// As [`Self::list`].
    pub async fn has_archive(&self) -> Result<bool, BackupError> {
        Ok(self.folders().await?.iter().any(|name| name.starts_with(archive::PREFIX)))
    }

    /// Reads the manifests of all backups in this destination.
    ///
    /// # Errors
    /// As [`Self::list`].
    pub async fn survey(&self) -> Result<Survey, BackupError> {
        let (mut complete, mut incomplete, mut unreadable) = (Vec::new(), Vec::new(), Vec::new());
        let reads = stream::iter(self.list().await?).map(|entry| async move { (entry.read().await, entry) });
        let mut reads = reads.buffered(READS);
        while let Some((read, entry)) = reads.next().await {
            match read {
                Ok(Some(stored)) => complete.push((entry, stored)),
                Ok(None) => incomplete.push(entry),
                Err(error) => unreadable.push((entry, error)),
            }
        }
        let last: BTreeMap<_, _> =
            complete.iter().enumerate().map(|(at, (entry, _))| (entry.cluster().to_owned(), at)).collect();
        complete.sort_by_key(|(entry, stored)| (last.get(entry.cluster()), stored.manifest().revision));
        Ok(Survey { destination: self.to_string(), complete, incomplete, unreadable })
    }

    /// Returns the backup at this location, or the newest complete one if this is a destination.
    ///
    /// # Errors
    /// As [`Survey::newest`].
    pub async fn newest(&self) -> Result<Stored, BackupError> {
        match self.read().await? {
            Some(stored) => Ok(stored),
            None => Ok(self.survey().await?.newest()?.0),
        }
    }

    /// Reads the manifest of the backup at this location; `None` if there is none.
    ///
    /// # Errors
    /// If the manifest is damaged or cannot be read.
    pub async fn read(&self) -> Result<Option<Stored>, BackupError> {
        let Some(bytes) = self.get(MANIFEST, MAX_MANIFEST_BYTES).await? else { return Ok(None) };
        let contents =
            Contents::decode(&bytes).ok_or_else(|| self.damaged("its manifest fails its checksum"))?;
        match contents.manifest.format {
            ..=FORMAT => Ok(Some(Stored { location: self.clone(), contents })),
            later => Err(BackupError::Format(later)),
        }
    }
}

impl Survey {
    /// Returns the backup with the highest revision, and the errors of older ones.
    ///
    /// # Errors
    /// If there is none, or an unreadable one may be newer. Only a person may choose an older one.
    pub fn newest(mut self) -> Result<(Stored, Vec<BackupError>), BackupError> {
        let newest = self.complete.pop();
        let is_older = |entry: &Entry| {
            newest.as_ref().is_some_and(|(other, stored)| {
                let runs = entry.run_of(&stored.manifest().cluster_id).zip(stored.manifest().run);
                runs.map_or(entry.name < other.name, |(run, newest)| run < newest)
            })
        };
        let errors = self.unreadable.into_iter().rev();
        let older = errors.map(|(entry, error)| if is_older(&entry) { Ok(error) } else { Err(error) });
        let older = older.collect::<Result<_, _>>()?;
        newest.map(|(_, stored)| (stored, older)).ok_or(BackupError::Missing(self.destination))
    }
}

impl Entry {
    /// Where the backup is.
    pub fn location(&self) -> &Location {
        &self.location
    }

    /// The number of its run, if it is a scheduled backup of this cluster.
    pub fn run_of(&self, cluster_id: &str) -> Option<u64> {
        parse_name(&self.name).filter(|(cluster, _)| cluster_id.starts_with(cluster))?.1
    }

    /// The beginning of its cluster's id.
    pub fn cluster(&self) -> &str {
        parse_name(&self.name).unwrap_or_default().0
    }

    /// Reads the manifest; `None` if the backup is incomplete.
    ///
    /// # Errors
    /// If the manifest is damaged or cannot be read.
    pub async fn read(&self) -> Result<Option<Stored>, BackupError> {
        self.location.read().await
    }

    /// Deletes the backup.
    ///
    /// # Errors
    /// If an object cannot be deleted. The backup is then whole, or counts as incomplete.
    pub async fn delete(&self) -> Result<(), BackupError> {
        self.location.delete(MANIFEST).await?;
        self.location.clear().await
    }
}

impl Stored {
    /// What the backup contains.
    pub fn manifest(&self) -> &Manifest {
        &self.contents.manifest
    }

    /// The destination that the backup is in.
    pub fn destination(&self) -> Location {
        self.location.parent()
    }

    /// Describes the backup for the API.
    pub fn describe(&self) -> Backup {
        let bytes = self.contents.blocks.iter().map(|block| block.bytes).sum();
        Backup { location: self.location.to_string(), bytes, manifest: self.manifest().clone() }
    }

    /// Checks all blocks, and writes the snapshot file to `out`.
    ///
    /// # Errors
    /// If a block is missing or damaged. The caller must then discard the output.
    pub async fn fetch(&self, mut out: impl AsyncWrite + Unpin) -> Result<(), BackupError> {
        for (number, block) in self.contents.blocks.iter().enumerate() {
            out.write_all(&self.read_block(number, block).await?).await?;
        }
        Ok(out.flush().await?)
    }

    pub(crate) async fn read_block(&self, number: usize, block: &Block) -> Result<Vec<u8>, BackupError> {
        let name = Block::name(number);
        let damaged = |how: &str| self.location.damaged(format!("its block {name} {how}"));
        let compressed = self.location.get(&name, MAX_STORED_BLOCK_BYTES).await?;
        let compressed = compressed.ok_or_else(|| damaged("is missing"))?;
        if Block::of(&compressed) != *block {
            return Err(damaged("fails its checksum"));
        }
        let bytes = tokio::task::spawn_blocking(move || zstd::bulk::decompress(&compressed, BLOCK_BYTES));
        bytes.await.map_err(std::io::Error::other)?.map_err(|_| damaged("cannot be decompressed"))
    }
}
