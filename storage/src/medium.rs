//! What a server stores its data on: the real disk, or a simulated one.

use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::fs::{FileSystem, Os};
use crate::log::{DeltaLog, LogMark, LogOptions, TornTail};
use crate::ram::Memory;
use crate::store::{FlatStore, SledStore, Store};
use crate::task::Blocking;

/// Where a server keeps its files. The default is the real disk, with the tables in sled, and with
/// blocking operations on tokio's thread pool.
#[derive(Debug, Clone)]
pub struct Medium {
    /// The file system of the server's directory.
    pub fs: Arc<dyn FileSystem>,
    /// Where blocking disk operations run.
    pub blocking: Blocking,
    /// The memory for caches and rows. With a simulated disk, it is unknown.
    pub memory: Memory,
}

impl Default for Medium {
    fn default() -> Self {
        Self::new(Arc::new(Os))
    }
}

impl Medium {
    /// Keeps the files on `fs`.
    pub fn new(fs: Arc<dyn FileSystem>) -> Self {
        let blocking = Blocking::of(&*fs);
        let memory = if fs.is_simulated() { Memory::default() } else { Memory::of_process() };
        Self { fs, blocking, memory }
    }

    /// Whether the disk is simulated. sled cannot use such a disk.
    pub fn is_simulated(&self) -> bool {
        self.fs.is_simulated()
    }

    /// Opens or creates the tables in `dir`.
    ///
    /// # Errors
    /// As [`SledStore::open`].
    pub fn open_store(&self, dir: &Path) -> io::Result<Box<dyn Store>> {
        if self.is_simulated() {
            return Ok(Box::new(FlatStore::open(Arc::clone(&self.fs), dir)?));
        }
        Ok(Box::new(SledStore::open(dir)?))
    }

    /// Whether `dir` contains a store.
    pub(crate) fn has_store(&self, dir: &Path) -> io::Result<bool> {
        if self.is_simulated() { FlatStore::exists(&*self.fs, dir) } else { SledStore::exists(dir) }
    }

    /// Opens or creates the log of the server whose directory is `dir`.
    ///
    /// # Errors
    /// As [`DeltaLog::open_after`].
    pub fn open_log(
        &self,
        dir: &Path,
        options: &LogOptions,
        flushed: &LogMark,
    ) -> io::Result<(DeltaLog, Vec<TornTail>)> {
        let options = LogOptions { cache_bytes: self.memory.scale(options.cache_bytes), ..*options };
        DeltaLog::open_on(Arc::clone(&self.fs), dir, &options, flushed)
    }
}
