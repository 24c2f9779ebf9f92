//! Opens a server's data directory at start. An empty directory is created by joining the cluster.
//! A directory that has lost acknowledged entries is moved aside, and the server joins as a new
//! replica.

use std::path::Path;
use std::sync::atomic::Ordering;

use quorate_storage::fence::{self, Fence};
use quorate_storage::node_disk::{self, DiskError, NodeDisk};
use quorate_text::shell;
use quorate_tls::KeyError;

use super::copy_mark::CopyMark;
use super::join::{self, JoinError};
use crate::error::NodeError;
use crate::node::directory::bootstrap_files::BootstrapFiles;
use crate::node::options::NodeOptions;
use crate::sometimes;

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The server could not join the cluster.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The keys of this server cannot be used.
    #[error(transparent)]
    Keys(#[from] KeyError),
    /// The cluster is secured, but this server has no keys.
    #[error(
        "{0}/secrets is missing, but the cluster is secured. If you have a copy of that file, put it back. \
         Otherwise, let this server rejoin as a new replica: move the directory away, create a token with \
         `quorate token create --server`, and start the server with an empty directory, --join and \
         --token-file"
    )]
    NoSecrets(String),
    /// The data directory belongs to another server.
    #[error(
        "{dir} belongs to server {found}, not to {wanted}. Start the server with {}, or set \
         --data to the right directory",
        shell::flag("--name", .found)
    )]
    WrongName {
        /// The data directory.
        dir: String,
        /// The server that it belongs to.
        found: String,
        /// The server that was started.
        wanted: String,
    },
    /// The committed entries of the log cannot be applied again.
    #[error("cannot replay the log: {0}. The data directory was not changed")]
    Replay(std::io::Error),
    /// openraft does not start.
    #[error("cannot start the Raft node: {0}")]
    Raft(String),
    /// The settings of the cluster cannot be read from the state.
    #[error("cannot read the settings of the cluster: {0}")]
    Settings(NodeError),
}

/// Opens the data directory. With an empty directory, the server joins the cluster first. With
/// `rejoin`, a replica that lost acknowledged entries also joins again, as a new one.
pub(crate) async fn open(options: &mut NodeOptions) -> Result<NodeDisk, StartError> {
    let disk = open_or_join(options).await?;
    CopyMark::of(options.medium.fs.clone(), &options.dir, disk.identity.node_id).check_absent()?;
    let ended = BootstrapFiles::of(&*options.medium.fs, &options.dir).end_nonce();
    ended.map_err(|error| DiskError::Io { path: options.dir.join(fence::NODE), error })?;
    Ok(disk)
}

async fn open_or_join(options: &mut NodeOptions) -> Result<NodeDisk, StartError> {
    let io = |path: &Path| {
        let path = path.join(fence::FILE);
        move |error| DiskError::Io { path, error }
    };
    let fs = options.medium.fs.clone();
    let dir = options.dir.clone();
    match Fence::read_on(&*fs, &dir).map_err(io(&dir))? {
        Some(fence) if options.rejoin && !fence.only_copy => rejoin(options, &fence).await?,
        None if !node_disk::inhabited_on(&*fs, &dir)? => {
            // A crash may have interrupted an earlier rejoin after the old replica was moved aside.
            if options.rejoin
                && let Some(fence) = Fence::of_set_aside(&*fs, &dir).map_err(io(&dir))?
            {
                also_join(options, &fence.peers);
            }
            join::join(options).await?;
        }
        _ => {}
    }
    let opened = open_disk(options).await;
    match &opened {
        Err(StartError::Disk(error)) if options.rejoin => {
            let Some(fence) = error.fence() else { return opened };
            tracing::error!(cause = %fence.cause, "part of this replica is lost, rejoining as a new replica");
            rejoin(options, fence).await?;
            open_disk(options).await
        }
        _ => opened,
    }
}

/// Joins as a new replica. The old replica is moved aside only after the cluster has accepted the
/// new one: while too many servers are down, the old one may have the only copy of its entries.
async fn rejoin(options: &mut NodeOptions, fence: &Fence) -> Result<(), StartError> {
    assert!(!fence.only_copy, "the only copy of committed entries would be moved aside");
    also_join(options, &fence.peers);
    let dir = options.dir.display().to_string();
    if options.join.iter().all(|peer| *peer == options.info.peer) {
        return Err(JoinError::Alone { dir, cause: fence.cause.clone() }.into());
    }
    options.awaits_rejoin.store(true, Ordering::Relaxed);
    let admitted = join::admission(options, Some(fence.node_id)).await?;
    options.awaits_rejoin.store(false, Ordering::Relaxed);
    let io = |error| DiskError::Io { path: options.dir.join(fence::FILE), error };
    fence.write_on(&*options.medium.fs, &options.dir).map_err(io)?;
    let kept = fence.set_aside(&*options.medium.fs, &options.dir).map_err(io)?;
    tracing::warn!(
        cause = %fence.cause, kept = %kept.display(),
        "old replica moved aside, joining as a new one"
    );
    sometimes::REJOIN.reach();
    join::create(options, admitted).await?;
    Ok(())
}

/// Adds `peers` to the addresses through which the server joins.
fn also_join(options: &mut NodeOptions, peers: &[String]) {
    let new: Vec<_> = peers.iter().filter(|peer| !options.join.contains(peer)).cloned().collect();
    options.join.extend(new);
}

/// Opens the directory on another thread, because that reads all tables, and `/healthz` must answer
/// meanwhile.
async fn open_disk(options: &NodeOptions) -> Result<NodeDisk, StartError> {
    let dir = options.dir.clone();
    let registry = options.registry.clone();
    let log = options.log.clone();
    let medium = options.medium.clone();
    let opening = options.medium.blocking.run(move || node_disk::open_on(&medium, &dir, registry, &log));
    Ok(opening.await.map_err(|error| DiskError::Io { path: options.dir.clone(), error })??)
}
