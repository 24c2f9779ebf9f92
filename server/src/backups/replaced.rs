//! Keeps a replaced cluster from starting (design/identity.md).
//!
//! The file `DIR/node/epoch` has the server's [`Locations`], because a start needs them before the tables are open.
//!
//! Invariants:
//! - An unreadable location stops no server that has not read of its successor.
//! - A server that has read of it never serves again. Only a recovery returns to its data, under a new id.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_backup::{BackupError, Credentials, Epochs, Location};
use quorate_policy::epochs::{Locations, Observation, Server};
use quorate_storage::fence::{Fence, NODE};
use quorate_storage::files;
use quorate_storage::fs::FileSystem;
use quorate_storage::identity::Identity;
use quorate_storage::node_disk::DiskError;
use tokio::time::timeout;

/// How long a location that does not answer delays a start.
pub(super) const START_LIMIT: Duration = Duration::from_secs(3);

fn file(data: &Path) -> PathBuf {
    data.join(NODE).join("epoch")
}

/// What the server in `data` knows of its backup locations. Returns `None` if the file is missing, damaged, or
/// from another cluster.
pub fn stored_locations(fs: &dyn FileSystem, data: &Path, cluster_id: &str) -> Option<Locations> {
    let file = file(data);
    match fs.read(&file).and_then(|bytes| Ok(serde_json::from_slice::<Locations>(&bytes)?)) {
        Ok(stored) => {
            Some(stored).filter(|it| it.cluster_id == cluster_id && !it.epoch.has_replaced(&it.epoch.owner))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(%error, ?file, "cannot read what this server has seen in the backup location");
            None
        }
    }
}

/// A full disk must keep a server neither from answering nor from stopping, so this only logs a failure.
pub(super) fn store(fs: &dyn FileSystem, data: &Path, locations: Option<&Locations>) {
    let stored = match locations.map(serde_json::to_vec_pretty) {
        Some(bytes) => {
            bytes.map_err(io::Error::from).and_then(|it| files::write_with_parent(fs, &file(data), &it))
        }
        None => fs.remove_file(&file(data)),
    };
    if let Err(error) = stored {
        tracing::warn!(%error, "cannot store what this server has seen in the backup location");
    }
}

/// Fails if the cluster in `data` was replaced.
pub(crate) async fn check_not_replaced(
    fs: &dyn FileSystem,
    data: &Path,
    credentials: &Credentials,
) -> Result<(), DiskError> {
    // The start of the node reports damage and fences.
    let (Ok(Some(identity)), Ok(None)) = (Identity::read_on(fs, data), Fence::read_on(fs, data)) else {
        return Ok(());
    };
    let Some(stored) = stored_locations(fs, data, &identity.cluster_id) else { return Ok(()) };
    let mut locations = stored.clone();
    match observe(&stored, credentials).await {
        // No quorum has confirmed the cluster yet, so any other step must wait.
        Ok(seen) => drop(locations.decide(&seen, &Server::default())),
        Err(error) => tracing::warn!(%error, "cannot check whether a restore has replaced this cluster"),
    }
    if locations != stored {
        store(fs, data, Some(&locations));
    }
    if locations.is_replaced() {
        return Err(DiskError::Unusable(reason_to_stop(&locations, &identity.name, data)));
    }
    Ok(())
}

async fn observe(stored: &Locations, credentials: &Credentials) -> Result<Observation, BackupError> {
    let epochs = Epochs::new(&Location::open(&stored.current, credentials)?, &stored.root);
    let observing = timeout(START_LIMIT, epochs.observe(&stored.cluster_id, &[], &stored.epoch)).await;
    let seen = observing.map_err(|_| epochs.location().timed_out(START_LIMIT))??;
    Ok(Observation { location: stored.current.clone(), ..seen })
}

/// Says why the server `name` stops, and how to go on.
pub(super) fn reason_to_stop(locations: &Locations, name: &str, data: &Path) -> String {
    let Locations { cluster_id, current, epoch, .. } = locations;
    format!(
        "this server's cluster was restored as cluster {} in {current}. Both would accept writes, so this server \
         stops. To join that cluster, move {data} away; it may have writes that the backups lack. To return to these \
         disks, and lose all writes of that cluster, stop it, and compare all old directories with `quorate recover \
         plan DIR…`. If this one has the newest log, start its node with \
         QUORATE_RECOVER={cluster_id}:{name}:{}, and the others with new, empty directories",
        epoch.owner,
        epoch.confirmation(current).number,
        data = data.display(),
    )
}
