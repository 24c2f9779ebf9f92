//! The file `DIR/node/epoch`: the last epoch that this server has read, and where.
//!
//! A start needs the place before the tables are open. If the epoch has replaced this cluster, the file also
//! keeps the server from starting while it cannot read that place.

use std::io;
use std::path::{Path, PathBuf};

use quorate_policy::epochs::{Epoch, Kind};
use quorate_storage::fence::NODE;
use quorate_storage::files;
use quorate_storage::fs::FileSystem;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Known {
    pub(super) cluster_id: String,
    pub(super) root: String,
    pub(super) home: String,
    pub(super) epoch: Epoch,
    /// The former homes in which the cluster has yet to say that it has left, the oldest first.
    pub(super) leaving: Vec<FormerHome>,
    /// The clusters that it has replaced in its former homes. They need no challenge in this one.
    #[serde(default)]
    pub(super) predecessors: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FormerHome {
    pub(super) location: String,
    /// Otherwise the cluster's original may still answer there.
    pub(super) was_owner: bool,
}

impl Known {
    pub(super) fn file(data: &Path) -> PathBuf {
        data.join(NODE).join("epoch")
    }

    /// Returns `None` if the file is missing, damaged, or from another cluster.
    pub(super) fn load(fs: &dyn FileSystem, data: &Path, cluster_id: &str) -> Option<Self> {
        let file = Self::file(data);
        match fs.read(&file).and_then(|bytes| Ok(serde_json::from_slice::<Self>(&bytes)?)) {
            Ok(known) => Some(known)
                .filter(|it| it.cluster_id == cluster_id && !it.epoch.has_replaced(&it.epoch.owner)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(%error, ?file, "cannot read what this server has seen in the backup location");
                None
            }
        }
    }

    /// A full disk must keep a server neither from answering nor from stopping, so this only logs a failure.
    pub(super) fn store(&self, fs: &dyn FileSystem, data: &Path) {
        let bytes = serde_json::to_vec_pretty(self).map_err(io::Error::from);
        if let Err(error) = bytes.and_then(|bytes| files::write_with_parent(fs, &Self::file(data), &bytes)) {
            tracing::warn!(%error, "cannot store what this server has seen in the backup location");
        }
    }

    pub(super) fn is_replaced(&self) -> bool {
        self.epoch.has_replaced(&self.cluster_id)
    }

    /// Whether this cluster has created an epoch, and is still the owner.
    pub(super) fn is_owner(&self) -> bool {
        self.epoch.owner == self.cluster_id && self.epoch.can_answer
    }

    /// Says why a replaced server stops, and how to go on.
    pub(super) fn reason_to_stop(&self, data: &Path) -> String {
        let first = match self.epoch.kind {
            Kind::Left => {
                "delete the data of that cluster, which has another backup location and would not stop"
            }
            _ => "stop that cluster",
        };
        format!(
            "this server's cluster was restored as cluster {} in {}. Both would accept writes, so this server stops. \
             To join that cluster, move {} away; it may have writes that the backups lack. To return to these \
             disks, {first}, and start these servers with QUORATE_REPLACES={}",
            self.epoch.owner,
            self.home,
            data.display(),
            self.epoch.word()
        )
    }
}
