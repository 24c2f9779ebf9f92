//! The free disk space of this server, and what the primary knows about the other servers.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_storage::fs::FileSystem;
use quorate_storage::raft_types::NodeId;

use crate::error::{Code, NodeError};

/// The free disk space here, and whether it is low on the other servers.
pub(crate) struct DiskSpace {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    /// Minimum free space in bytes.
    reserve: u64,
    /// Free space at the last check, in bytes.
    free: AtomicU64,
    low: AtomicBool,
    /// Whether the disks of other servers are low, when the primary last asked them.
    low_peers: Mutex<HashMap<NodeId, bool>>,
}

impl DiskSpace {
    pub(crate) fn new(fs: Arc<dyn FileSystem>, dir: PathBuf, reserve: u64) -> Self {
        let space = Self {
            fs,
            dir,
            reserve,
            free: AtomicU64::new(u64::MAX),
            low: AtomicBool::new(false),
            low_peers: Mutex::default(),
        };
        space.look();
        space
    }

    /// Checks the free space, and logs when it falls below the reserve or recovers.
    pub(crate) fn look(&self) {
        match self.fs.free_bytes(&self.dir) {
            Ok(free) => {
                self.free.store(free, Ordering::Relaxed);
                let low = free < self.reserve;
                if !low {
                    // This is only needed to move leadership off a full disk. Later transfers must
                    // not use old information.
                    self.low_peers().clear();
                }
                if self.low.swap(low, Ordering::Relaxed) != low {
                    match low {
                        true => {
                            tracing::warn!(free, reserve = self.reserve, "disk almost full, rejecting writes")
                        }
                        false => tracing::info!(free, "disk space recovered, accepting writes"),
                    }
                }
            }
            Err(e) => {
                tracing::warn!(error = %e, dir = %self.dir.display(), "cannot read the free disk space")
            }
        }
    }

    /// Free space at the last check, in bytes.
    pub(crate) fn free(&self) -> u64 {
        self.free.load(Ordering::Relaxed)
    }

    /// Whether the free space is below the reserve. A primary then rejects writes.
    pub(crate) fn is_low(&self) -> bool {
        self.low.load(Ordering::Relaxed)
    }

    /// Whether the free space is below half of the reserve. A follower then rejects entries as well.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.free() < self.reserve / 2
    }

    /// Whether the disk of the member `id` is low.
    pub(crate) fn is_low_on(&self, id: NodeId) -> bool {
        self.low_peers().get(&id).copied().unwrap_or(false)
    }

    /// Records which members' disks are low.
    pub(crate) fn note_peers(&self, low: HashMap<NodeId, bool>) {
        *self.low_peers() = low;
    }

    fn low_peers(&self) -> MutexGuard<'_, HashMap<NodeId, bool>> {
        self.low_peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The error for writes while the disk is low.
    pub(crate) fn error(&self) -> NodeError {
        let text = format!(
            "the disk of this server has {} MiB free, less than its reserve of {} MiB, so it rejects writes. \
             Free some space there, and it accepts them again. `quorate cluster status` shows which disks are \
             full",
            self.free() >> 20,
            self.reserve >> 20
        );
        NodeError::not_applied(Code::DiskFull, text).retry_after(1000)
    }
}

#[cfg(test)]
mod tests {
    use quorate_storage::fs::Os;

    use super::*;

    #[test]
    fn the_state_of_other_disks_is_forgotten_when_this_disk_has_space_again() {
        let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
        let mut disk = DiskSpace::new(Arc::new(Os), dir, u64::MAX);
        assert!(disk.is_low());
        disk.note_peers(HashMap::from([(2, true)]));
        disk.look();
        assert!(disk.is_low_on(2) && !disk.is_low_on(3));
        disk.reserve = 0;
        disk.look();
        assert!(!disk.is_low() && !disk.is_low_on(2));
    }
}
