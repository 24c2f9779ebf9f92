//! Creates the data directory of a new server. The identity is written last, so a crash leaves either
//! a complete directory or one that the next start empties.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use openraft::storage::{IOFlushed, RaftLogStorage};
use quorate_machine::delta::{Command, encode_entry};

use super::contents::{INCOMPLETE, check_access, is_empty, occupied, sweep_incomplete};
use super::error::{DiskError, io_at};
use crate::files;
use crate::fs::{FileSystem, Open};
use crate::identity::Identity;
use crate::log::{LogMark, LogOptions};
use crate::medium::Medium;
use crate::raft_types::{Deltas, Entry, NodeId, NodeInfo, Payload, log_id};
use crate::store::Store;

/// How a new cluster begins.
#[derive(Debug, Clone)]
pub struct Founding {
    /// The server whose directory is created.
    pub info: NodeInfo,
    /// The other voters. Each must create its directory with the same members and commands.
    pub others: BTreeMap<NodeId, NodeInfo>,
    /// The commands to apply first, such as those that secure the cluster.
    pub commands: Vec<Command>,
}

impl From<NodeInfo> for Founding {
    fn from(info: NodeInfo) -> Self {
        Self { info, others: BTreeMap::new(), commands: Vec::new() }
    }
}

impl Founding {
    /// The first membership, if this server has the node id `id`.
    pub(crate) fn membership(&self, id: NodeId) -> io::Result<openraft::Membership<NodeId, NodeInfo>> {
        let mut voters = self.others.clone();
        voters.insert(id, self.info.clone());
        openraft::Membership::new(vec![voters.keys().copied().collect()], voters).map_err(io::Error::other)
    }
}

/// Creates the directory of a new server. With `founding`, this is a first server of a new
/// cluster. Without it, the server must join an existing one.
///
/// # Errors
/// [`DiskError`]. A directory that is not empty stays unchanged.
pub async fn create(dir: &Path, identity: &Identity, founding: Option<Founding>) -> Result<(), DiskError> {
    create_on(&Medium::default(), dir, identity, founding).await
}

/// [`create`], with all files on `medium`.
///
/// # Errors
/// As [`create`].
pub async fn create_on(
    medium: &Medium,
    dir: &Path,
    identity: &Identity,
    founding: Option<Founding>,
) -> Result<(), DiskError> {
    drop(begin(medium, dir)?);
    write_first_entries(medium, dir, identity, founding).await.map_err(io_at(&dir.join("log")))?;
    complete(&*medium.fs, dir, identity)
}

/// Creates a directory with empty tables. Until [`complete`], the next start removes its files.
pub(crate) fn begin(medium: &Medium, dir: &Path) -> Result<Box<dyn Store>, DiskError> {
    let fs = &*medium.fs;
    if !fs.exists(dir).map_err(io_at(dir))? {
        fs.create_dirs(dir, 0o700).map_err(io_at(dir))?;
    }
    check_access(fs, dir)?;
    sweep_incomplete(fs, dir).map_err(io_at(dir))?;
    if !is_empty(fs, dir).map_err(io_at(dir))? {
        return Err(occupied(fs, dir));
    }
    // The files contain data of clients, such as chats.
    fs.make_private(dir).map_err(io_at(dir))?;
    files::sync_parent(fs, dir).map_err(io_at(dir))?;
    // Written in place: only its existence matters, and it must exist before any other file.
    let marker = dir.join(INCOMPLETE);
    fs.open(&marker, Open::REPLACE).and_then(|file| file.sync_all()).map_err(io_at(&marker))?;
    files::sync_dir(fs, dir).map_err(io_at(dir))?;

    let state = dir.join("state-1");
    let store = medium.open_store(&state).map_err(io_at(&state))?;
    store.sync().map_err(io_at(&state))?;
    files::point(fs, &dir.join("state"), "state-1").map_err(io_at(&dir.join("state")))?;

    Ok(store)
}

/// Makes the directory from [`begin`] that of a server.
pub(crate) fn complete(fs: &dyn FileSystem, dir: &Path, identity: &Identity) -> Result<(), DiskError> {
    let marker = dir.join(INCOMPLETE);

    identity.write_on(fs, dir).map_err(io_at(dir))?;
    fs.remove_file(&marker).map_err(io_at(&marker))?;
    files::sync_dir(fs, dir).map_err(io_at(dir))
}

/// Creates the log of a new server. For a new cluster, it begins with the membership and the first
/// commands, so that all replicas get both from the log or a snapshot.
async fn write_first_entries(
    medium: &Medium,
    dir: &Path,
    identity: &Identity,
    founding: Option<Founding>,
) -> io::Result<()> {
    let (mut log, _) = medium.open_log(dir, &LogOptions::default(), &LogMark::default())?;
    if let Some(founding) = founding {
        let membership = founding.membership(identity.node_id)?;
        let commands = founding.commands;
        // The same entry as openraft's `initialize` writes: index 0 of term 0, committed by the
        // first leader.
        let mut entries = vec![Entry { log_id: log_id(0, 0), payload: Payload::Membership(membership) }];
        if !commands.is_empty() {
            // Time 0: logged time begins with the clock of the first primary.
            let deltas = encode_entry(0, &commands);
            entries.push(Entry { log_id: log_id(0, 1), payload: Payload::Normal(Deltas(deltas)) });
        }
        log.append(entries, IOFlushed::noop()).await?;
    }
    log.sync().await.map(|_| ())
}
