//! Finds, reads and deletes backups.

use quorate_api::backup::{Backup, Manifest};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};

use crate::error::BackupError;
use crate::format::{BLOCK_BYTES, Block, Contents, FORMAT, MANIFEST, parse_name};
use crate::location::Location;

/// A backup whose manifest is intact.
pub struct Stored {
    pub(crate) location: Location,
    pub(crate) contents: Contents,
}

/// A backup in a destination. It may be incomplete or damaged.
pub struct Entry {
    location: Location,
    name: String,
}

impl Location {
    /// Lists the backups in this destination, oldest first.
    ///
    /// # Errors
    /// If the destination cannot be listed.
    pub async fn list(&self) -> Result<Vec<Entry>, BackupError> {
        let mut prefixes = self.children().await?.common_prefixes;
        prefixes.sort();
        let names =
            prefixes.iter().filter_map(|prefix| prefix.filename()).filter(|name| parse_name(name).is_some());
        Ok(names.map(|name| Entry { location: self.child(name), name: name.to_owned() }).collect())
    }

    /// Returns the backup at this location, or the newest complete one if this is a destination.
    ///
    /// # Errors
    /// If there is none, or its manifest is damaged. Only a person may choose an older one then.
    pub async fn newest(&self) -> Result<Stored, BackupError> {
        if let Some(stored) = self.read().await? {
            return Ok(stored);
        }
        for entry in self.list().await?.iter().rev() {
            if let Some(stored) = entry.read().await? {
                return Ok(stored);
            }
        }
        Err(BackupError::Missing(self.to_string()))
    }

    async fn read(&self) -> Result<Option<Stored>, BackupError> {
        let Some(bytes) = self.get(MANIFEST).await? else { return Ok(None) };
        let contents =
            Contents::decode(&bytes).ok_or_else(|| self.damaged("its manifest fails its checksum"))?;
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
        let compressed = self.location.get(&name).await?.ok_or_else(|| damaged("is missing"))?;
        if Block::of(&compressed) != *block {
            return Err(damaged("fails its checksum"));
        }
        let bytes = tokio::task::spawn_blocking(move || zstd::bulk::decompress(&compressed, BLOCK_BYTES));
        bytes.await.map_err(std::io::Error::other)?.map_err(|_| damaged("cannot be decompressed"))
    }
}
