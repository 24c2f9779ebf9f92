//! The files of a bootstrap.
//!
//! ```text
//! DIR/node/ticket   the nonce, from the first answer of an empty server until its replica starts
//! DIR/node/charter  the initial cluster, which the other first voters fetch
//! ```

use std::io;
use std::path::{Path, PathBuf};

use quorate_service::codec;
use quorate_storage::fence::NODE;
use quorate_storage::files;
use quorate_storage::fs::FileSystem;

use crate::message::bootstrap::{InitialCluster, Nonce};

const NONCE: &str = "ticket";
const INITIAL_CLUSTER: &str = "charter";
/// The tag of the extension with [`InitialCluster::fork`].
const FORK: u32 = 1;
/// The tag of the extension with [`InitialCluster::first_node_id`].
const FIRST_NODE_ID: u32 = 2;
/// The tag of the extension with [`InitialCluster::replaced`].
const REPLACED: u32 = 3;

pub(crate) struct BootstrapFiles<'a> {
    fs: &'a dyn FileSystem,
    data: &'a Path,
}

impl<'a> BootstrapFiles<'a> {
    pub(crate) fn of(fs: &'a dyn FileSystem, data: &'a Path) -> Self {
        Self { fs, data }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.data.join(NODE).join(name)
    }

    /// Returns the directory's nonce, and creates it if there is no intact one.
    pub(crate) fn nonce(&self) -> io::Result<Nonce> {
        let dir = self.data.join(NODE);
        self.fs.create_dirs(&dir, 0o700)?;
        files::sync_paths(
            self.fs,
            &Vec::from_iter(files::parent_of(self.data).into_iter().chain([self.data])),
        )?;
        let stored = match self.fs.read(&self.path(NONCE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            read => codec::decode(&read?).ok(),
        };
        let nonce = stored.unwrap_or_else(|| Nonce(rand::random()));
        // After a kill, an existing file may not be durable yet.
        files::write_atomically(self.fs, &self.path(NONCE), &codec::encode(&nonce)).map(|()| nonce)
    }

    /// Call this before a replica votes. If it is lost later, the directory must not take its place again.
    pub(crate) fn end_nonce(&self) -> io::Result<()> {
        let nonce = self.path(NONCE);
        if self.fs.exists(&nonce)? {
            self.fs.remove_file(&nonce)?;
            files::sync_parent(self.fs, &nonce)?;
        }
        Ok(())
    }

    /// Call this before the directory gets its identity.
    pub(crate) fn store(&self, initial: &InitialCluster) -> io::Result<()> {
        let mut record = codec::encode(initial);
        codec::extend(&mut record, FORK, &initial.fork);
        codec::extend(&mut record, FIRST_NODE_ID, &initial.first_node_id);
        codec::extend(&mut record, REPLACED, &initial.replaced);
        files::write_atomically(self.fs, &self.path(INITIAL_CLUSTER), &record)
    }

    pub(crate) fn load(&self) -> Option<InitialCluster> {
        let record = self.fs.read(&self.path(INITIAL_CLUSTER)).ok()?;
        let (initial, fork) = codec::decode_extended::<InitialCluster, Option<_>>(&record, FORK).ok()?;
        let (_, first) = codec::decode_extended::<InitialCluster, Option<_>>(&record, FIRST_NODE_ID).ok()?;
        let (_, replaced) = codec::decode_extended::<InitialCluster, Option<_>>(&record, REPLACED).ok()?;
        Some(InitialCluster {
            fork: fork.flatten(),
            first_node_id: first.flatten(),
            replaced: replaced.flatten(),
            ..initial
        })
    }
}
