//! Finds, reads and deletes backups.

use std::path::Path;

use quorate_api::backup::{Backup, Manifest};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};

use crate::error::BackupError;
use crate::format::{
    self, Ancestry, BLOCK_BYTES, Block, Contents, FORMAT, MANIFEST, MAX_MANIFEST_BYTES,
    MAX_STORED_BLOCK_BYTES, Name, parse_name,
};
use crate::location::Location;
use crate::settings::Credentials;

/// A backup whose manifest is intact.
#[derive(Clone)]
pub struct Stored {
    pub(crate) location: Location,
    pub(crate) contents: Contents,
}

/// A backup in a destination. It may be incomplete or damaged.
pub struct Entry {
    location: Location,
    pub(crate) name: Name,
}

impl Location {
    /// Lists the backups in this destination, by name.
    ///
    /// # Errors
    /// If the destination does not exist, or cannot be listed.
    pub async fn list(&self) -> Result<Vec<Entry>, BackupError> {
        let mut names = self.folders().await?;
        names.sort();
        Ok(names.iter().filter_map(|name| self.entry(name)).collect())
    }

    /// Like [`Self::read`]. A symbolic link gives the backup in its real destination.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn read_through_link(&self) -> Result<Option<Stored>, BackupError> {
        let target = self.dir().filter(|dir| dir.is_symlink()).and_then(|link| link.canonicalize().ok());
        match target.as_deref().and_then(Path::to_str) {
            Some(target) => Self::open(target, &Credentials::default())?.read().await,
            None => self.read().await,
        }
    }

    pub(crate) fn entry(&self, name: &str) -> Option<Entry> {
        Some(Entry { name: parse_name(name)?, location: self.child(name) })
    }

    /// Reads the manifest of the backup at this location; `None` if there is none.
    ///
    /// # Errors
    /// If the manifest is damaged or cannot be read.
    pub async fn read(&self) -> Result<Option<Stored>, BackupError> {
        let Some(bytes) = self.get(MANIFEST, MAX_MANIFEST_BYTES).await? else { return Ok(None) };
        let contents: Contents =
            format::decode(&bytes).ok_or_else(|| self.damaged("its manifest fails its checksum"))?;
        match contents.manifest.format {
            ..=FORMAT => Ok(Some(Stored { location: self.clone(), contents })),
            later => Err(BackupError::Format(later)),
        }
    }
}

impl Entry {
    /// Where the backup is.
    pub fn location(&self) -> &Location {
        &self.location
    }

    /// The number of its run, if it is a scheduled backup of this cluster.
    pub fn run_of(&self, cluster_id: &str) -> Option<u64> {
        if cluster_id.starts_with(self.cluster()) { self.name.run } else { None }
    }

    /// Whether its name allows that it is newer than `other`, a backup of the same cluster.
    pub fn may_follow(&self, other: &Stored) -> bool {
        let runs = self.name.run.zip(other.manifest().run);
        runs.map_or(self.name.time_ms >= other.manifest().time_ms, |(own, other)| own >= other)
    }

    /// The beginning of its cluster's id.
    pub fn cluster(&self) -> &str {
        &self.name.cluster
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

    /// The name that its cluster had.
    pub fn cluster_name(&self) -> Option<&str> {
        self.contents.cluster_name.as_deref()
    }

    /// Where its cluster came from, if the backup says so.
    pub fn ancestry(&self) -> Option<&Ancestry> {
        self.contents.ancestry.as_ref()
    }

    /// Its entry in the destination; `None` if somebody has renamed it.
    pub fn entry(&self) -> Option<Entry> {
        self.destination().entry(self.location.to_string().rsplit('/').next()?)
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

    /// Returns the beginning of the snapshot file, which has its header.
    ///
    /// # Errors
    /// If the block is missing or damaged.
    pub async fn first_block(&self) -> Result<Vec<u8>, BackupError> {
        let block = self.contents.blocks.first().ok_or_else(|| self.location.damaged("it has no block"))?;
        self.read_block(0, block).await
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
