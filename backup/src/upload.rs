//! Writes a backup step by step, so that the caller can check between the steps that it may go on.

use std::io;

use bytes::Bytes;
use quorate_api::backup::{Backup, Manifest};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::catalog::Stored;
use crate::error::BackupError;
use crate::format::{self, Ancestry, BLOCK_BYTES, Block, Contents, MANIFEST};
use crate::location::Location;

/// The level of zstd. Its default, 3, takes twice as long.
const COMPRESSION_LEVEL: i32 = 1;

/// A backup that is being written.
pub struct Upload(Stored);

impl Upload {
    /// Begins a backup in `destination`.
    pub fn new(destination: &Location, manifest: Manifest) -> Self {
        let location = destination.child(&format::name(&manifest));
        Self(Stored {
            location,
            contents: Contents { manifest, cluster_name: None, ancestry: None, blocks: Vec::new() },
        })
    }

    /// Adds the name and the ancestry of the cluster to the manifest.
    #[must_use]
    pub fn of_cluster(mut self, name: Option<String>, ancestry: Option<Ancestry>) -> Self {
        self.0.contents.cluster_name = name;
        self.0.contents.ancestry = ancestry;
        self
    }

    /// Writes the next block of `snapshot`, reads it back and compares it. Returns false at the end.
    ///
    /// # Errors
    /// If the block cannot be written, exists already, or comes back changed.
    pub async fn copy_block(&mut self, snapshot: impl AsyncRead + Unpin) -> Result<bool, BackupError> {
        let mut bytes = Vec::with_capacity(BLOCK_BYTES);
        if snapshot.take(BLOCK_BYTES as u64).read_to_end(&mut bytes).await? == 0 {
            return Ok(false);
        }
        let bytes = Bytes::from(bytes);
        let source = bytes.clone();
        let compressing =
            tokio::task::spawn_blocking(move || zstd::bulk::compress(&source, COMPRESSION_LEVEL));
        let compressed = compressing.await.map_err(io::Error::other)??;
        let number = self.0.contents.blocks.len();
        let block = Block::of(&compressed);
        self.0.location.create(&Block::name(number), compressed.into()).await?;
        self.0.contents.blocks.push(block.clone());
        if self.0.read_block(number, &block).await? != bytes {
            return Err(self.0.location.damaged("a block differs from the snapshot"));
        }
        Ok(true)
    }

    /// Writes the manifest, which completes the backup.
    ///
    /// # Errors
    /// If the manifest cannot be written or read back. The backup may be complete all the same.
    pub async fn finish(self) -> Result<Backup, BackupError> {
        let manifest = format::encode(&self.0.contents).map_err(io::Error::other)?;
        self.0.location.create(MANIFEST, manifest.into()).await?;
        Ok(self.0.location.newest().await?.describe())
    }

    /// Frees the space of the blocks so far, if that is possible.
    pub async fn abandon(self) {
        // Without a first block of its own, or with a manifest, the name may belong to another writer.
        if !self.0.contents.blocks.is_empty() && matches!(self.0.location.read().await, Ok(None)) {
            // The error that ended the backup is more useful than this one.
            let _ = self.0.location.clear().await;
        } else {
            self.0.location.remove_if_empty().await;
        }
    }
}
