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
use crate::log::{DeltaLog, LogMark, LogOptions};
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
    on_disk(medium, dir, |medium, dir| mark_incomplete(&*medium.fs, dir)).await?;
    // Neither depends on the other, and each needs several syncs in a row. Both end before an error is returned.
    let (tables, log) = tokio::join!(
        biased;
        on_disk(medium, dir, |medium, dir| create_tables(medium, dir).map(drop)),
        write_first_entries(medium, dir, identity, founding),
    );
    tables.and(log)?;
    let identity = identity.clone();
    on_disk(medium, dir, move |medium, dir| complete(&*medium.fs, dir, &identity)).await
}

/// Runs `work` on another thread, so that the server answers its peers while a slow disk syncs.
async fn on_disk<R: Send + 'static>(
    medium: &Medium,
    dir: &Path,
    work: impl FnOnce(&Medium, &Path) -> Result<R, DiskError> + Send + 'static,
) -> Result<R, DiskError> {
    let own_medium = medium.clone();
    let own_dir = dir.to_owned();
    medium.blocking.run(move || work(&own_medium, &own_dir)).await.map_err(io_at(dir))?
}

/// Creates a directory with empty tables. Until [`complete`], the next start removes its files.
pub(crate) fn begin(medium: &Medium, dir: &Path) -> Result<Box<dyn Store>, DiskError> {
    mark_incomplete(&*medium.fs, dir)?;
    create_tables(medium, dir)
}

fn mark_incomplete(fs: &dyn FileSystem, dir: &Path) -> Result<(), DiskError> {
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
    // Written in place: only its existence matters, and it must exist before any other file.
    let marker = dir.join(INCOMPLETE);
    fs.open(&marker, Open::REPLACE).map_err(io_at(&marker))?;
    let created = Vec::from_iter(files::parent_of(dir).into_iter().chain([&marker, dir]));
    files::sync_paths(fs, &created).map_err(io_at(dir))
}

fn create_tables(medium: &Medium, dir: &Path) -> Result<Box<dyn Store>, DiskError> {
    let state = dir.join("state-1");
    let store = medium.open_store(&state).map_err(io_at(&state))?;
    store.sync().map_err(io_at(&state))?;
    files::point(&*medium.fs, &dir.join("state"), "state-1").map_err(io_at(&dir.join("state")))?;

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
) -> Result<(), DiskError> {
    let open = |medium: &Medium, dir: &Path| {
        medium.open_log(dir, &LogOptions::default(), &LogMark::default()).map_err(io_at(&dir.join("log")))
    };
    let (log, _) = on_disk(medium, dir, open).await?;
    append_first_entries(log, identity, founding).await.map_err(io_at(&dir.join("log")))
}

async fn append_first_entries(
    mut log: DeltaLog,
    identity: &Identity,
    founding: Option<Founding>,
) -> io::Result<()> {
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
